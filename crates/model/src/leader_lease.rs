//! The Lease that kube-controller-manager or kube-scheduler uses for leader election.

use crate::component::ComponentName;

/// The namespace of these Leases.
pub const NAMESPACE: &str = "kube-system";

/// The components that use leader election. Each Lease is named after its component.
pub const ELECTING: [ComponentName; 2] = [
    ComponentName::KubeControllerManager,
    ComponentName::KubeScheduler,
];

/// How khavip is to fence a process. The default kills it when its host loses contact with a majority.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FenceOrder {
    /// No other host relies on this process being fenced.
    pub standby: bool,
    /// Until this long after the last contact, the process is only stopped.
    pub kill_after_ms: u32,
    /// The contact time that khavip had shown before khad renewed the Lease of the stopped process; 0 if there is none.
    pub renewed_after_ns: u64,
}

/// The content of a Lease when it was read. Its timestamps come from other hosts' wall clocks, so they are compared only for equality,
/// never with a clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderLease {
    /// Changes with every write.
    pub resource_version: String,
    /// The leader, as HOSTNAME_UUID; empty if there is none.
    pub holder: String,
    /// When the holder last renewed it, as written.
    pub renewed: String,
    /// The Lease has a strategy, so the API server picks the leader (coordinated leader election).
    pub coordinated: bool,
}

impl LeaderLease {
    /// The hostname in the holder's identity; `None` if there is no holder or the identity has another format.
    pub fn holder_host(&self) -> Option<&str> {
        let (host, rest) = self.holder.rsplit_once('_')?;
        (!host.is_empty() && !rest.is_empty()).then_some(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held_by(holder: &str) -> LeaderLease {
        LeaderLease {
            holder: holder.to_owned(),
            ..LeaderLease::default()
        }
    }

    #[test]
    fn a_holder_is_named_after_its_machine_and_a_random_number() {
        assert_eq!(held_by("cp1_4a-b").holder_host(), Some("cp1"));
        assert_eq!(held_by("a_b_4a").holder_host(), Some("a_b"));
        for other in ["", "cp1", "_x", "cp1_"] {
            assert_eq!(held_by(other).holder_host(), None, "{other}");
        }
    }
}
