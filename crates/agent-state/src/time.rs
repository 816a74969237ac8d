//! Clock, timeout and sleep helpers.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use khactl_sys::clock::monotonic;

/// The wall clock in milliseconds since the Unix epoch.
pub fn wall_ms() -> i64 {
    let since = khactl_sys::clock::wall()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The boot clock in milliseconds.
pub fn boot_ms() -> u64 {
    u64::try_from(khactl_sys::clock::boottime().as_millis()).unwrap_or(u64::MAX)
}

/// The monotonic clock in milliseconds.
pub fn monotonic_ms() -> u64 {
    u64::try_from(monotonic().as_millis()).unwrap_or(u64::MAX)
}

/// Wraps `message` in a gRPC request with a timeout.
pub fn within<T>(timeout: Duration, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(timeout);
    request
}

/// Sleeps between polls of a condition that has no change notification.
pub async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Sleeps for between half and one and a half periods, until a multiple of the period on a clock that all tasks share. Permanent polls
/// use it so that they wake the process together: a wakeup costs more CPU time than most of them do.
pub async fn tick(period: Duration) {
    pause(next_tick_at(period).saturating_sub(monotonic())).await;
}

/// When [`tick`] would return, on the monotonic clock.
pub fn next_tick_at(period: Duration) -> Duration {
    static ORIGIN: LazyLock<Duration> = LazyLock::new(monotonic);
    *ORIGIN + next_tick(monotonic().saturating_sub(*ORIGIN), period)
}

fn next_tick(elapsed: Duration, period: Duration) -> Duration {
    let earliest = (elapsed + period / 2).as_nanos();
    Duration::from_nanos_u128(earliest.next_multiple_of(period.as_nanos().max(1)))
}

/// Formats a wall-clock time for messages.
pub fn wall_text(at_ms: i64) -> String {
    jiff::Timestamp::from_millisecond(at_ms).map_or_else(
        |_| format!("{at_ms} ms"),
        |at| at.strftime("%Y-%m-%d %-H:%M:%S.%f +00:00:00").to_string(),
    )
}

/// A wall-clock time as RFC 3339 in UTC, to the second.
pub fn utc_text(at_ms: i64) -> String {
    let at = jiff::Timestamp::from_second(at_ms.div_euclid(1000));
    at.unwrap_or_default().to_string()
}

/// The wall clock in seconds since the Unix epoch.
pub fn now_s() -> i64 {
    wall_ms() / 1000
}

/// The majority's clock minus this host's boot clock, when a majority last agreed. A step of this host's wall clock does not affect it.
static MAJORITY_AT_BOOT_MS: AtomicI64 = AtomicI64::new(UNKNOWN);
const UNKNOWN: i64 = i64::MIN;

/// Records what the clocks of a majority of the members showed at `at_ms` of the boot clock.
pub fn follow_majority(majority_ms: i64, at_ms: u64) {
    MAJORITY_AT_BOOT_MS.store(
        majority_ms.saturating_sub_unsigned(at_ms),
        Ordering::Relaxed,
    );
}

/// For a host that is no longer a member.
pub fn forget_majority() {
    MAJORITY_AT_BOOT_MS.store(UNKNOWN, Ordering::Relaxed);
}

/// The time for certificates, in milliseconds since the Unix epoch. It is the majority's if this host's clock is wrong.
pub fn agreed_ms() -> i64 {
    let at_boot_ms = MAJORITY_AT_BOOT_MS.load(Ordering::Relaxed);
    let majority_ms =
        (at_boot_ms != UNKNOWN).then(|| at_boot_ms.saturating_add_unsigned(boot_ms()));
    khactl_plan::health::agreed_ms(wall_ms(), majority_ms)
}

/// The same in seconds.
pub fn agreed_s() -> i64 {
    agreed_ms() / 1000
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
