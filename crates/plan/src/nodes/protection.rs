//! `spec.nodes.protectHosts`: the kubelet settings that keep Pods from starving their host, and that stop them before it shuts down.
//!
//! Each node derives them from its own size and role. A release that changes these figures would restart the kubelets without a
//! drain, and they would reject the Pods that no longer fit. Other figures therefore need another value in the spec.

use khactl_model::nodes::NodeConfig;
use serde_json::{Map, Value, json};

/// In MiB: the least memory of a host, what it reserves for the system, and what a member also reserves for the control plane. The
/// steps lie between the usual sizes, so that a small change of the total restarts no kubelet.
const MEMORY_STEPS: [(u64, u64, u64); 8] = [
    (384, 128, 0),
    (768, 256, 256),
    (1_536, 384, 768),
    (3_072, 512, 1_024),
    (6_144, 768, 2_048),
    (12_288, 1_024, 3_072),
    (24_576, 1_536, 4_096),
    (49_152, 2_048, 8_192),
];

/// Together they leave half of a single CPU to Pods. On a busy host, the cgroups' weights decide.
const SYSTEM_CPU: &str = "100m";
const CONTROL_PLANE_CPU: &str = "400m";

/// Ubuntu's unattended-upgrades limits logind's delay to 30 s, and a kubelet that asks for more delays no shutdown at all.
const SHUTDOWN_PERIOD: &str = "30s";
/// The last part of that period, in which Pods such as kube-proxy and storage drivers stop.
const CRITICAL_SHUTDOWN_PERIOD: &str = "10s";

/// The facts about a node that its protection depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostFacts {
    /// Without huge pages. `None` if it is unknown.
    pub memory_mib: Option<u64>,
    /// It runs the control plane.
    pub member: bool,
    /// The kubelet learns of a shutdown from logind.
    pub systemd: bool,
}

/// `config` with the host's protection added to its kubelet settings. Settings from the spec take precedence.
pub fn apply(config: &NodeConfig, host: HostFacts) -> NodeConfig {
    let mut config = config.clone();
    if config.protect_host {
        reserve(&mut config.kubelet, host);
        if host.systemd {
            delay_shutdown(&mut config.kubelet);
        }
    }
    config
}

fn reserve(kubelet: &mut Map<String, Value>, host: HostFacts) {
    // The kubelet does not start unless `reservedMemory` adds up to its other reservations.
    let total = host
        .memory_mib
        .filter(|_| !kubelet.contains_key("reservedMemory"));
    let (_, system, control_plane) = MEMORY_STEPS
        .into_iter()
        .rfind(|(least, ..)| total.is_some_and(|total| total >= *least))
        .unwrap_or_default();
    let mut add = |section: &str, cpu: &str, memory_mib: u64| {
        if let Value::Object(reserved) = kubelet.entry(section).or_insert_with(|| json!({})) {
            reserved.entry("cpu").or_insert_with(|| cpu.into());
            if memory_mib > 0 {
                let memory = format!("{memory_mib}Mi");
                reserved.entry("memory").or_insert_with(|| memory.into());
            }
        }
    };
    add("systemReserved", SYSTEM_CPU, system);
    if host.member {
        add("kubeReserved", CONTROL_PLANE_CPU, control_plane);
    }
}

/// The kubelet refuses periods that contradict each other or its feature gate, so any such setting in the spec replaces both.
fn delay_shutdown(kubelet: &mut Map<String, Value>) {
    let disabled = kubelet
        .get("featureGates")
        .is_some_and(|gates| gates["GracefulNodeShutdown"] == false);
    if !disabled && !kubelet.keys().any(|key| key.starts_with("shutdownGrace")) {
        kubelet.insert("shutdownGracePeriod".into(), SHUTDOWN_PERIOD.into());
        kubelet.insert(
            "shutdownGracePeriodCriticalPods".into(),
            CRITICAL_SHUTDOWN_PERIOD.into(),
        );
    }
}

#[cfg(test)]
mod tests {
    use khactl_model::spec::{ClusterSpec, ValidSpec};
    use proptest::prelude::*;

    use super::*;
    use crate::nodes::{causes_rollout, config};

    const MEMBER: HostFacts = HostFacts {
        memory_mib: Some(3_900),
        member: true,
        systemd: true,
    };

    fn spec(nodes: &str, kubelet: &str) -> ValidSpec {
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {nodes}}}\n  \
             addons: {{kubelet: {{config: {{{kubelet}}}}}}}\n"
        );
        ClusterSpec::parse(&text).unwrap()
    }

    fn protected(kubelet: &str, host: HostFacts) -> Value {
        let wanted = config(&spec("protectHosts: true", kubelet), "digest", "v1.34.3");
        Value::Object(apply(&wanted, host).kubelet)
    }

    #[test]
    fn a_member_also_reserves_for_the_control_plane() {
        assert_eq!(
            protected("", MEMBER),
            json!({
                "systemReserved": {"cpu": "100m", "memory": "512Mi"},
                "kubeReserved": {"cpu": "400m", "memory": "1024Mi"},
                "shutdownGracePeriod": "30s",
                "shutdownGracePeriodCriticalPods": "10s",
            })
        );
        let plain = HostFacts {
            member: false,
            systemd: false,
            ..MEMBER
        };
        assert_eq!(
            protected("", plain),
            json!({"systemReserved": {"cpu": "100m", "memory": "512Mi"}})
        );
    }

    #[test]
    fn an_existing_spec_keeps_its_nodes_configuration_and_its_level() {
        let existing = spec("", "");
        let wanted = config(&existing, "digest", "v1.34.3");
        assert_eq!(apply(&wanted, MEMBER), wanted);
        // The id is the digest of this form.
        assert!(json!(wanted).get("protect_host").is_none());

        let enabled = spec("protectHosts: true", "");
        assert!(causes_rollout(&existing, &enabled));
        assert!(!causes_rollout(&existing, &spec("protectHosts: false", "")));
    }

    #[test]
    fn the_specs_settings_take_precedence() {
        let found = protected("systemReserved: {memory: 1Gi, pid: '100'}", MEMBER);
        assert_eq!(
            found["systemReserved"],
            json!({"cpu": "100m", "memory": "1Gi", "pid": "100"})
        );
        assert_eq!(found["kubeReserved"]["memory"], "1024Mi");
    }

    #[test]
    fn nothing_is_added_that_the_kubelet_would_refuse() {
        for own in [
            "shutdownGracePeriod: 5s",
            "shutdownGracePeriodByPodPriority: [{priority: 0, shutdownGracePeriodSeconds: 5}]",
            "featureGates: {GracefulNodeShutdown: false}",
        ] {
            let found = protected(own, MEMBER);
            assert_ne!(found["shutdownGracePeriod"], "30s", "{own}");
            assert!(found["shutdownGracePeriodCriticalPods"].is_null(), "{own}");
        }
        let found = protected(
            "reservedMemory: [{numaNode: 0, limits: {memory: 100Mi}}]",
            MEMBER,
        );
        assert_eq!(found["systemReserved"], json!({"cpu": "100m"}));
        assert_eq!(found["kubeReserved"], json!({"cpu": "400m"}));
    }

    fn reserved_mib(memory_mib: Option<u64>) -> u64 {
        let found = protected(
            "",
            HostFacts {
                memory_mib,
                ..MEMBER
            },
        );
        ["systemReserved", "kubeReserved"]
            .iter()
            .filter_map(|section| found[section]["memory"].as_str())
            .map(|text| text.trim_end_matches("Mi").parse::<u64>().unwrap())
            .sum()
    }

    #[test]
    fn a_host_of_unknown_or_tiny_size_reserves_no_memory() {
        assert_eq!([None, Some(0), Some(383)].map(reserved_mib), [0; 3]);
    }

    #[test]
    fn the_smallest_host_of_each_step_has_room_for_coredns() {
        // The kubelet's default eviction threshold, and the requests of two replicas.
        const NEEDED_MIB: u64 = 100 + 2 * 70;
        for (least, ..) in MEMORY_STEPS {
            assert!(reserved_mib(Some(least)) + NEEDED_MIB <= least, "{least}");
        }
    }

    proptest! {
        #[test]
        fn a_larger_host_never_reserves_less(memory_mib in 0_u64..100_000, more in 0_u64..10_000) {
            prop_assert!(reserved_mib(Some(memory_mib)) <= reserved_mib(Some(memory_mib + more)));
        }
    }
}
