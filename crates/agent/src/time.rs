//! Clock, timeout and sleep helpers.

use std::time::{Duration, UNIX_EPOCH};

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
