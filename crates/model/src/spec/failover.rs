//! `spec.failover`: whether khactl moves roles and traffic away from a host that works only in part, or is lost.

use serde::Serialize;

use super::fields::{Fields, Reader};
use super::scalars;

/// `spec.failover`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct FailoverSpec {
    /// What khactl does about a host whose network, disk or CPU is slow, lossy or stuck. `avoid` moves the VIP, the leaderships and
    /// traffic away from it, from feature level 3 on. `report` only reports it, and requires feature level 3.
    pub impaired_hosts: ImpairedHosts,
    /// What khactl does about a node that no member reaches. `withdraw` takes its Pods out of their Services and resets connections to
    /// them, from feature level 3 on; it also keeps new Pods off a node whose pod network is down. `report` only reports it, which
    /// also turns automatic fencing off, and requires feature level 3.
    pub lost_nodes: LostNodes,
    /// Whether the members elect a new leader of etcd or of the agents as soon as a majority finds the leader's host lost. The default
    /// is true. With false, they wait for their election timeouts; that requires feature level 5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub early_election: Option<bool>,
}

/// `spec.failover.lostNodes`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum LostNodes {
    /// Take a lost node's Pods out of their Services, from feature level 3 on.
    #[default]
    Withdraw,
    /// Report lost nodes, and leave their Pods to Kubernetes.
    Report,
}

/// `spec.failover.impairedHosts`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum ImpairedHosts {
    /// Move the VIP, the leaderships and traffic away from impaired hosts, from feature level 3 on.
    #[default]
    Avoid,
    /// Report impaired hosts, and move nothing.
    Report,
}

pub(super) fn read(r: &mut Reader, spec: &Fields<'_>) -> FailoverSpec {
    let known = &["impairedHosts", "lostNodes", "earlyElection"];
    let failover = r.section(spec, "failover", known);
    let policies = [
        ("avoid", ImpairedHosts::Avoid),
        ("report", ImpairedHosts::Report),
    ];
    let impaired_hosts = r.optional(&failover, "impairedHosts", |scalar| {
        scalars::word(scalar, &policies, "a policy for impaired hosts")
    });
    let policies = [
        ("withdraw", LostNodes::Withdraw),
        ("report", LostNodes::Report),
    ];
    let lost_nodes = r.optional(&failover, "lostNodes", |scalar| {
        scalars::word(scalar, &policies, "a policy for lost nodes")
    });
    FailoverSpec {
        impaired_hosts: impaired_hosts.unwrap_or_default(),
        lost_nodes: lost_nodes.unwrap_or_default(),
        // The default is not stored, so that older agents can read the spec.
        early_election: r
            .optional(&failover, "earlyElection", scalars::flag)
            .filter(|is_on| !is_on),
    }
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
