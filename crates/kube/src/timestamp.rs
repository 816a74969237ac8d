//! A time in a Kubernetes object. The API accepts years that `jiff` cannot represent, and anyone
//! who writes an object can choose them.

use jiff::Timestamp;
use serde::Deserialize;

/// Seconds since the Unix epoch. A time beyond the range of [`Timestamp`] counts as that range's
/// end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Time(pub(crate) i64);

impl TryFrom<String> for Time {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let beyond_range = || {
            let (year, _) = text
                .rsplit_once('T')?
                .0
                .rsplit_once('-')?
                .0
                .rsplit_once('-')?;
            match year.parse::<i64>().ok()? {
                ..0 => Some(Timestamp::MIN),
                9999.. => Some(Timestamp::MAX),
                _ => None,
            }
        };
        let time = text.parse::<Timestamp>().ok().or_else(beyond_range);
        time.map(|time| Self(time.as_second()))
            .ok_or("not an RFC 3339 time")
    }
}

/// 0 if the time is not set.
pub(crate) fn unix_seconds(time: Option<&Time>) -> i64 {
    time.map_or(0, |time| time.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_year_that_the_api_prints_is_read_and_keeps_its_order() {
        let times = [
            "-0001-12-31T23:00:00Z",
            "0000-01-01T00:00:00Z",
            "1970-01-01T00:00:01Z",
            "9999-12-29T00:00:00Z",
            "9999-12-31T23:59:59Z",
            "292277026596-12-04T15:30:07Z",
        ];
        let seconds = times.map(|text| Time::try_from(text.to_owned()).unwrap().0);
        assert!(seconds.is_sorted() && seconds[2] == 1, "{seconds:?}");
        for wrong in ["", "tomorrow", "2026-13-01T00:00:00Z"] {
            assert!(Time::try_from(wrong.to_owned()).is_err(), "{wrong}");
        }
    }
}
