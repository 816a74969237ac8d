//! `spec.controlPlane.etcd.profile`: how soon etcd replaces a lost leader.

use serde::{Deserialize, Serialize};

use super::fields::{Fields, Reader};
use super::problem::Code;
use super::{ExtraArgs, scalars};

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

    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl super::ComponentSpec {
    /// For etcd: the time between the leader's heartbeats, from `extraArgs` or else from the profile.
    pub fn heartbeat_ms(&self) -> u32 {
        let flag = self.extra_args.get("heartbeat-interval");
        flag.and_then(|value| value.parse().ok())
            .unwrap_or_else(|| self.profile.heartbeat_ms())
    }
}

pub(super) fn read(r: &mut Reader, etcd: &Fields<'_>, extra_args: &ExtraArgs) -> EtcdProfile {
    let words = [EtcdProfile::Standard, EtcdProfile::Fast].map(|profile| (profile.name(), profile));
    let profile = r.value(etcd, "profile", EtcdProfile::default(), |scalar| {
        scalars::word(scalar, &words, "an etcd profile")
    });
    for flag in ["heartbeat-interval", "election-timeout"] {
        if profile == EtcdProfile::Fast && extra_args.contains_key(flag) {
            let message = format!("the profile sets {flag}, which is also in extraArgs");
            r.problem(
                &etcd.path("profile"),
                Code::Exclusive,
                message,
                "Keep one of the two.",
            );
        }
    }
    profile
}
