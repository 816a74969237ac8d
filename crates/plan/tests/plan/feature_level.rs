//! The leader raises a cluster of an old release to the base level, and no further.

use khactl_model::automation::{Action, Policy, Refusal};
use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName::{self, Etcd, KubeApiserver};
use khactl_model::state::{BASE_LEVEL, OperationState, Role, SUPPORTED_LEVEL};

use crate::engine::{assert_healthy, begin, unready_hosts};
use crate::fake::FakeCluster;
use crate::repair::rounds;

const HOSTS: [&str; 3] = ["cp1", "cp2", "cp3"];

/// A cluster whose etcd members and API servers still have the arguments of khactl 0.1.0.
fn of_the_first_release() -> FakeCluster {
    let mut cluster = FakeCluster::at_level(0, 3);
    for facts in cluster.facts.values_mut() {
        for name in [Etcd, KubeApiserver] {
            let process = facts.processes.get_mut(&name).unwrap();
            "of 0.1.0".clone_into(&mut process.digest);
        }
    }
    cluster
}

/// Runs until nothing is left to do, with at most one host restarting at a time.
fn restart_in_turn(cluster: &mut FakeCluster) {
    for _ in 0..200 {
        cluster.hosts_act();
        assert!(unready_hosts(cluster) <= 1, "two hosts restart at once");
        for effect in cluster.plan_cluster().effects {
            cluster.carry_out("cp1", &effect);
        }
    }
    assert_healthy(cluster, "after the raise");
    assert_eq!(cluster.state.feature_level, BASE_LEVEL);
}

fn starts(cluster: &FakeCluster, name: ComponentName) -> [Option<u32>; 3] {
    HOSTS.map(|host| cluster.starts.get(&(host.to_owned(), name)).copied())
}

#[test]
fn every_older_level_is_raised_to_the_base_level_and_no_further() {
    for level in 0..=SUPPORTED_LEVEL {
        let mut cluster = FakeCluster::at_level(level, 3);
        cluster.reported_levels = [(3, BASE_LEVEL)].into();
        rounds(&mut cluster, 5);
        assert_eq!(cluster.state.feature_level, level.max(BASE_LEVEL));
        assert!(cluster.starts.is_empty(), "level {level}");
    }
}

#[test]
fn raising_the_base_level_to_the_highest_restarts_nothing() {
    let mut cluster = FakeCluster::at_level(BASE_LEVEL, 3);
    cluster.settle(20, |_| 1);
    cluster.raise_level(SUPPORTED_LEVEL);
    cluster.settle(20, |_| 1);
    assert!(cluster.starts.is_empty());
}

#[test]
fn a_member_whose_level_is_too_low_or_unknown_holds_back_the_raise_and_the_restarts() {
    let faults: [fn(&mut FakeCluster); 4] = [
        |cluster| cluster.reported_levels = [(3, BASE_LEVEL - 1)].into(),
        // A report without the field.
        |cluster| cluster.reported_levels = [(3, 0)].into(),
        |cluster| cluster.silent = [3].into(),
        // Another member's exaggeration makes up for nothing.
        |cluster| cluster.reported_levels = [(2, u32::MAX), (3, 0)].into(),
    ];
    for fault in faults {
        let mut cluster = of_the_first_release();
        fault(&mut cluster);
        let before = cluster.state.clone();
        rounds(&mut cluster, 20);
        assert_eq!(cluster.state, before);
        assert!(cluster.starts.is_empty());

        cluster.silent.clear();
        cluster.reported_levels = [(2, u32::MAX)].into();
        restart_in_turn(&mut cluster);
        assert_eq!(cluster.starts.len(), 6, "{:?}", cluster.starts);
        for name in [Etcd, KubeApiserver] {
            assert_eq!(starts(&cluster, name), [Some(1); 3]);
        }
    }
}

#[test]
fn a_stale_report_does_not_count() {
    let cluster = FakeCluster::at_level(3, 3);
    let mut reports = cluster.reports();
    reports.get_mut(&3).unwrap().1 = khactl_plan::REPORT_FRESH_MS + 1;
    let plan = cluster.with_reports(&reports, |cx| cluster.plan_for(cx));
    assert_eq!(plan.effects, []);
}

#[test]
fn a_raise_that_was_planned_before_a_host_was_admitted_is_refused() {
    let mut cluster = FakeCluster::at_level(3, 3);
    let raise = cluster.plan_cluster().effects.remove(0);
    cluster.admit(4, Role::ControlPlane);
    cluster.carry_out("cp1", &raise);
    assert_eq!(cluster.state.feature_level, 3);
}

#[test]
fn a_rollout_that_the_first_release_began_continues_in_turn() {
    let mut cluster = of_the_first_release();
    cluster.reported_levels = [(3, 0)].into();
    cluster.propose(cluster.change_of_arguments("v: '4'"));
    cluster.run_until(|cluster| !cluster.starts.is_empty());
    assert!(cluster.state.operations.is_empty());
    cluster.reported_levels.clear();
    restart_in_turn(&mut cluster);
    assert_eq!(cluster.state.operations[&1].state, OperationState::Done);
    for name in [Etcd, KubeApiserver] {
        assert_eq!(starts(&cluster, name), [Some(1); 3]);
    }
}

#[test]
fn a_restore_keeps_the_level_that_it_began_at_until_it_has_committed() {
    let mut cluster = begin(OperationKind::Restore);
    cluster.state.feature_level = 2;
    cluster.run_until(|cluster| cluster.state.feature_level == BASE_LEVEL);
    assert!(cluster.state.uncommitted_restore().is_none());
}

#[test]
fn the_automation_is_paused_until_the_raise_and_no_action_on_lost_nodes_begins_early() {
    let spec = crate::fake::spec("v1.34.3");
    for level in 0..=SUPPORTED_LEVEL {
        let policy = Policy::new(&spec, level, false);
        let paused = (level < BASE_LEVEL).then_some(Refusal::Paused);
        for action in [Action::RepairMember, Action::MoveAgentsLeader] {
            assert_eq!(policy.refusal(action), paused);
        }
        for action in [Action::TaintNode, Action::WithdrawPods] {
            assert_eq!(policy.refusal(action), (level < 3).then_some(Refusal::Off));
        }
        assert_eq!(policy.refusal(Action::RaiseFeatureLevel), None);
    }
}
