//! `spec.failover`: whether khactl moves roles and traffic away from a host that works only in part, or is lost.

use serde::Serialize;

use super::fields::{Fields, Reader};
use super::form::{flag, word};
use super::section::section;

section! {
    /// `spec.failover`
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct FailoverSpec {
        /// What khactl does about a host whose network, disk or CPU is slow, lossy or stuck.
        /// `avoid` moves the VIP, the leaderships and traffic away from it. `report` only reports
        /// it.
        pub impaired_hosts: ImpairedHosts =
            word("a policy for impaired hosts", &[ImpairedHosts::Avoid, ImpairedHosts::Report])
            .or(ImpairedHosts::Avoid),
        /// What khactl does about a node that no member reaches. `withdraw` takes its Pods out of
        /// their Services and resets connections to them; it also keeps new Pods off a node whose
        /// pod network is down. `report` only reports it, which also turns automatic fencing off.
        pub lost_nodes: LostNodes =
            word("a policy for lost nodes", &[LostNodes::Withdraw, LostNodes::Report])
            .or(LostNodes::Withdraw),
        /// Whether the members elect a new leader of etcd or of the agents as soon as a majority
        /// finds the leader's host lost. The default is true. With false, they wait for their
        /// election timeouts.
        pub early_election: Option<bool> = flag().optional(),
    }
    then drop_default
}

/// `spec.failover.lostNodes`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LostNodes {
    /// Take a lost node's Pods out of their Services.
    #[default]
    Withdraw,
    /// Report lost nodes, and leave their Pods to Kubernetes.
    Report,
}

/// `spec.failover.impairedHosts`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ImpairedHosts {
    /// Move the VIP, the leaderships and traffic away from impaired hosts.
    #[default]
    Avoid,
    /// Report impaired hosts, and move nothing.
    Report,
}

/// An explicit `earlyElection: true` is not stored.
fn drop_default(_: &mut Reader, _: &Fields<'_>, read: &mut FailoverSpec) {
    read.early_election.take_if(|is_on| *is_on);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ClusterSpec, SpecProblems, ValidSpec};

    fn parse(failover: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  \
             vip: {{addresses: [10.77.0.100/24]}}\n  controlPlane: {{mode: external}}\n  failover: {failover}\n"
        ))
    }

    #[test]
    fn the_defaults_act_and_are_not_stored() {
        for failover in [
            "",
            "{}",
            "{impairedHosts: avoid, lostNodes: withdraw, earlyElection: true}",
        ] {
            let spec = parse(failover).unwrap();
            assert_eq!(spec.failover.impaired_hosts, ImpairedHosts::Avoid);
            assert_eq!(spec.failover.lost_nodes, LostNodes::Withdraw);
            assert!(!spec.to_yaml().contains("failover"), "{}", spec.to_yaml());
        }
    }

    #[test]
    fn report_is_stored() {
        let stored = parse("{impairedHosts: report}").unwrap().to_yaml();
        let spec = ClusterSpec::parse(&stored).unwrap();
        assert_eq!(spec.failover.impaired_hosts, ImpairedHosts::Report);
        let stored = parse("{lostNodes: report}").unwrap().to_yaml();
        let spec = ClusterSpec::parse(&stored).unwrap();
        assert_eq!(spec.failover.lost_nodes, LostNodes::Report);
        let stored = parse("{earlyElection: false}").unwrap().to_yaml();
        let spec = ClusterSpec::parse(&stored).unwrap();
        assert_eq!(spec.failover.early_election, Some(false));
    }

    #[test]
    fn an_unknown_policy_is_refused_with_the_valid_ones() {
        let refusal = parse("{impairedHosts: evict}").unwrap_err().to_string();
        assert!(refusal.contains("Write one of avoid, report."), "{refusal}");
        let refusal = parse("{lostNodes: evict}").unwrap_err().to_string();
        assert!(refusal.contains("one of withdraw, report."), "{refusal}");
    }
}
