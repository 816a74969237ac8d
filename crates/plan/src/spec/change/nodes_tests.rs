//! Changes of `spec.nodes`.

use std::collections::BTreeSet;

use khactl_model::component::ComponentName;
use khactl_model::spec::ClusterSpec;

use super::*;

const TAINTED: &str = "nodes: {bundle: /n}";
const NO_KUBELET: &str = "nodes: {bundle: /n, controlPlane: none}";

fn text(arguments: &str, rest: &str) -> String {
    format!(
        "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
         controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b, apiServer: {{extraArgs: {{v: '2'{arguments}}}}}}}\n  {rest}\n"
    )
}

fn spec(rest: &str) -> ValidSpec {
    ClusterSpec::parse(&text("", rest)).unwrap()
}

fn refused(changes: &[SpecChange]) -> Vec<&str> {
    changes
        .iter()
        .filter(|change| change.refusal.is_some())
        .map(|change| change.path.as_str())
        .collect()
}

#[test]
fn nodes_are_added_and_changed_without_restarting_the_control_plane() {
    for (before, after) in [
        ("", TAINTED),
        ("", "nodes: {bundle: /n, controlPlane: none, network: none}"),
        (
            TAINTED,
            "nodes: {bundle: /m, controlPlane: schedulable, maxUnavailable: 3}",
        ),
        (
            TAINTED,
            "nodes: {bundle: /n, labels: {a: b}, taints: ['a:NoSchedule'], registryMirrors: {docker.io: 'http://m.test'}}",
        ),
    ] {
        let changes = spec_changes(&spec(before), &spec(after));
        assert!(
            !changes.is_empty() && refused(&changes).is_empty() && !changes_arguments(&changes),
            "{changes:?}"
        );
    }
}

#[test]
fn running_pods_keep_their_kubelet_and_their_network() {
    for (after, path) in [
        ("", "spec.nodes.bundle"),
        ("nodes: {bundle: /n, network: none}", "spec.nodes.network"),
        (NO_KUBELET, "spec.nodes.controlPlane"),
    ] {
        let mut changes = spec_changes(&spec(TAINTED), &spec(after));
        assert_eq!(refused(&changes), [path]);
        allow_node_changes(&mut changes);
        assert_eq!(refused(&changes), [""; 0]);
    }
}

#[test]
fn aggregator_routing_reaches_a_host_only_in_its_turn() {
    assert_eq!(
        spec(NO_KUBELET).api_server_args()[ClusterSpec::AGGREGATOR_ROUTING],
        "true"
    );
    for (before, after) in [("", NO_KUBELET), (NO_KUBELET, TAINTED)] {
        let (before, after) = (spec(before), spec(after));
        let changes = spec_changes(&before, &after);
        assert!(
            refused(&changes).is_empty() && changes_arguments(&changes),
            "{changes:?}"
        );

        let waiting = with_arguments_of(&after, &before).unwrap();
        assert_eq!(waiting.nodes, after.nodes);
        assert_eq!(waiting.api_server_args(), before.api_server_args());
        assert_eq!(restarted_components(&waiting, &before), BTreeSet::new());
        assert_eq!(
            restarted_components(&waiting, &after),
            BTreeSet::from([ComponentName::KubeApiserver])
        );
        // A rollback stores `waiting`, and an updated host then waits for its turn again.
        assert_eq!(with_arguments_of(&waiting, &after), Some(after));
    }
}

#[test]
fn the_operators_aggregator_routing_never_changes_outside_a_rollout() {
    let with = |value: &str, rest: &str| {
        ClusterSpec::parse(&text(
            &format!(", enable-aggregator-routing: '{value}'"),
            rest,
        ))
        .unwrap()
    };
    assert!(!changes_arguments(&spec_changes(
        &with("true", ""),
        &spec(NO_KUBELET)
    )));
    let (before, after) = (with("false", ""), with("false", NO_KUBELET));
    assert!(changes_arguments(&spec_changes(&before, &after)));
    assert_eq!(with_arguments_of(&after, &before), None);
}

#[test]
fn the_builtin_network_refuses_ranges_with_overlay_addresses() {
    for range in [
        "podCidr: 198.18.0.0/15",
        "serviceCidr: 198.19.250.0/24",
        "podCidr: '10.244.0.0/16,fd6b:6861::/56'",
    ] {
        let parse = |nodes: &str| {
            ClusterSpec::parse(&text("", &format!("network: {{{range}}}\n  {nodes}")))
        };
        assert!(
            parse(TAINTED).unwrap_err().to_string().contains("reserves"),
            "{range}"
        );
        assert!(
            parse("nodes: {bundle: /n, network: none}").is_ok(),
            "{range}"
        );
    }
}
