//! Waits for a pause in the clients' requests. The balancer sees only bytes, so a slow request can still be in flight then.

use std::sync::atomic::Ordering;
use std::time::Duration;

use khactl_sys::clock::monotonic;

use crate::Balancer;

const WAIT_MAX: Duration = Duration::from_secs(2);
/// A client that sends one request after the other, such as Helm, pauses for less than this.
const LULL: Duration = Duration::from_millis(150);
const POLL: Duration = Duration::from_millis(5);

/// The required pause shrinks during the second half of the wait, because a busy cluster has only short ones.
fn is_lull(quiet: Duration, waited: Duration) -> bool {
    let left = WAIT_MAX.saturating_sub(waited);
    quiet >= LULL.min(LULL.mul_f64(2.0 * left.div_duration_f64(WAIT_MAX)))
}

impl Balancer {
    /// Returns once no client has sent anything for a moment, and after 2 s at the latest. Loopback clients alone cause no wait.
    pub async fn await_lull(&self) {
        let received = || -> u64 {
            let backends = self.shared.backends();
            backends
                .iter()
                .map(|it| it.counters.bytes_to_backend.load(Ordering::Relaxed))
                .sum()
        };
        let (began, clients) = (monotonic(), self.clients());
        let (mut bytes, mut active_at) = (received(), began);
        while clients.borrow().has_open() {
            let now = monotonic();
            if std::mem::replace(&mut bytes, received()) != bytes {
                active_at = now;
            }
            if is_lull(now.saturating_sub(active_at), now.saturating_sub(began)) {
                return;
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_pause_suffices_as_the_time_runs_out() {
        let ms = Duration::from_millis;
        for (quiet, waited, expected) in [
            (149, 1_000, false),
            (150, 150, true),
            (74, 1_500, false),
            (76, 1_500, true),
            (0, 2_000, true),
        ] {
            assert_eq!(
                is_lull(ms(quiet), ms(waited)),
                expected,
                "{quiet} of {waited}"
            );
        }
    }
}
