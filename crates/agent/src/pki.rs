//! Issues and renews certificates.

pub(crate) mod issue;
pub(crate) mod renewal;
