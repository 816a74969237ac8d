//! A routed VIP, and a witness in a third place.

use khactl_model::etcd::EtcdHealth;
use khactl_model::spec::{AddressPrefix, InterfaceFacts, ValidSpec};
use khactl_model::state::{Role, TurnCommand};
use khactl_plan::cluster::agreement;
use khactl_plan::effect::Effect;
use khactl_plan::failover::reachability::untested;
use khactl_plan::operation::begin_defrag;
use khactl_plan::preflight::{Level, vip, witness};
use khactl_plan::{ClusterCx, Plan, spec_changes, vip_config};

use crate::fake::{FakeCluster, healthy_etcd, member_id, parse, plan_as_new_leader};

const LAYER_2: &str = "mode: layer2, addresses: [10.77.0.100/24]";
const ROUTED: &str = "mode: routed, addresses: [10.77.0.100]";

fn spec(vip: &str, etcd: &str) -> ValidSpec {
    parse(&format!(
        "{{apiVersion: khactl.io/v1alpha1, kind: Cluster, metadata: {{name: prod}}, spec: {{vip: {{{vip}}}, \
         controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b, etcd: {{{etcd}}}}}}}}}"
    ))
}

fn led_by_witness() -> FakeCluster {
    let mut cluster = FakeCluster::of(2);
    cluster.admit(3, Role::Witness);
    cluster.settle(120, |_| 1);
    cluster.etcd_leader = 3;
    cluster
}

fn successor(plan: &Plan) -> Option<u64> {
    plan.effects.iter().find_map(|effect| match effect {
        Effect::EtcdMoveLeader { member_id, .. } => Some(*member_id),
        _ => None,
    })
}

#[test]
fn the_mode_can_change() {
    let (before, after) = (spec(LAYER_2, ""), spec(ROUTED, ""));
    let changes = spec_changes(&before, &after);
    assert!(changes.iter().all(|change| change.refusal.is_none()));
    assert_eq!(changes[1].before, "layer2");
}

#[test]
fn a_witness_gets_no_vip() {
    let (cluster, routed) = (led_by_witness(), spec(ROUTED, ""));
    for (host, expected) in [("cp1", (true, 1)), ("cp3", (false, 0))] {
        let mut cx = cluster.cx(host);
        cx.spec = &routed;
        let config = vip_config(&cx);
        assert_eq!((config.routed, config.vips.len()), expected);
    }
}

#[test]
fn a_routed_vip_needs_a_bgp_session_or_a_command() {
    let warns = |fields: &str, session| vip::announcement(&spec(fields, "").vip, session).is_some();
    assert!(warns(ROUTED, false));
    assert!(!warns(ROUTED, true));
    assert!(!warns(LAYER_2, false));
    assert!(!warns(
        &format!("{ROUTED}, onAcquire: {{command: [/bin/true]}}"),
        false
    ));
}

#[test]
fn a_routed_vip_in_a_subnet_of_the_host_needs_a_command() {
    let command = format!("{ROUTED}, onAcquire: {{command: [/bin/true]}}");
    for (fields, own, prefix, warnings) in [
        (ROUTED, "10.77.0.11", 24, 1),
        (ROUTED, "10.77.11.11", 24, 0),
        (ROUTED, "10.77.0.100", 32, 0),
        (LAYER_2, "10.77.0.11", 24, 0),
        (command.as_str(), "10.77.0.11", 24, 0),
    ] {
        let interface = InterfaceFacts {
            name: "eth0".to_owned(),
            addresses: vec![AddressPrefix::new(own.parse().unwrap(), prefix).unwrap()],
            up: true,
        };
        let found = vip::inside_subnet(&spec(fields, "").vip, &[interface]);
        assert_eq!(found.len(), warnings, "{fields} {own}");
    }
}

#[test]
fn the_first_host_names_what_must_deliver_a_routed_vip() {
    let note = |fields: &str| untested(&spec(fields, "").vip, "cp1");
    let command = format!("{ROUTED}, onAcquire: {{command: [/bin/true]}}");
    assert!(note(ROUTED).unwrap().contains("routing daemon on cp1"));
    assert!(note(&command).unwrap().contains("vip.onAcquire"));
    assert_eq!(note(LAYER_2), None);
}

#[test]
fn the_distance_of_a_witness_must_suit_both_profiles() {
    let slow = "extraArgs: {heartbeat-interval: '200', election-timeout: '2000'}";
    for (lease, etcd, us, level, advice) in [
        ("lan", "", Some(30_000), Level::Fine, ""),
        (
            "fast",
            "",
            Some(30_000),
            Level::Warning,
            "vip.profile to lan",
        ),
        (
            "lan",
            "profile: fast",
            Some(30_000),
            Level::Warning,
            "standard",
        ),
        ("wan", "", Some(150_000), Level::Warning, "at least 150"),
        ("wan", slow, Some(150_000), Level::Fine, ""),
        ("lan", "", None, Level::Info, "--peer"),
    ] {
        let found = witness::check(
            &spec(&format!("{LAYER_2}, profile: {lease}"), etcd),
            "cp3",
            us,
        );
        assert_eq!(found.level, level, "{found:?}");
        assert!(found.cure.contains(advice), "{found:?}");
    }
}

#[test]
fn leadership_leaves_a_witness_only_after_a_recent_comparison() {
    let mut cluster = led_by_witness();
    assert!(agreement::is_needed(
        &cluster.state,
        &cluster.reports(),
        khactl_plan::health::Health::none()
    ));
    let old = cluster.comparison();
    cluster.pass(3_000);
    for etcd_hashes in [None, Some(&old)] {
        let plan = cluster.as_leader(|cx| plan_as_new_leader(&ClusterCx { etcd_hashes, ..*cx }));
        assert_eq!(successor(&plan), None);
    }
    cluster.run_until(|cluster| cluster.etcd_leader == 1);
    assert!(!agreement::is_needed(
        &cluster.state,
        &cluster.reports(),
        khactl_plan::health::Health::none()
    ));
}

#[test]
fn the_surviving_host_leads_only_with_current_and_equal_data() {
    for (term, index, hash, moves) in [
        (5, 8_900, 0, true),
        (5, 100, 0, false),
        (4, 9_000, 0, false),
        (5, 9_000, 7, false),
    ] {
        let mut cluster = led_by_witness();
        cluster.silent.insert(2);
        let health = |term, index| EtcdHealth {
            term,
            index,
            ..healthy_etcd()
        };
        cluster.etcd_health = [(1, health(term, index)), (3, health(5, 9_000))].into();
        cluster.etcd_hashes.insert(1, hash);
        assert_eq!(
            successor(&cluster.plan_cluster()),
            moves.then_some(member_id(1)),
            "{term} {index} {hash}"
        );
    }
}

#[test]
fn leadership_avoids_a_host_in_maintenance_and_waits_for_a_defragmentation() {
    let mut cluster = led_by_witness();
    let name = "cp1".to_owned();
    cluster.propose(TurnCommand::SetMaintenance { name, active: true }.into());
    cluster.elect(2);
    assert_eq!(successor(&cluster.plan_cluster()), Some(member_id(2)));

    let mut cluster = led_by_witness();
    let begin = cluster.as_leader(|cx| begin_defrag(cx, "cp1", None));
    cluster.propose(begin);
    cluster.run_until(|cluster| cluster.etcd_leader != 3);
    assert_eq!(cluster.defragmented, ["cp1"]);
    assert_eq!(cluster.state.host_in_turn(), None);
}
