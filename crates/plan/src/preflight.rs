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
