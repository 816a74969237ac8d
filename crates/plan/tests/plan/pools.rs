//! Node pools: who is drained for a change or a move, how many at a time, and what each node is told.

use std::collections::BTreeSet;

use khactl_errors::codes;
use khactl_model::command::OperationKind::NodeRollout;
use khactl_model::nodes::{Desired, NodeConfig};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{Placement, PoolCommand};
use khactl_plan::nodes::pools::{configs, drain_note, undefined, users};
use khactl_plan::nodes::{Assignment, Common, config};
use khactl_plan::operation::abort;
use khactl_plan::spec::features::requirement;
use khactl_plan::spec_changes;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::fake::{FakeCluster, parse};
use crate::fake_nodes::{BROKEN, REJECTED};
use crate::repair::{problem_text, rounds};

const NODES: [&str; 5] = ["a1", "a2", "b1", "b2", "n1"];

fn with_field(spec: &ValidSpec, pointer: &[&str], value: Value) -> ValidSpec {
    let mut tree = serde_json::to_value(spec).unwrap();
    let nodes = &mut tree["spec"]["nodes"];
    *pointer.iter().fold(nodes, |at, key| &mut at[*key]) = value;
    parse(&tree.to_string())
}

fn move_to(name: &str, pool: Option<&str>) -> PoolCommand {
    PoolCommand::Move {
        name: name.to_owned(),
        to: pool.map(|pool| Placement {
            pool: pool.to_owned(),
            arch: "amd64".to_owned(),
        }),
    }
}

fn configure(cluster: &mut FakeCluster, pool: &str, id: &str) {
    let config = NodeConfig {
        id: id.to_owned(),
        ..NodeConfig::default()
    };
    let pools = &mut cluster.nodes.facts.configs.pools;
    pools.insert(pool.to_owned(), config);
}

/// A node's first letter is its pool, except for `n1`. All run the configuration `first`. Only `a` allows two at a time.
fn pooled() -> FakeCluster {
    let mut cluster = FakeCluster::of(3);
    cluster.add_nodes(&NODES, 1);
    let pools = json!({"a": {"maxUnavailable": 2}, "b": {}});
    cluster.spec = with_field(&cluster.spec, &["pools"], pools);
    cluster.state.specs.last_mut().unwrap().yaml = cluster.spec.to_yaml().into();
    for name in &NODES[..4] {
        let command = move_to(name, Some(&name[..1]));
        cluster.try_propose(command.into()).unwrap();
        configure(&mut cluster, &name[..1], "first");
    }
    cluster
}

/// Returns the nodes that had a turn, and the most that had one at the same time. The fake cluster checks each pool's limit.
fn observe(cluster: &mut FakeCluster) -> (String, usize) {
    let (mut drained, mut most) = (BTreeSet::new(), 0);
    for round in 0..72 {
        // Turns overlap only if a drain takes time.
        cluster.nodes.budget_blocks = round < 12;
        cluster.round();
        let mut current = NODES.to_vec();
        current.retain(|name| cluster.state.node_turn(name).is_some());
        most = most.max(current.len());
        drained.extend(current);
    }
    (drained.into_iter().collect::<Vec<_>>().join(" "), most)
}

#[test]
fn a_change_drains_only_its_pool_within_that_pools_limit() {
    let mut cluster = pooled();
    configure(&mut cluster, "a", "second");
    assert_eq!(observe(&mut cluster), ("a1 a2".to_owned(), 2));
    configure(&mut cluster, "b", "third");
    assert_eq!(observe(&mut cluster), ("b1 b2".to_owned(), 1));
    cluster.nodes.configure("fourth");
    assert_eq!(observe(&mut cluster), ("n1".to_owned(), 1));
    assert!(cluster.state.running(NodeRollout).is_none());
}

#[test]
fn a_reboot_keeps_each_pools_limit() {
    let mut cluster = pooled();
    cluster.reboot_all().unwrap();
    assert_eq!(observe(&mut cluster), (NODES.join(" "), 2));
}

#[test]
fn a_move_drains_only_if_the_configuration_differs_and_can_be_undone() {
    let mut cluster = pooled();
    configure(&mut cluster, "b", "second");
    observe(&mut cluster);
    for (pool, drained) in [
        (Some("a"), ""),
        (Some("b"), "n1"),
        (None, "n1"),
        (Some("b"), "n1"),
        (Some("b"), ""),
    ] {
        cluster.try_propose(move_to("n1", pool).into()).unwrap();
        assert_eq!(observe(&mut cluster).0, drained, "{pool:?}");
    }
}

#[test]
fn a_member_and_a_node_in_its_turn_cannot_move() {
    let mut cluster = pooled();
    configure(&mut cluster, "b", "second");
    cluster.run_until(|cluster| cluster.state.node_turn("b1").is_some());
    for (name, code) in [
        ("b1", codes::POOL_NODE_IN_TURN),
        ("cp1", codes::POOL_NOT_FOR_HOST),
        ("other", codes::HOST_NOT_FOUND),
    ] {
        let moved = cluster.try_propose(move_to(name, Some("a")).into());
        assert_eq!(moved, Err(code));
    }
}

#[test]
fn a_rejected_configuration_stops_at_the_first_node_of_its_pool() {
    let mut cluster = pooled();
    cluster.nodes.intolerant = ["b1".to_owned(), "b2".to_owned()].into();
    configure(&mut cluster, "b", REJECTED);
    assert_eq!(observe(&mut cluster).0, "b1");
    let halted = problem_text(&cluster, codes::OPERATION_HALTED);
    assert!(halted.contains("the update of b1 failed"), "{halted}");
    configure(&mut cluster, "b", "first");
    assert_eq!(observe(&mut cluster).0, "");
    assert!(cluster.state.running(NodeRollout).is_none());
}

#[test]
fn an_unhealthy_node_of_another_pool_holds_up_no_rollout() {
    let mut cluster = pooled();
    configure(&mut cluster, "a", BROKEN);
    for name in ["a1", "a2"] {
        let running = &mut cluster.nodes.configs;
        running.insert(name.to_owned(), BROKEN.to_owned());
    }
    cluster.nodes_act();
    configure(&mut cluster, "b", "second");
    assert_eq!(observe(&mut cluster).0, "b1 b2");
}

#[test]
fn a_pool_whose_bundle_the_leader_lacks_is_left_alone() {
    let mut cluster = pooled();
    cluster.nodes.facts.configs.pools.remove("a");
    cluster.nodes.configure("second");
    assert_eq!(observe(&mut cluster).0, "n1");
    assert!(cluster.state.running(NodeRollout).is_none());
}

#[test]
fn an_aborted_rollout_stays_aborted_when_a_pool_without_nodes_changes() {
    let mut cluster = pooled();
    configure(&mut cluster, "b", "second");
    cluster.run_until(|cluster| cluster.state.running(NodeRollout).is_some());
    let (id, _) = cluster.state.running(NodeRollout).unwrap();
    cluster.propose(abort(&cluster.state, id, "test"));
    rounds(&mut cluster, 3);
    configure(&mut cluster, "empty", "third");
    assert_eq!(observe(&mut cluster).0, "");
    assert_ne!(problem_text(&cluster, codes::NODE_ROLLOUT_ABORTED), "");
}

#[test]
fn each_node_is_told_the_settings_of_its_pool() {
    let cluster = pooled();
    let shared = with_field(&cluster.spec, &["taints"], json!(["use=any:NoSchedule"]));
    let own = json!({"bundle": "/arm", "taints": ["use=a:NoSchedule"], "kubelet": {"extraArgs": {"v": "4"}}});
    let spec = with_field(&shared, &["pools", "a"], own);
    let told = |spec: &ValidSpec, name: &str| -> Desired {
        let found = configs(spec, |directory| {
            Some((if directory == "/arm" { "arm" } else { "own" }, "v1.34.3"))
        });
        let own = Assignment::new(spec, &cluster.state, name, [10, 77, 1, 1].into());
        Common::new(spec, &cluster.state, found).desired(&own)
    };
    let first = told(&spec, "a1");
    assert_eq!(first.taints, ["use=a:NoSchedule"]);
    let settings = first.config.unwrap();
    assert_eq!(settings.bundle_digest, "arm");
    assert_eq!(settings.kubelet_args, ["--v=4"]);

    let without = with_field(&shared, &["pools"], Value::Null);
    let plain = Some(config(&without, "own", "v1.34.3"));
    assert!(json!(plain).get("kubelet_args").is_none());
    for name in ["b1", "n1"] {
        assert_eq!(told(&spec, name).config, plain);
        assert_eq!(told(&spec, name).taints, ["use=any:NoSchedule"]);
    }
    assert_eq!(told(&without, "a1").config, None);
    assert_eq!(undefined(&without, &cluster.state).len(), 2);
    assert_eq!(undefined(&spec, &cluster.state), []);
}

#[test]
fn the_preview_names_the_nodes_that_a_change_drains() {
    let cluster = pooled();
    let verbose = json!({"extraArgs": {"v": "4"}});
    let present = with_field(&cluster.spec, &["pools", "a", "kubelet"], verbose.clone());
    for (pointer, value, expected) in [
        (
            &["pools", "b", "bundle"][..],
            json!("/b2"),
            "2 of 5 nodes in turn (b1, b2)",
        ),
        (&["kubelet"], verbose, "3 of 5 nodes in turn (b1, b2, n1)"),
        (&["pools", "b", "labels"], json!({"x": "y"}), "no node"),
        (&["pools", "new"], json!({}), "no node"),
    ] {
        let next = with_field(&present, pointer, value);
        let note = drain_note(&cluster.state, &present, &next).unwrap();
        assert!(note.contains(expected), "{note}");
        let changes = spec_changes(&present, &next);
        assert!(!changes.is_empty() && changes.iter().all(|change| change.refusal.is_none()));
    }
    assert_eq!(drain_note(&cluster.state, &present, &present), None);
}

#[test]
fn a_pool_is_in_use_while_it_has_nodes_or_usable_tokens() {
    let mut cluster = pooled();
    let now_ms = cluster.wall_ms();
    let token = PoolCommand::AddToken {
        id: "abcdef".to_owned(),
        secret_hash: vec![1],
        host_name: None,
        expires_at_ms: now_ms + 1_000,
        uses: 1,
        pool: "c".to_owned(),
    };
    cluster.try_propose(token.into()).unwrap();
    let state = &cluster.state;
    assert_eq!(users(state, "a", now_ms).unwrap(), "2 nodes (a1, a2)");
    assert_eq!(
        users(state, "c", now_ms).unwrap(),
        "1 usable token (abcdef)"
    );
    assert_eq!(users(state, "c", now_ms + 1_000), None);
}

#[test]
fn pools_require_level_3() {
    assert_eq!(requirement(&move_to("n1", None).into()).unwrap().level, 3);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        rng_seed: proptest::test_runner::RngSeed::Fixed(73),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_node_reaches_its_configuration_after_moves_and_changes(
        events in prop::collection::vec((any::<bool>(), 0_usize..5, 0_usize..3, 0_usize..8), 1..8),
    ) {
        let mut cluster = pooled();
        for (number, (moves, node, group, pause)) in events.into_iter().enumerate() {
            let (pool, id) = ([Some("a"), Some("b"), None][group], format!("config-{number}"));
            match pool {
                _ if moves => cluster.propose(move_to(NODES[node], pool).into()),
                Some(pool) => configure(&mut cluster, pool, &id),
                None => cluster.nodes.configure(&id),
            }
            rounds(&mut cluster, pause);
        }
        observe(&mut cluster);
        for name in NODES {
            prop_assert_eq!(Some(cluster.nodes.configs[name].clone()), cluster.wanted_id(name));
        }
        prop_assert!(cluster.state.running(NodeRollout).is_none());
    }
}

#[test]
fn a_percentage_refers_to_the_workers_of_a_pool_or_of_the_cluster() {
    let cluster = pooled();
    let in_pool = NODES.iter().filter(|name| name.starts_with('a')).count();
    assert_eq!(cluster.state.worker_count(Some("a")), in_pool);
    assert_eq!(cluster.state.worker_count(None), NODES.len());
}
