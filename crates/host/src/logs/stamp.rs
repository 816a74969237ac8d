//! The time that a log line begins with, in the forms that components use: JSON, Kubernetes' klog header, and the
//! plain date and time of khavip and of etcd 3.4.

use std::time::{Duration, SystemTime};

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};

/// Tolerated clock skew. A klog timestamp further in the future is assumed to be from the previous year.
const AHEAD_MAX: Duration = Duration::from_hours(24);

/// The time of `line`; `None` if it has none. `now` gives the year, which klog leaves out.
pub(crate) fn of_line(line: &str, now: SystemTime) -> Option<SystemTime> {
    let zone = TimeZone::system();
    of_json(line)
        .or_else(|| of_plain(line, &zone))
        .or_else(|| of_klog(line, now, &zone))
}

/// etcd's `{"level":"info","ts":"2026-11-23T06:00:00.000Z",…}`, or Kubernetes' `{"ts":1795413600500.0142,…}`, in milliseconds.
fn of_json(line: &str) -> Option<SystemTime> {
    let (_, rest) = line.strip_prefix('{')?.split_once("\"ts\":")?;
    let at = if let Some(quoted) = rest.strip_prefix('"') {
        quoted.split_once('"')?.0.parse().ok()?
    } else {
        let (whole, _) = rest.split_once(['.', ',', '}'])?;
        Timestamp::from_millisecond(whole.parse().ok()?).ok()?
    };
    Some(at.into())
}

/// `2026-11-23T06:00:00.123456Z  INFO …`, or `2026-11-23 06:00:00.123456 I | …` in the local time zone.
fn of_plain(line: &str, zone: &TimeZone) -> Option<SystemTime> {
    let mut words = line.split(' ');
    let first = words.next()?;
    if let Ok(at) = first.parse::<Timestamp>() {
        return Some(at.into());
    }
    let at: DateTime = format!("{first}T{}", words.next()?).parse().ok()?;
    Some(at.to_zoned(zone.clone()).ok()?.timestamp().into())
}

/// `I1123 06:00:00.123456    4242 server.go:100] …`, in the local time zone.
fn of_klog(line: &str, now: SystemTime, zone: &TimeZone) -> Option<SystemTime> {
    let rest = line.strip_prefix(['I', 'W', 'E', 'F'])?;
    let (month, day, time) = (rest.get(..2)?, rest.get(2..4)?, rest.get(5..20)?);
    let year = Timestamp::try_from(now).ok()?.to_zoned(zone.clone()).year();
    let at: DateTime = format!("{year}-{month}-{day}T{time}").parse().ok()?;
    let found = at.to_zoned(zone.clone()).ok()?;
    // A December line read in January.
    if SystemTime::from(found.timestamp()) > now + AHEAD_MAX {
        return Some(found.checked_sub(1.year()).ok()?.timestamp().into());
    }
    Some(found.timestamp().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SystemTime {
        text.parse::<Timestamp>().unwrap().into()
    }

    #[test]
    fn times_of_etcd_and_kubernetes_are_read() {
        let now = at("2026-11-23T07:00:00Z");
        let json = r#"{"level":"info","ts":"2026-11-23T06:00:00.5Z","caller":"x","msg":"y"}"#;
        assert_eq!(of_line(json, now), Some(at("2026-11-23T06:00:00.5Z")));
        let json = r#"{"ts":1795413600500.0142,"caller":"x","msg":"y"}"#;
        assert_eq!(of_line(json, now), Some(at("2026-11-23T06:00:00.5Z")));
        let klog = "I1123 06:00:00.500000    4242 server.go:1] started";
        assert_eq!(
            of_klog(klog, now, &TimeZone::UTC),
            Some(at("2026-11-23T06:00:00.5Z"))
        );
        let capnslog = "2026-11-23 06:00:00.500000 I | etcdmain: started";
        assert_eq!(
            of_plain(capnslog, &TimeZone::UTC),
            Some(at("2026-11-23T06:00:00.5Z"))
        );
    }

    #[test]
    fn times_of_khavip_are_read() {
        let line = "2026-11-23T06:00:00.500000Z  INFO khactl_vip::run: ended";
        assert_eq!(
            of_line(line, at("2026-11-23T07:00:00Z")),
            Some(at("2026-11-23T06:00:00.5Z"))
        );
    }

    #[test]
    fn a_december_line_read_in_january_is_of_last_year() {
        let klog = "W1231 23:59:59.000000       1 a.go:1] late";
        let found = of_klog(klog, at("2027-01-01T00:00:01Z"), &TimeZone::UTC);
        assert_eq!(found, Some(at("2026-12-31T23:59:59Z")));
    }

    #[test]
    fn lines_without_a_time_have_none() {
        for line in [
            "",
            "  at main.go:12",
            "I",
            "Info: x",
            "I9999 99:99:99.999999 1 x] y",
            "{\"ts\":null}",
            "2026-11-23",
            "2026-11-23 of x",
            "Iäöü 00",
        ] {
            assert_eq!(of_line(line, at("2026-11-23T07:00:00Z")), None, "{line}");
        }
    }
}
