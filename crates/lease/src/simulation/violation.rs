//! The safety and liveness violations that a run can find.

use super::trace::Milliseconds;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Violation {
    /// Safety.
    TwoHolders { at: Milliseconds, hosts: (u64, u64) },
    /// Liveness: there is no holder after the bound.
    NoHolder { bound: Milliseconds },
    /// Liveness: the holder changed though nothing went wrong.
    LostWithoutFault,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::TwoHolders { at, hosts } => {
                write!(
                    f,
                    "hosts {} and {} both answer at {at} ms",
                    hosts.0, hosts.1
                )
            }
            Self::NoHolder { bound } => write!(f, "nobody holds {bound} ms after the last fault"),
            Self::LostWithoutFault => write!(f, "the holder changed without a fault"),
        }
    }
}
