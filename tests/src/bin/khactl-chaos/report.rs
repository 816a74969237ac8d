//! The counts of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct Report {
    counts: BTreeMap<String, u64>,
    /// From the end of each round's faults until the cluster had converged.
    pub(crate) convergence: Vec<Duration>,
    pub(crate) violations: Vec<String>,
}

impl Report {
    pub(crate) fn add(&mut self, row: &str, count: u64) {
        *self.counts.entry(row.to_owned()).or_default() += count;
    }

    pub(crate) fn violation(&mut self, text: String) {
        eprintln!("VIOLATION: {text}");
        self.violations.push(text);
    }

    /// Counts the failures of one check, and reports the first.
    pub(crate) fn check(&mut self, row: &str, failures: &[impl fmt::Display]) {
        self.add(row, failures.len() as u64);
        if let Some(first) = failures.first() {
            self.violation(format!("{row}: {}, first: {first}", failures.len()));
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (row, count) in &self.counts {
            writeln!(f, "{count:8}  {row}")?;
        }
        let mut times = self.convergence.clone();
        times.sort();
        if let Some(longest) = times.last() {
            let (rounds, median) = (times.len(), times[times.len() / 2]);
            writeln!(
                f,
                "{rounds} rounds converged: median {median:.0?}, longest {longest:.0?}"
            )?;
        }
        writeln!(f, "violations: {}", self.violations.len())?;
        self.violations
            .iter()
            .try_for_each(|text| writeln!(f, "  {text}"))
    }
}
