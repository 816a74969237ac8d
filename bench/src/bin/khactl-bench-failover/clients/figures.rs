//! The measured times as a table and as a plot. Pure.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use khactl_tests::Series;

const CONTENDERS: [(&str, &str); 2] = [("khactl", "#1f6feb"), ("keepalived + haproxy", "#bc4c00")];
const LEFT: f64 = 440.0;
/// The scale runs from 100 ms to 100 s.
const DECADE: f64 = 170.0;
const LANE: f64 = 20.0;

#[derive(Debug, Default)]
pub(super) struct Figures {
    /// Milliseconds by measurement and contender.
    times: BTreeMap<&'static str, BTreeMap<&'static str, Vec<f64>>>,
    /// By measurement and contender, how many of how many programs have exited.
    exits: BTreeMap<&'static str, BTreeMap<&'static str, (usize, usize)>>,
}

impl Figures {
    pub(super) fn add(&mut self, measurement: &'static str, contender: &'static str, ms: f64) {
        eprintln!("  {measurement}, {contender}: {ms:.0} ms");
        self.times
            .entry(measurement)
            .or_default()
            .entry(contender)
            .or_default()
            .push(ms);
    }

    pub(super) fn count(
        &mut self,
        measurement: &'static str,
        contender: &'static str,
        has_exited: bool,
    ) {
        let (exited, all) = self
            .exits
            .entry(measurement)
            .or_default()
            .entry(contender)
            .or_default();
        (*exited, *all) = (*exited + usize::from(has_exited), *all + 1);
    }

    fn series(&self, measurement: &str, contender: &str) -> Option<Series> {
        Series::new(self.times.get(measurement)?.get(contender)?.clone())
    }

    pub(super) fn table(&self) -> String {
        let mut table = format!(
            "| Median (worst) | {} |\n|---|---|---|\n",
            CONTENDERS.map(|(name, _)| name).join(" | ")
        );
        for measurement in self.times.keys() {
            let cell = |series: Series| {
                format!("{:.2} s ({:.2})", series.median / 1e3, series.worst / 1e3)
            };
            let cells = CONTENDERS
                .map(|(name, _)| self.series(measurement, name).map_or("-".to_owned(), cell));
            let _ = writeln!(table, "| {measurement} | {} |", cells.join(" | "));
        }
        for (measurement, counts) in &self.exits {
            let cell = |(exited, all): &(usize, usize)| format!("{exited} of {all}");
            let cells = CONTENDERS.map(|(name, _)| counts.get(name).map_or("-".to_owned(), cell));
            let _ = writeln!(table, "| {measurement} | {} |", cells.join(" | "));
        }
        table
    }

    /// A dot for each round and a stroke for the median, on a logarithmic scale.
    pub(super) fn plot(&self) -> String {
        let x = |ms: f64| LEFT + (ms.clamp(100.0, 1e5).log10() - 2.0) * DECADE;
        let (mut lanes, mut y) = (String::new(), 30.0);
        for measurement in self.times.keys() {
            y += LANE / 2.0;
            let _ = writeln!(
                lanes,
                "<text x='10' y='{}' font-weight='bold'>{measurement}</text>",
                y + LANE + 4.0
            );
            for (name, colour) in CONTENDERS {
                let Some(series) = self.series(measurement, name) else {
                    continue;
                };
                y += LANE;
                let _ = writeln!(
                    lanes,
                    "<g fill='{colour}'><text x='{}' y='{}' text-anchor='end'>{name}</text>",
                    LEFT - 10.0,
                    y + 4.0
                );
                for ms in &series.values {
                    let _ = write!(
                        lanes,
                        "<circle cx='{:.1}' cy='{y}' r='3.5' opacity='.45'/>",
                        x(*ms)
                    );
                }
                let _ = writeln!(
                    lanes,
                    "<rect x='{:.1}' y='{}' width='2' height='16'/></g>",
                    x(series.median) - 1.0,
                    y - 8.0
                );
            }
        }
        let height = y + LANE;
        let mut svg = format!(
            "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 990 {height}' font-family='sans-serif' font-size='12'>\n<rect width='990' height='{height}' fill='#fff'/>\n"
        );
        for seconds in [0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0] {
            let at = x(seconds * 1e3);
            let _ = writeln!(
                svg,
                "<path d='M{at:.1} 36V{height}' stroke='#ddd'/><text x='{at:.1}' y='28' text-anchor='middle'>{seconds} s</text>"
            );
        }
        svg + &lanes + "</svg>\n"
    }
}
