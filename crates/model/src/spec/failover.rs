//! `spec.failover`: whether khactl moves roles and traffic away from a host that works only in part.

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
    let failover = r.section(spec, "failover", &["impairedHosts"]);
    let policies = [
        ("avoid", ImpairedHosts::Avoid),
        ("report", ImpairedHosts::Report),
    ];
    let impaired_hosts = r.optional(&failover, "impairedHosts", |scalar| {
        scalars::word(scalar, &policies, "a policy for impaired hosts")
    });
    FailoverSpec {
        impaired_hosts: impaired_hosts.unwrap_or_default(),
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
    fn avoid_is_the_default_and_is_not_stored() {
        for failover in ["", "{}", "{impairedHosts: avoid}"] {
            let spec = parse(failover).unwrap();
            assert_eq!(spec.failover.impaired_hosts, ImpairedHosts::Avoid);
            assert!(!spec.to_yaml().contains("failover"), "{}", spec.to_yaml());
        }
    }

    #[test]
    fn report_is_stored() {
        let stored = parse("{impairedHosts: report}").unwrap().to_yaml();
        let spec = ClusterSpec::parse(&stored).unwrap();
        assert_eq!(spec.failover.impaired_hosts, ImpairedHosts::Report);
    }

    #[test]
    fn an_unknown_policy_is_refused_with_the_valid_ones() {
        let refusal = parse("{impairedHosts: evict}").unwrap_err().to_string();
        assert!(refusal.contains("Write one of avoid, report."), "{refusal}");
    }
}
