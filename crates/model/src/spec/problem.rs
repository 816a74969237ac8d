//! Validation errors of a spec, with advice for the operator.

use std::fmt;

use serde::Serialize;

use super::Position;

/// The stable number of a kind of problem; each has a row in `docs/errors.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "String")]
pub enum Code {
    /// KHA1001: the file is not YAML, or uses an unsupported YAML feature.
    Syntax,
    /// KHA1002: a field that does not exist.
    UnknownField,
    /// KHA1003: a value that cannot be read as what the field holds.
    Malformed,
    /// KHA1004: a required field is missing.
    Missing,
    /// KHA1005: a duplicate field or value.
    Duplicate,
    /// KHA1006: a document of another kind or version.
    WrongKind,
    /// KHA1007: a number outside its range.
    OutOfRange,
    /// KHA1008: an address that cannot be a VIP.
    UnusableVip,
    /// KHA1009: two VIPs of one family.
    TwoVipsPerFamily,
    /// KHA1010: the pod and service networks overlap or are incompatible.
    NetworkConflict,
    /// KHA1011: a reserved port.
    PortConflict,
    /// KHA1012: fields that exclude each other.
    Exclusive,
    /// KHA1013: times in the wrong order.
    TimingOrder,
    /// KHA1014: a field that is not allowed in this mode.
    ModeConflict,
    /// KHA1015: the network of a VIP overlaps the pods' or the services' network.
    VipInsideClusterNetwork,
    /// KHA1016: a backend that leads back to the balancer itself.
    BackendIsBalancer,
    /// KHA1020: the VIP is an address that this host has already.
    VipIsHostAddress,
    /// KHA1021: the VIP lies in no network of the interface.
    VipOutsideNetwork,
    /// KHA1022: the interface does not exist on this host.
    InterfaceMissing,
    /// KHA1023: the interface is down.
    InterfaceDown,
    /// KHA1024: the host's own address lies in the pods' or the services' network.
    HostInsideClusterNetwork,
    /// KHA1025: a listener on every address of this host has the port.
    PortTaken,
    /// KHA1026: the host's address and the primary service range are of different IP families.
    HostFamilyMismatch,
}

impl Code {
    /// Every code, for the documentation's completeness test.
    pub const ALL: [Self; 23] = [
        Self::Syntax,
        Self::UnknownField,
        Self::Malformed,
        Self::Missing,
        Self::Duplicate,
        Self::WrongKind,
        Self::OutOfRange,
        Self::UnusableVip,
        Self::TwoVipsPerFamily,
        Self::NetworkConflict,
        Self::PortConflict,
        Self::Exclusive,
        Self::TimingOrder,
        Self::ModeConflict,
        Self::VipInsideClusterNetwork,
        Self::BackendIsBalancer,
        Self::VipIsHostAddress,
        Self::VipOutsideNetwork,
        Self::InterfaceMissing,
        Self::InterfaceDown,
        Self::HostInsideClusterNetwork,
        Self::PortTaken,
        Self::HostFamilyMismatch,
    ];

    /// The number after `KHA`.
    pub const fn number(self) -> u16 {
        match self {
            Self::Syntax => 1001,
            Self::UnknownField => 1002,
            Self::Malformed => 1003,
            Self::Missing => 1004,
            Self::Duplicate => 1005,
            Self::WrongKind => 1006,
            Self::OutOfRange => 1007,
            Self::UnusableVip => 1008,
            Self::TwoVipsPerFamily => 1009,
            Self::NetworkConflict => 1010,
            Self::PortConflict => 1011,
            Self::Exclusive => 1012,
            Self::TimingOrder => 1013,
            Self::ModeConflict => 1014,
            Self::VipInsideClusterNetwork => 1015,
            Self::BackendIsBalancer => 1016,
            Self::VipIsHostAddress => 1020,
            Self::VipOutsideNetwork => 1021,
            Self::InterfaceMissing => 1022,
            Self::InterfaceDown => 1023,
            Self::HostInsideClusterNetwork => 1024,
            Self::PortTaken => 1025,
            Self::HostFamilyMismatch => 1026,
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KHA{}", self.number())
    }
}

impl From<Code> for String {
    fn from(code: Code) -> Self {
        code.to_string()
    }
}

/// One validation error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// Where in the file.
    pub position: Position,
    /// Which field, for example `spec.vip.addresses[0]`; empty for the whole document.
    pub path: String,
    /// What is wrong, with the values that are in conflict; no full stop at the end.
    pub message: String,
    /// The kind of problem.
    pub code: Code,
    /// What to try: one or more full sentences.
    #[serde(rename = "cure")]
    pub advice: String,
}

impl Problem {
    /// The position, field, message and code, for output that shows the advice separately.
    pub fn without_advice(&self) -> String {
        let Position { line, column } = self.position;
        let separator = if self.path.is_empty() { "" } else { ": " };
        format!(
            "{line}:{column}: {}{separator}{} ({})",
            self.path, self.message, self.code
        )
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.without_advice(), self.advice)
    }
}

/// All validation errors of a file, ordered by position; never empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SpecProblems {
    /// The file's name, as the operator gave it.
    pub file: String,
    pub problems: Vec<Problem>,
}

impl SpecProblems {
    pub(crate) fn new(mut problems: Vec<Problem>) -> Self {
        problems.sort_by(|a, b| (a.position, &a.path, a.code).cmp(&(b.position, &b.path, b.code)));
        problems.dedup();
        Self {
            file: "cluster.yaml".to_owned(),
            problems,
        }
    }

    /// Sets the file name that the messages show.
    #[must_use]
    pub fn in_file(mut self, file: impl Into<String>) -> Self {
        self.file = file.into();
        self
    }
}

impl fmt::Display for SpecProblems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{}:{problem}", self.file)?;
        }
        Ok(())
    }
}

impl std::error::Error for SpecProblems {}
