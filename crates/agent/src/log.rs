//! Sets up khad's log, and limits how often the Raft library repeats a warning.

use std::collections::HashMap;
use std::io::IsTerminal;
use std::sync::{Mutex, PoisonError};

use khactl_agent_state::time;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

const DEFAULT_FILTER: &str = "info,openraft=warn";
const REPEAT_INTERVAL_MS: u64 = 60_000;

/// Logs to standard error. With `KHACTL_LOG`, no message is rate-limited.
pub(super) fn init() {
    let chosen = EnvFilter::try_from_env("KHACTL_LOG").ok();
    let limit = chosen.is_none().then(RaftWarningLimit::default);
    tracing_subscriber::fmt()
        .with_env_filter(chosen.unwrap_or_else(|| EnvFilter::new(DEFAULT_FILTER)))
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .finish()
        .with(limit)
        .init();
}

/// When each of openraft's warnings was last logged. It warns about every failed heartbeat while a host is down.
#[derive(Debug, Default)]
struct RaftWarningLimit(Mutex<HashMap<Identifier, u64>>);

impl RaftWarningLimit {
    fn admits(&self, message: &Metadata<'_>, now_ms: u64) -> bool {
        if *message.level() != Level::WARN || !message.target().starts_with("openraft") {
            return true;
        }
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let due = logged
            .get(&message.callsite())
            .is_none_or(|last_ms| now_ms >= last_ms + REPEAT_INTERVAL_MS);
        if due {
            logged.insert(message.callsite(), now_ms);
        }
        due
    }
}

impl<S: Subscriber> Layer<S> for RaftWarningLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        self.admits(event.metadata(), time::boot_ms())
    }
}

#[cfg(test)]
mod tests {
    use tracing::callsite::Callsite;
    use tracing::metadata::Kind;

    use super::*;

    /// The metadata of a new call site.
    macro_rules! message {
        ($target:literal, $level:expr) => {
            tracing::callsite! { name: "test", kind: Kind::EVENT, target: $target, level: $level, fields: }.metadata()
        };
    }

    #[test]
    fn only_repeated_raft_warnings_are_dropped() {
        let limit = RaftWarningLimit::default();
        let admitted =
            |message| [0, 1, 59, 60, 61].map(|seconds| limit.admits(message, seconds * 1_000));
        let once_a_minute = [true, false, false, true, false];
        assert_eq!(
            admitted(message!("openraft::core", Level::WARN)),
            once_a_minute
        );
        assert_eq!(
            admitted(message!("openraft::core", Level::WARN)),
            once_a_minute
        );
        assert_eq!(
            admitted(message!("openraft::core", Level::ERROR)),
            [true; 5]
        );
        assert_eq!(admitted(message!("khactl_agent", Level::WARN)), [true; 5]);
    }
}
