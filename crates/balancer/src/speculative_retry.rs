//! Speculative retries move clients off an unresponsive backend long before health checks mark it unhealthy. The kernel of a killed or
//! hung process still accepts connections, so its clients would wait in vain.
//!
//! A dead backend is indistinguishable from a busy one, and if all are busy, a second ClientHello adds load. So after `retry_delay`, a
//! waiting client checks whether its backend has sent data to any client:
//! - If it has, the client keeps waiting.
//! - If not, and the backend is suspect, the client moves to the next backend.
//! - Otherwise one client at a time retries on the next backend. If it gets a response while the old backend is still silent, that
//!   backend becomes suspect and the other clients follow.

use std::sync::Arc;
use std::time::Duration;

use crate::backend::Backend;

/// Far above the response time on a LAN.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);

/// After this long, a waiting client makes the backend suspect anyway.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(250);

/// How long a client waits before it considers a retry, given the backend's typical connect and response times.
pub(crate) fn retry_delay(connect: Duration, answer: Duration) -> Duration {
    (connect.max(answer) * 3).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX)
}

/// A client that abandoned its backend to test whether another one responds.
#[derive(Debug)]
pub(crate) struct SpeculativeRetry {
    abandoned: Arc<Backend>,
    /// The bytes that the abandoned backend had sent to all clients by then.
    bytes_sent: u64,
    waited: Duration,
}

impl SpeculativeRetry {
    pub(crate) fn new(abandoned: &Arc<Backend>, bytes_sent: u64, waited: Duration) -> Self {
        Self {
            abandoned: abandoned.clone(),
            bytes_sent,
            waited,
        }
    }

    /// Records that `by` responded after `took`. If that was fast and the abandoned backend is still silent, the latter becomes
    /// suspect.
    pub(crate) fn was_answered(self, by: &Arc<Backend>, took: Duration) {
        let silent =
            self.abandoned.bytes_sent() == self.bytes_sent && !Arc::ptr_eq(&self.abandoned, by);
        if silent && took <= self.waited * 2 {
            self.abandoned
                .suspect("another backend responded to a client first");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_retry_delay_grows_with_latency() {
        assert_eq!(retry_delay(ms(0), ms(0)), RETRY_DELAY_MIN);
        assert_eq!(retry_delay(ms(1), ms(2)), RETRY_DELAY_MIN);
        assert_eq!(retry_delay(ms(40), ms(45)), ms(135));
        assert_eq!(retry_delay(ms(1), ms(20)), ms(60));
        assert_eq!(retry_delay(ms(1), ms(2_000)), RETRY_DELAY_MAX);
    }
}
