//! Clock, timeout and sleep helpers.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use khactl_sys::clock::monotonic;

/// The wall clock in milliseconds since the Unix epoch.
pub(crate) fn wall_ms() -> i64 {
    let since = khactl_sys::clock::wall()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The boot clock in milliseconds.
pub(crate) fn boot_ms() -> u64 {
    u64::try_from(khactl_sys::clock::boottime().as_millis()).unwrap_or(u64::MAX)
}

/// The monotonic clock in milliseconds.
pub(crate) fn monotonic_ms() -> u64 {
    u64::try_from(monotonic().as_millis()).unwrap_or(u64::MAX)
}

/// Wraps `message` in a gRPC request with a timeout.
pub(crate) fn within<T>(timeout: Duration, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(timeout);
    request
}

/// Sleeps between polls of a condition that has no change notification.
pub(crate) async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Sleeps for between half and one and a half periods, until a multiple of the period on a clock that all tasks share. Permanent polls
/// use it so that they wake the process together: a wakeup costs more CPU time than most of them do.
pub(crate) async fn tick(period: Duration) {
    pause(next_tick_at(period).saturating_sub(monotonic())).await;
}

/// When [`tick`] would return, on the monotonic clock.
pub(crate) fn next_tick_at(period: Duration) -> Duration {
    static ORIGIN: LazyLock<Duration> = LazyLock::new(monotonic);
    *ORIGIN + next_tick(monotonic().saturating_sub(*ORIGIN), period)
}

fn next_tick(elapsed: Duration, period: Duration) -> Duration {
    let earliest = (elapsed + period / 2).as_nanos();
    Duration::from_nanos_u128(earliest.next_multiple_of(period.as_nanos().max(1)))
}

/// Formats a wall-clock time for messages.
pub(crate) fn wall_text(at_ms: i64) -> String {
    time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(at_ms) * 1_000_000)
        .map_or_else(|_| format!("{at_ms} ms"), |at| at.to_string())
}

/// A wall-clock time as RFC 3339 in UTC, to the second.
pub(crate) fn utc_text(at_ms: i64) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp(at_ms.div_euclid(1000))
        .unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    format!(
        "{}T{:02}:{:02}:{:02}Z",
        at.date(),
        at.hour(),
        at.minute(),
        at.second()
    )
}

/// The wall clock in seconds since the Unix epoch.
pub(crate) fn now_s() -> i64 {
    wall_ms() / 1000
}

/// By how many seconds this host's clock is ahead of the majority's; 0 if it agrees, or if that is not known.
static SKEW_S: AtomicI64 = AtomicI64::new(0);

pub(crate) fn set_skew_ms(skew_ms: i64) {
    SKEW_S.store(skew_ms / 1_000, Ordering::Relaxed);
}

/// The time from which a new certificate must be valid, and how much longer it must last, so that both this host and the majority
/// accept it.
pub(crate) fn signing_time() -> (i64, Duration) {
    let skew_s = SKEW_S.load(Ordering::Relaxed);
    (
        now_s() - skew_s.max(0),
        Duration::from_secs(skew_s.unsigned_abs()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_coincide_and_leave_half_a_period_of_rest() {
        let ms = Duration::from_millis;
        for (elapsed, period, next) in [
            (3, 1000, 1000),
            (502, 500, 1000),
            (990, 500, 1500),
            (7, 0, 7),
        ] {
            assert_eq!(next_tick(ms(elapsed), ms(period)), ms(next));
        }
    }
}
