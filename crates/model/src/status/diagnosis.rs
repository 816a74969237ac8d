//! Measurements that explain a fault to the operator. They cause no action, but open requests can excuse a slow API server.

use serde::{Deserialize, Serialize};

/// Ends the description of an exit if the kernel has counted an OOM kill in the components' cgroup.
pub const OOM_KILLED: &str = ", killed by the kernel's OOM killer";
/// Ends it if the kernel counts such kills only for the whole host, so that the victim is not known.
pub const OOM_NEARBY: &str = ", within 30 s of an OOM kill on this host";

/// One member's findings. A healthy member has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnosis {
    /// While its API server is overloaded: printable user names with their open requests, the busiest first.
    pub busiest_users: Vec<(String, u32)>,
    pub exhausted: Vec<Usage>,
    pub interruption: Option<Interruption>,
}

impl Diagnosis {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The use of a resource that the kernel limits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// One of the constants of this type. A newer agent may report others.
    pub resource: String,
    /// The process that the limit applies to; empty for a limit of the host.
    pub process: String,
    pub used: u64,
    pub limit: u64,
}

impl Usage {
    /// In MiB.
    pub const MEMORY: &str = "memory";
    pub const FILES: &str = "file descriptors";
    pub const PIDS: &str = "PIDs";
    pub const CONNTRACK: &str = "conntrack entries";

    pub fn is_exhausted(&self) -> bool {
        let free = self.limit.saturating_sub(self.used);
        if self.resource == Self::MEMORY {
            free < (self.limit / 50).min(512)
        } else {
            free < self.limit / 20
        }
    }
}

/// The latest interruption of all links between the members.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Interruption {
    /// When it was noticed, by the clock of the observation's `made_ms`.
    pub at_ms: u64,
    /// The delay of the probes on the link that was affected least.
    pub delay_ms: u32,
}
