//! A cluster that is restored on a clean host keeps its ID and CAs. Its agents' certificates carry the restore time in a SAN, which
//! distinguishes them from those of former hosts.

use crate::{CertFacts, San};

const PREFIX: &str = "restored-";
const SUFFIX: &str = ".khactl.invalid";

/// The name for a restore at that time, in milliseconds since the Unix epoch.
pub fn restored_name(at_ms: i64) -> San {
    San::Dns(format!("{PREFIX}{at_ms}{SUFFIX}"))
}

impl CertFacts {
    /// The time in its [`restored_name`]; 0 if it has none.
    pub fn restored_at_ms(&self) -> i64 {
        let time = |name: &String| {
            name.strip_prefix(PREFIX)?
                .strip_suffix(SUFFIX)?
                .parse()
                .ok()
        };
        self.sans.iter().find_map(time).unwrap_or(0)
    }
}
