//! Preflight checks, one per file. Each turns a host's facts into findings with advice. `khactl_model::spec` validates what depends on
//! the spec's own rules.

pub mod bundle;
pub mod cgroups;
pub mod clock;
pub mod disk_sync;
pub mod etcd_timing;
pub mod firewall;
pub mod kernel;
pub mod leftovers;
pub mod names;
pub mod paths;
pub mod support;
pub mod swap;
pub mod users;
pub mod vip;
pub mod witness;

use khactl_errors::codes;
use khactl_model::status::Problem;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The check passed.
    Fine,
    /// Good to know; nothing needs to be done.
    Info,
    /// The control plane will work, but less well than it could.
    Warning,
    /// It cannot work, or would harm what runs already.
    Blocking,
}

/// What a check has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub level: Level,
    /// The check's short name.
    pub check: &'static str,
    /// `KHA…`, with a row in docs/errors.md; empty if the check passed.
    pub code: &'static str,
    /// The message for operators.
    pub finding: String,
    /// How to fix it; empty if the check passed.
    pub cure: String,
}

impl Finding {
    pub(crate) fn fine(check: &'static str, finding: impl Into<String>) -> Self {
        Self {
            level: Level::Fine,
            check,
            code: "",
            finding: finding.into(),
            cure: String::new(),
        }
    }

    pub(crate) fn new(
        level: Level,
        check: &'static str,
        code: &'static str,
        finding: impl Into<String>,
        cure: impl Into<String>,
    ) -> Self {
        Self {
            level,
            check,
            code,
            finding: finding.into(),
            cure: cure.into(),
        }
    }
}

/// The requirements that a member does not meet, with the codes and cures of a join.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unmet {
    /// These would block a join.
    pub problems: Vec<Problem>,
    pub advisories: Vec<Problem>,
}

impl Unmet {
    pub fn of(host: &str, findings: Vec<Finding>) -> Self {
        let mut unmet = Self::default();
        for found in findings {
            let list = match found.level {
                // The status compares the members' clocks, which says more than the state of a time service.
                _ if found.code == codes::CLOCK_UNSYNCHRONIZED => continue,
                Level::Fine | Level::Info => continue,
                Level::Warning => &mut unmet.advisories,
                Level::Blocking => &mut unmet.problems,
            };
            list.push(
                Problem::new(found.code, found.finding)
                    .on(host)
                    .with_advice(found.cure),
            );
        }
        unmet
    }
}

/// The level and code of each finding. Asserts that exactly the findings other than `Fine` have a code and advice.
#[cfg(test)]
fn levels_and_codes(findings: &[Finding]) -> Vec<(Level, &'static str)> {
    for finding in findings {
        let has_advice = !finding.code.is_empty() && !finding.cure.is_empty();
        assert_eq!(has_advice, finding.level != Level::Fine, "{finding:?}");
        assert!(!finding.finding.is_empty(), "{finding:?}");
    }
    findings.iter().map(|f| (f.level, f.code)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_blocks_a_join_is_a_problem_and_a_warning_is_an_advisory() {
        let (old, closed) = (kernel::check("4.18.0"), firewall::closed());
        let unmet = Unmet::of("cp1", vec![swap::check(&[]), old.clone(), closed.clone()]);
        for (shown, found) in [(unmet.problems, old), (unmet.advisories, closed)] {
            let [only] = &shown[..] else {
                panic!("{shown:?}");
            };
            assert_eq!(
                (only.code.as_str(), &only.text, &only.advice),
                (found.code, &found.finding, &found.cure)
            );
        }
    }
}
