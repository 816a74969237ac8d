//! What the NetworkPolicy add-on needs of a host. Its image brings `iptables` and `ipset`.

use std::net::IpAddr;

use khactl_errors::codes;
use khactl_host::network;
use khactl_model::nodes::Desired;
use khactl_proto::v1::Finding;

use super::{finding, unloadable};
use crate::config::Config;
use crate::{render, settings};

/// What kube-router's rules use, and kube-proxy's do not. The kernel loads them on demand.
const MODULES: [&str; 7] = [
    "ip_set_hash_ip",
    "ip_set_hash_net",
    "xt_set",
    "xt_physdev",
    "xt_multiport",
    "xt_limit",
    "xt_NFLOG",
];
const DECLINE: &str = "to do without NetworkPolicies, pass --no-network-policy to `khactl init`, \
    or set spec.addons.networkPolicy.enabled to false";

/// Without `desired`, the checks are for a node with the default settings.
pub(super) async fn findings(config: &Config, desired: Option<&Desired>) -> Vec<Finding> {
    if !desired.is_none_or(runs_addon) {
        return Vec::new();
    }
    let mut modules = MODULES.to_vec();
    modules.retain(|module| settings::is_unloaded(config, module));
    let mut findings = vec![finding(
        "policy modules",
        codes::POLICY_HOST_UNFIT,
        &unloadable(modules).await,
        &format!(
            "install the kernel's extra modules, such as kernel-modules-extra or \
             linux-modules-extra; {DECLINE}"
        ),
    )];
    findings.extend(desired.and_then(|desired| {
        let (address, interfaces) = (desired.address?, network::interfaces().ok()?);
        let (interface, _) = network::interface_of(&interfaces, address)?;
        second_address(address, desired, &interface.addresses)
    }));
    findings
}

fn runs_addon(desired: &Desired) -> bool {
    desired.config.is_some() && desired.network.as_ref().is_some_and(|it| it.network_policy)
}

/// kube-router exits unless its Node has an address of each IP family of the Pods.
fn second_address(
    address: IpAddr,
    desired: &Desired,
    on_interface: &[(IpAddr, u8)],
) -> Option<Finding> {
    let found = render::node_ips(address, desired, on_interface);
    (found.len() < desired.pod_cidrs.len()).then(|| {
        let family = if address.is_ipv4() { "IPv6" } else { "IPv4" };
        let fault = format!(
            "the interface of {address} has no {family} address, so this host cannot enforce \
             NetworkPolicies in a dual-stack cluster"
        );
        let advice = format!("give it one that is not link-local; {DECLINE}");
        finding(
            "policy address",
            codes::POLICY_HOST_UNFIT,
            &[fault],
            &advice,
        )
    })
}

#[cfg(test)]
mod tests {
    use khactl_proto::v1::finding::Level;
    use serde_json::json;

    use super::*;

    fn desired(pod_cidrs: &[&str], enabled: bool) -> Desired {
        let network = json!({"network_policy": enabled});
        serde_json::from_value(json!({"config": {}, "network": network, "pod_cidrs": pod_cidrs}))
            .unwrap()
    }

    #[tokio::test]
    async fn only_a_host_that_runs_the_add_on_is_checked() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        let enabled = desired(&[], true);
        assert_eq!(
            findings(&config, Some(&enabled)).await[0].level(),
            Level::Ok
        );
        let without_kubelet = Desired {
            config: None,
            ..enabled
        };
        for other in [without_kubelet, desired(&[], false)] {
            assert!(findings(&config, Some(&other)).await.is_empty());
        }
    }

    #[test]
    fn a_dual_stack_cluster_needs_an_address_of_each_family() {
        let check = |pod_cidrs: &[&str], other: &str| {
            let own = "10.0.0.5".parse().unwrap();
            let on_interface = [(own, 24), (other.parse().unwrap(), 64)];
            second_address(own, &desired(pod_cidrs, true), &on_interface)
        };
        let dual = ["10.244.0.0/16", "fd44::/56"];
        assert_eq!(check(&dual[..1], "fe80::5"), None);
        assert_eq!(check(&dual, "fd00::5"), None);
        let found = check(&dual, "fe80::5").unwrap();
        assert_eq!(found.level(), Level::Blocking);
        assert!(found.cure.contains("--no-network-policy"), "{found:?}");
    }
}
