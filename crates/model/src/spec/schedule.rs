//! A cron schedule, in UTC.

use chrono::DateTime;
use croner::Cron;
use serde::Serialize;

/// A valid cron expression that matches at some time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Schedule(String);

impl Schedule {
    /// Reads five fields, six with leading seconds, or a name such as `@daily`.
    pub fn parse(text: &str) -> Result<Self, String> {
        text.parse::<Cron>().map_err(|error| error.to_string())?;
        let schedule = Self(text.trim().to_owned());
        match schedule.next_after(0) {
            Some(_) => Ok(schedule),
            None => Err("it never matches".to_owned()),
        }
    }

    /// The first match after that time. Both are milliseconds since the Unix epoch.
    pub fn next_after(&self, at_ms: i64) -> Option<i64> {
        let cron: Cron = self.0.parse().ok()?;
        let second = DateTime::from_timestamp(at_ms.div_euclid(1000), 0)?;
        let next = cron.find_next_occurrence(&second, false).ok()?;
        Some(next.timestamp_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_match_is_strictly_later() {
        let hour_ms = 3_600_000;
        let schedule = Schedule::parse("0 */6 * * *").unwrap();
        assert_eq!(schedule.next_after(6 * hour_ms - 1), Some(6 * hour_ms));
        assert_eq!(schedule.next_after(6 * hour_ms), Some(12 * hour_ms));
        assert_eq!(schedule.next_after(6 * hour_ms + 999), Some(12 * hour_ms));
        let seconds = Schedule::parse("*/20 * * * * *").unwrap();
        assert_eq!(seconds.next_after(1), Some(20_000));
    }
}
