//! khavip's reported problems, with their codes from docs/errors.md.

use std::io;

use crate::error::{VipError, chain};

/// A problem that status shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// `KHA…`
    pub code: &'static str,
    /// For the operator.
    pub text: String,
}

/// One that has no code of its own.
const OTHER: &str = "KHA3002";
const NO_INTERFACE: &str = "KHA3006";
const IN_USE: &str = "KHA3007";
const NO_CARRIER: &str = "KHA3008";
const NOT_ADDED: &str = "KHA3009";
const NOT_PERMITTED: &str = "KHA3018";

impl Problem {
    pub(crate) fn other(text: impl Into<String>) -> Self {
        Self::new(OTHER, text.into())
    }

    /// Another machine has the VIP.
    pub(crate) fn in_use(conflict: &str) -> Self {
        let text = format!(
            "{conflict}, which is not a cluster host that this host can reach on 9443/udp: remove \
             the address from that machine, or choose another VIP"
        );
        Self::new(IN_USE, text)
    }

    /// The kernel did not take the VIP's address.
    pub(crate) fn not_added(why: &str) -> Self {
        Self::new(NOT_ADDED, why.to_owned())
    }

    pub(crate) fn no_carrier(interface: &str) -> Self {
        let text = format!("{interface}, the VIP's interface, has no carrier");
        Self::new(NO_CARRIER, text)
    }

    fn new(code: &'static str, text: String) -> Self {
        Self { code, text }
    }
}

impl From<&VipError> for Problem {
    fn from(error: &VipError) -> Self {
        let code = match error {
            VipError::NoInterface { .. }
            | VipError::NoNetwork { .. }
            | VipError::NoEthernet { .. } => NO_INTERFACE,
            VipError::Netlink { cause, .. } | VipError::Lease { cause, .. }
                if cause.kind() == io::ErrorKind::PermissionDenied =>
            {
                NOT_PERMITTED
            }
            _ => OTHER,
        };
        Self::new(code, chain(error))
    }
}
