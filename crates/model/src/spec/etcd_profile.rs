//! `spec.controlPlane.etcd.profile`: how soon etcd replaces a lost leader.

use serde::{Deserialize, Serialize};

use super::ComponentSpec;
use super::fields::{Fields, Reader};
use super::problem::Code;

/// A preset of etcd's timing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EtcdProfile {
    /// etcd's defaults.
    #[default]
    Standard,
    /// For fast disks on one site.
    Fast,
}

impl EtcdProfile {
    /// The name in the spec.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Fast => "fast",
        }
    }

    /// The time between the leader's heartbeats.
    pub const fn heartbeat_ms(self) -> u32 {
        match self {
            Self::Standard => 100,
            Self::Fast => 25,
        }
    }

    /// The minimum election timeout.
    pub const fn election_ms(self) -> u32 {
        10 * self.heartbeat_ms()
    }
}

impl ComponentSpec {
    /// For etcd: the time between the leader's heartbeats, from `extraArgs` or else from the profile.
    pub fn heartbeat_ms(&self) -> u32 {
        let flag = self.extra_args.get("heartbeat-interval");
        flag.and_then(|value| value.parse().ok())
            .unwrap_or_else(|| self.profile.heartbeat_ms())
    }
}

pub(super) fn check(r: &mut Reader, etcd: &Fields<'_>, read: &ComponentSpec) {
    for flag in ["heartbeat-interval", "election-timeout"] {
        if read.profile == EtcdProfile::Fast && read.extra_args.contains_key(flag) {
            let message = format!("the profile sets {flag}, which is also in extraArgs");
            r.problem(
                &etcd.path("profile"),
                Code::Exclusive,
                message,
                "Keep one of the two.",
            );
        }
    }
}
