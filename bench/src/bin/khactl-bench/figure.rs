//! One measurement: its values over all rounds, the manual baseline if there is one, and its target.

use khactl_tests::Series;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) enum Unit {
    #[serde(rename = "s")]
    Seconds,
    #[serde(rename = "ms")]
    Milliseconds,
    /// 2^20 bytes.
    #[serde(rename = "MiB")]
    Mebibytes,
    /// Hundredths of one core.
    #[serde(rename = "% of a core")]
    PercentOfCore,
    #[serde(rename = "")]
    Count,
}

impl Unit {
    /// Formats a value with a precision that suits the unit.
    pub(crate) fn show(self, value: f64) -> String {
        match self {
            Self::Seconds => format!("{value:.2} s"),
            Self::Milliseconds => format!("{value:.0} ms"),
            Self::Mebibytes => format!("{value:.1} MiB"),
            Self::PercentOfCore => format!("{value:.2} %"),
            Self::Count => format!("{value:.0}"),
        }
    }
}

/// The goal for a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Target {
    /// The median is at most this multiple of the baseline's.
    RatioMax(f64),
    /// The worst value is at most this.
    ValueMax(f64),
    /// The median does not exceed the baseline's worst value, so any overhead is within the noise.
    WithinBeside,
}

/// A row of the report.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Figure {
    pub(crate) name: String,
    pub(crate) unit: Unit,
    pub(crate) khactl: Option<Series>,
    pub(crate) by_hand: Option<Series>,
    /// khactl's median over that by hand.
    pub(crate) ratio: Option<f64>,
    pub(crate) target: Option<Target>,
    pub(crate) met: Option<bool>,
}

impl Figure {
    pub(crate) fn new(name: &str, unit: Unit, khactl: Vec<f64>) -> Self {
        Self {
            name: name.to_owned(),
            unit,
            khactl: Series::new(khactl),
            by_hand: None,
            ratio: None,
            target: None,
            met: None,
        }
    }

    /// Adds the baseline's values.
    pub(crate) fn beside(mut self, by_hand: Vec<f64>) -> Self {
        self.by_hand = Series::new(by_hand);
        self.ratio = match (&self.khactl, &self.by_hand) {
            (Some(khactl), Some(by_hand)) if by_hand.median > 0.0 => {
                Some(khactl.median / by_hand.median)
            }
            _ => None,
        };
        self
    }

    /// Sets the target. Call it after [`Figure::beside`].
    pub(crate) fn target(mut self, target: Target) -> Self {
        self.target = Some(target);
        self.met = match target {
            Target::RatioMax(max) => self.ratio.map(|ratio| ratio <= max),
            Target::ValueMax(max) => self.khactl.as_ref().map(|series| series.worst <= max),
            Target::WithinBeside => {
                let both = self.khactl.as_ref().zip(self.by_hand.as_ref());
                both.map(|(khactl, beside)| khactl.median <= beside.worst)
            }
        };
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_target_uses_medians_and_a_value_target_the_worst() {
        let figure = |khactl| Figure::new("x", Unit::Seconds, khactl);
        let ratio = |khactl| {
            figure(khactl)
                .beside(vec![4.0, 4.0, 100.0])
                .target(Target::RatioMax(1.25))
        };
        assert_eq!(ratio(vec![5.0, 5.0, 90.0]).met, Some(true));
        assert_eq!(ratio(vec![5.1, 5.1, 5.1]).met, Some(false));
        let value = |khactl| figure(khactl).target(Target::ValueMax(400.0));
        assert_eq!(value(vec![200.0, 400.0]).met, Some(true));
        assert_eq!(value(vec![200.0, 401.0]).met, Some(false));
        assert_eq!(value(vec![]).met, None);
    }
}
