//! Changes of the kubelets' configuration that a kubelet does not survive by itself.

use khactl_tests::{Cluster, SOON, until};

use super::{NODES, ROLLING, await_no_operation, kubectl};

const STATIC_POLICY: &str = "cpuManagerPolicy: static, systemReserved: {cpu: 500m}";

/// `sections` are those of the active spec, and end with `addons`.
fn apply(cluster: &Cluster, sections: &str, fields: &str) {
    cluster.apply_with(&format!(
        "{sections}    kubelet: {{config: {{{fields}}}}}\n"
    ));
}

fn await_policy(cluster: &Cluster, policy: &str) {
    let wanted = format!(r#""policyName":"{policy}""#);
    for node in NODES {
        let checkpoint = cluster.node_disk(node).join("kubelet/cpu_manager_state");
        until(
            &format!("{node} has the CPU policy {policy}"),
            ROLLING,
            || std::fs::read_to_string(&checkpoint).ok()?.find(&wanted),
        );
    }
    await_no_operation(cluster);
    cluster.await_nodes(&NODES);
}

pub(super) fn the_cpu_policy_changes(cluster: &Cluster, sections: &str) {
    apply(cluster, sections, STATIC_POLICY);
    await_policy(cluster, "static");
    cluster.step("both kubelets have the static CPU policy");
}

/// The corrected spec also returns to the default CPU policy.
pub(super) fn a_failing_kubelet_returns_to_the_old_one(cluster: &Cluster, sections: &str) {
    let kubelet = |node: &str| {
        cluster
            .host(node)
            .processes_named("kubelet")
            .first()
            .map(|found| found.pid)
    };
    let capacities = || kubectl(cluster, "get nodes -o=jsonpath={..capacity.pods}");
    let before = NODES.map(kubelet);
    apply(
        cluster,
        sections,
        &format!("{STATIC_POLICY}, maxPods: 77, featureGates: {{NoSuchGate: true}}"),
    );
    let failed = until(
        "the rollout pauses, and status names the node",
        ROLLING,
        || {
            let status = cluster.leaders_status()?;
            status
                .operations
                .iter()
                .find(|found| found.kind == "node-rollout" && found.paused)?;
            NODES.into_iter().find(|node| {
                let note = format!("the update of {node} failed");
                status
                    .problems
                    .iter()
                    .any(|found| found.text.contains(&note))
            })
        },
    );
    cluster.await_node(failed, "serves with the old configuration", |node| {
        node.ready && !node.up_to_date && !node.unschedulable
    });
    cluster.runs_new_pod(failed).unwrap();
    assert_eq!(capacities(), "110 110");
    for (node, old) in NODES.into_iter().zip(before) {
        assert_eq!(
            kubelet(node) != old,
            node == failed,
            "the kubelet of {node}"
        );
    }
    cluster.step(&format!(
        "{failed} has returned to the old configuration, and the rollout is paused"
    ));

    apply(cluster, sections, "maxPods: 77");
    await_policy(cluster, "none");
    until("both kubelets have the new limit", SOON, || {
        (capacities() == "77 77").then_some(())
    });
    cluster.step("the corrected configuration is rolled out");
}
