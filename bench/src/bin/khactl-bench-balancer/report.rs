//! Formats the results as a table and as JSON.

use std::fmt;

use anyhow::Context;
use khactl_tests::{Machine, Series};
use serde::Serialize;

use crate::contender::Contender;

/// The goal for a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Target {
    /// khavip's over haproxy's, as the median of the rounds' own ratios, is at least this.
    RatioMin(f64),
    /// … is at most this.
    RatioMax(f64),
    /// khavip's median is at most this.
    ValueMax(f64),
}

/// One measurement.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Figure {
    pub(crate) name: &'static str,
    pub(crate) target: Option<Target>,
    khavip: Vec<f64>,
    haproxy: Vec<f64>,
}

impl Figure {
    /// All, in the order in which a round measures them.
    pub(crate) fn all() -> Vec<Self> {
        [
            ("requests/s, connections kept", Some(Target::RatioMin(1.0))),
            ("  p99, ms", Some(Target::RatioMax(1.1))),
            ("  processor microseconds of each", None),
            ("requests/s, a connection each", Some(Target::RatioMin(1.0))),
            ("  p99, ms", Some(Target::RatioMax(1.1))),
            ("  processor microseconds of each", None),
            ("MiB/s, large responses", None),
            ("  processor seconds per GiB", Some(Target::RatioMax(1.2))),
            (
                "MiB resident for 10,000 idle connections",
                Some(Target::ValueMax(64.0)),
            ),
        ]
        .map(|(name, target)| Self {
            name,
            target,
            khavip: Vec::new(),
            haproxy: Vec::new(),
        })
        .into()
    }

    pub(crate) fn of(&mut self, contender: Contender) -> &mut Vec<f64> {
        match contender {
            Contender::Khavip => &mut self.khavip,
            Contender::Haproxy => &mut self.haproxy,
        }
    }

    /// The medians of khavip, of haproxy, and of their ratio. A slow phase of the machine affects both in the same round, so per-round
    /// ratios are more reliable than the ratio of the medians.
    fn medians(&self) -> Option<[f64; 3]> {
        let median = |values: Vec<f64>| Some(Series::new(values)?.median);
        let pairs = self.khavip.iter().zip(&self.haproxy);
        let ratios = pairs.map(|(khavip, haproxy)| khavip / haproxy).collect();
        Some([
            median(self.khavip.clone())?,
            median(self.haproxy.clone())?,
            median(ratios)?,
        ])
    }

    fn row(&self) -> [String; 5] {
        let Some([khavip, haproxy, ratio]) = self.medians() else {
            return [self.name, "", "", "", "not measured"].map(str::to_owned);
        };
        let (wanted, met) = match self.target {
            None => (String::new(), true),
            Some(Target::RatioMin(least)) => (format!("≥ {least} x"), ratio >= least),
            Some(Target::RatioMax(most)) => (format!("≤ {most} x"), ratio <= most),
            Some(Target::ValueMax(most)) => (format!("≤ {most}"), khavip <= most),
        };
        let verdict = match (wanted.as_str(), met) {
            ("", _) => String::new(),
            (wanted, true) => format!("{wanted}: met"),
            (wanted, false) => format!("{wanted}: missed"),
        };
        [
            self.name.to_owned(),
            shown(khavip),
            shown(haproxy),
            format!("{ratio:.2} x"),
            verdict,
        ]
    }
}

/// Formats a value with about three significant digits.
fn shown(value: f64) -> String {
    if value >= 100.0 {
        format!("{value:.0}")
    } else {
        format!("{value:.2}")
    }
}

/// The machine and the results.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) machine: Machine,
    pub(crate) figures: Vec<Figure>,
}

impl Report {
    /// Includes the individual values.
    pub(crate) fn json(&self) -> anyhow::Result<String> {
        let text = serde_json::to_string_pretty(self).context("the figures have no JSON form")?;
        Ok(text + "\n")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = ["WHAT", "KHAVIP", "HAPROXY", "RATIO", "TARGET"].map(str::to_owned);
        for row in [header]
            .into_iter()
            .chain(self.figures.iter().map(Figure::row))
        {
            let [what, khavip, haproxy, ratio, target] = row;
            let line = format!("{what:38} {khavip:>9} {haproxy:>9} {ratio:>8}  {target}");
            writeln!(f, "{}", line.trim_end())?;
        }
        write!(f, "medians over all rounds; a ratio is taken in each round")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_met_or_missed_by_the_medians() {
        let mut figures = Figure::all();
        for value in [90.0, 110.0, 100.0] {
            figures[0].of(Contender::Khavip).push(value);
            figures[0].of(Contender::Haproxy).push(value - 1.0);
            figures[1].of(Contender::Khavip).push(value);
            figures[1].of(Contender::Haproxy).push(value / 2.0);
        }
        assert_eq!(figures[0].row()[4], "≥ 1 x: met");
        assert_eq!(figures[1].row()[3..], ["2.00 x", "≤ 1.1 x: missed"]);
        assert_eq!(figures[2].row()[4], "not measured");
    }

    #[test]
    fn a_round_in_which_the_machine_is_slow_speaks_for_neither() {
        let mut figure = Figure::all().remove(0);
        figure.khavip = vec![50.0, 52.0, 100.0];
        figure.haproxy = vec![49.0, 99.0, 98.0];
        assert_eq!(figure.row()[3], "1.02 x");
    }
}
