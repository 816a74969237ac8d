//! Parses and formats wall-clock times. No decision depends on them.

use jiff::Timestamp;
use khactl_sys::clock;

pub(crate) fn now() -> Timestamp {
    // Saturate if the clock is past the year 9999.
    Timestamp::try_from(clock::wall()).unwrap_or(Timestamp::MAX)
}

/// Reads an RFC 3339 time. A time without a zone is refused, because a guess could be hours off.
pub(crate) fn parse(text: &str) -> Result<Timestamp, String> {
    text.parse().map_err(|_| {
        if text.parse::<jiff::civil::DateTime>().is_ok() {
            "it has no time zone: write it like 2030-01-31T14:05:00Z or 2030-01-31T15:05:00+01:00"
        } else {
            "write it in RFC 3339 format, like 2030-01-31T14:05:00Z"
        }
        .into()
    })
}

/// Milliseconds since the epoch in UTC, rounded down to the second, in the format of [`parse`].
pub(crate) fn show(ms: i64) -> String {
    show_exactly(ms.saturating_sub(ms.rem_euclid(1000)))
}

/// The same without rounding.
pub(crate) fn show_exactly(ms: i64) -> String {
    Timestamp::from_millisecond(ms).map_or_else(|_| "-".into(), |at| at.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_zone() {
        let at = parse("2030-01-31T15:05:00.9+01:00").unwrap();
        assert_eq!(show(at.as_millisecond()), "2030-01-31T14:05:00Z");
        for zoneless in ["2030-01-31T14:05:00", "2030-01-31 14:05", "2030-01-31"] {
            assert!(parse(zoneless).unwrap_err().contains("no time zone"));
        }
        assert!(parse("yesterday").unwrap_err().contains("RFC 3339"));
    }
}
