//! One measurement: its values over all rounds, the baseline if there is one, and its target.

use khactl_tests::Series;
use serde::Serialize;

use crate::report::Column;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Unit {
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
    /// The figure's name states the unit.
    #[serde(rename = "")]
    Plain,
}

impl Unit {
    /// Formats a value with a precision that suits the unit.
    fn show(self, value: f64) -> String {
        match self {
            Self::Seconds => format!("{value:.2} s"),
            Self::Milliseconds => format!("{value:.0} ms"),
            Self::Mebibytes => format!("{value:.1} MiB"),
            Self::PercentOfCore => format!("{value:.2} %"),
            Self::Plain if value >= 100.0 => format!("{value:.0}"),
            Self::Plain => format!("{value:.2}"),
        }
    }
}

/// The goal for a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The ratio to the baseline is at least this.
    RatioMin(f64),
    /// The ratio to the baseline is at most this.
    RatioMax(f64),
    /// The median is at most this.
    MedianMax(f64),
    /// The worst value is at most this.
    ValueMax(f64),
    /// The median does not exceed the baseline's worst value, so any overhead is within the noise.
    WithinBeside,
}

/// A row of the report.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Figure {
    pub name: String,
    pub unit: Unit,
    pub khactl: Option<Series>,
    pub baseline: Option<Series>,
    /// khactl divided by the baseline.
    pub ratio: Option<f64>,
    pub target: Option<Target>,
    pub met: Option<bool>,
}

impl Figure {
    pub const NAME: Column<Self> = Column::Text("WHAT", |figure| figure.name.clone());
    pub const RATIO: Column<Self> = Column::Number("RATIO", Self::ratio_cell);
    pub const TARGET: Column<Self> = Column::Text("TARGET", Self::target_cell);

    pub fn new(name: &str, unit: Unit, khactl: Vec<f64>) -> Self {
        Self {
            name: name.to_owned(),
            unit,
            khactl: Series::new(khactl),
            baseline: None,
            ratio: None,
            target: None,
            met: None,
        }
    }

    /// Adds the baseline's values, and the ratio of the medians.
    #[must_use]
    pub fn beside(mut self, baseline: Vec<f64>) -> Self {
        self.baseline = Series::new(baseline);
        self.ratio = match (&self.khactl, &self.baseline) {
            (Some(khactl), Some(baseline)) if baseline.median > 0.0 => {
                Some(khactl.median / baseline.median)
            }
            _ => None,
        };
        self
    }

    /// Adds the baseline's values of the same rounds, and the median of the per-round ratios. A slow phase of the machine affects both
    /// values of a round, so this is more reliable than the ratio of the medians.
    #[must_use]
    pub fn paired_with(mut self, baseline: Vec<f64>) -> Self {
        let own = self.khactl.iter().flat_map(|series| &series.values);
        let ratios = own.zip(&baseline).map(|(own, other)| own / other);
        self.ratio = Series::new(ratios.collect()).map(|series| series.median);
        self.baseline = Series::new(baseline);
        self
    }

    /// Sets the target. Call it after adding the baseline.
    #[must_use]
    pub fn target(mut self, target: Target) -> Self {
        self.target = Some(target);
        self.met = match target {
            Target::RatioMin(min) => self.ratio.map(|ratio| ratio >= min),
            Target::RatioMax(max) => self.ratio.map(|ratio| ratio <= max),
            Target::MedianMax(max) => self.khactl.as_ref().map(|series| series.median <= max),
            Target::ValueMax(max) => self.khactl.as_ref().map(|series| series.worst <= max),
            Target::WithinBeside => {
                let both = self.khactl.as_ref().zip(self.baseline.as_ref());
                both.map(|(khactl, beside)| khactl.median <= beside.worst)
            }
        };
        self
    }

    pub fn median_cell(&self, series: Option<&Series>) -> String {
        series.map_or_else(String::new, |series| self.unit.show(series.median))
    }

    pub fn worst_cell(&self, series: Option<&Series>) -> String {
        series.map_or_else(String::new, |series| self.unit.show(series.worst))
    }

    fn ratio_cell(&self) -> String {
        self.ratio
            .map_or_else(String::new, |ratio| format!("{ratio:.2}"))
    }

    fn target_cell(&self) -> String {
        let goal = match self.target {
            None if self.khactl.is_none() => return "not measured".to_owned(),
            None => return String::new(),
            Some(Target::RatioMin(min)) => format!("ratio ≥ {min}"),
            Some(Target::RatioMax(max)) => format!("ratio ≤ {max}"),
            Some(Target::MedianMax(max)) => format!("median ≤ {}", self.unit.show(max)),
            Some(Target::ValueMax(max)) => format!("worst ≤ {}", self.unit.show(max)),
            Some(Target::WithinBeside) => "median ≤ worst beside it".to_owned(),
        };
        match self.met {
            Some(true) => format!("{goal}: met"),
            Some(false) => format!("{goal}: missed"),
            None => format!("{goal}: not measured"),
        }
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

    #[test]
    fn a_target_is_met_or_missed_by_the_medians() {
        let figure = || Figure::new("x", Unit::Plain, vec![90.0, 110.0, 100.0]);
        let rate = figure()
            .paired_with(vec![89.0, 109.0, 99.0])
            .target(Target::RatioMin(1.0));
        assert_eq!(rate.target_cell(), "ratio ≥ 1: met");
        let latency = figure()
            .paired_with(vec![45.0, 55.0, 50.0])
            .target(Target::RatioMax(1.1));
        assert_eq!(latency.ratio_cell(), "2.00");
        assert_eq!(latency.target_cell(), "ratio ≤ 1.1: missed");
        assert_eq!(figure().target(Target::MedianMax(100.0)).met, Some(true));
        let empty = Figure::new("x", Unit::Plain, vec![]).paired_with(vec![]);
        assert_eq!(empty.target_cell(), "not measured");
    }

    #[test]
    fn a_slow_round_does_not_skew_a_paired_ratio() {
        let figure = Figure::new("x", Unit::Plain, vec![50.0, 52.0, 100.0])
            .paired_with(vec![49.0, 99.0, 98.0]);
        assert_eq!(figure.ratio_cell(), "1.02");
    }
}
