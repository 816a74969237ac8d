//! Delays the effect of Ctrl-C, a termination or a closed terminal until a command has said what
//! becomes of its work.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use khactl_errors::{chain, codes};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, low_level};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// A handler cannot be removed, so it ends the process itself while this is true.
static IS_FATAL: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// While this exists, a signal does not end the process. It does so when this is dropped, because
/// a shell stops its script only if the command has died of the signal.
pub(crate) struct Interruption {
    signals: Vec<Signal>,
    /// The signal that has arrived, or 0.
    caught: Arc<AtomicUsize>,
}

impl Interruption {
    pub(crate) fn catch() -> Result<Self, Failure> {
        let failed = |error: std::io::Error| {
            let advice = "check whether this host is out of file descriptors";
            Failure::new(codes::RUNTIME_NOT_STARTED, "start", chain(&error), advice)
        };
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mut this = Self {
            signals: Vec::new(),
            caught: Arc::default(),
        };
        for number in [SIGINT, SIGTERM, SIGHUP] {
            // `nohup` and a script's background job have asked not to be interrupted.
            if is_ignored(&status, number) {
                continue;
            }
            let (caught, value) = (Arc::clone(&this.caught), number.unsigned_abs() as usize);
            flag::register_usize(number, caught, value).map_err(failed)?;
            flag::register_conditional_default(number, Arc::clone(&IS_FATAL)).map_err(failed)?;
            let kind = SignalKind::from_raw(number);
            this.signals.push(signal(kind).map_err(failed)?);
        }
        IS_FATAL.store(false, Ordering::SeqCst);
        Ok(this)
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) {
        let mut each: FuturesUnordered<_> = self.signals.iter_mut().map(Signal::recv).collect();
        if each.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for Interruption {
    fn drop(&mut self) {
        IS_FATAL.store(true, Ordering::SeqCst);
        if let Ok(number @ 1..) = i32::try_from(self.caught.load(Ordering::SeqCst)) {
            let _ = low_level::emulate_default_handler(number);
        }
    }
}

/// `status` is the text of `/proc/self/status`.
fn is_ignored(status: &str, number: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (number - 1)) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nohup_ignores_only_the_hangup() {
        let status = "SigBlk:\t0000000000000002\nSigIgn:\t0000000000001001\n";
        let ignored = [SIGHUP, SIGINT, SIGTERM].map(|number| is_ignored(status, number));
        assert_eq!(ignored, [true, false, false]);
    }
}
