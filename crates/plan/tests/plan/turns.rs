//! The policies of the rolling step, and the problem of an operation that makes no progress.

use khactl_model::command::{Command, OperationKind as Kind};
use khactl_model::component::ComponentName::{Etcd, KubeApiserver};
use khactl_model::state::{DEFRAGMENT, OperationState, RESTART, Stage};

use crate::engine::begin;
use crate::fake::FakeCluster;
use crate::repair::{problem_text, rounds};

/// Stops the agent of the first host just as it is told to start. Its components keep running.
fn lose_host_in_turn(kind: Kind) -> (FakeCluster, u64) {
    let mut cluster = begin(kind);
    cluster.run_until(|cluster| {
        let step = cluster.state.running(kind).unwrap().1.steps.last();
        step.is_some_and(|step| step.name.starts_with(RESTART) || step.name == DEFRAGMENT)
    });
    let host = cluster.state.host_in_turn().unwrap();
    cluster.silent.insert(host);
    cluster.unheard_ms.insert(host, 29_000);
    rounds(&mut cluster, 3);
    assert_eq!(cluster.state.host_in_turn(), Some(host), "{kind:?}");
    cluster.unheard_ms.insert(host, 30_000);
    rounds(&mut cluster, 3);
    (cluster, host)
}

fn stalled(cluster: &FakeCluster) -> String {
    let problems = cluster.plan_cluster().problems.into_iter();
    let found = problems.filter(|found| found.code == "KHA3308");
    found.map(|found| found.text + &found.advice).collect()
}

#[test]
fn a_lost_host_fails_the_operation_or_is_reported_with_the_way_out() {
    for (kind, state, keeps_turn) in [
        (Kind::Restart, OperationState::Failed, false),
        (Kind::Defrag, OperationState::Failed, false),
        (Kind::Upgrade, OperationState::Running, false),
        (Kind::Rotate, OperationState::Running, false),
        (Kind::Rollout, OperationState::Running, true),
    ] {
        let (mut cluster, host) = lose_host_in_turn(kind);
        let found = (
            cluster.state.operations[&1].state,
            cluster.state.host_in_turn().is_some(),
        );
        assert_eq!(found, (state, keeps_turn), "{kind:?}");
        assert_eq!(stalled(&cluster), "", "{kind:?}");
        cluster.wall_s += 601;
        let text = stalled(&cluster);
        let is_reported = text.contains(&format!("cp{host} is not reporting"))
            && text.contains("`khactl remove`");
        assert_eq!(
            is_reported,
            state == OperationState::Running,
            "{kind:?}: {text}"
        );
    }
}

#[test]
fn a_host_that_missed_its_turn_gets_another() {
    for (kind, restarts) in [(Kind::Upgrade, 1), (Kind::Rotate, 2)] {
        let (mut cluster, host) = lose_host_in_turn(kind);
        cluster.silent.clear();
        cluster.run_until(|cluster| cluster.state.running(kind).is_none());
        assert_eq!(
            cluster.starts.get(&(format!("cp{host}"), Etcd)),
            Some(&restarts),
            "{kind:?}"
        );
    }
}

#[test]
fn a_forgotten_pause_and_a_rollout_without_a_record_are_reported() {
    let mut cluster = begin(Kind::Restart);
    cluster.propose(Command::PauseOperation {
        operation: 1,
        paused: true,
    });
    cluster.wall_s += 601;
    assert!(
        stalled(&cluster).contains("run `khactl operation resume 1`; `khactl operation abort 1`")
    );

    let mut cluster = begin(Kind::Rollout);
    cluster.silent.insert(3);
    cluster.wall_s += 601;
    assert!(stalled(&cluster).contains("`khactl config rollback`"));
}

#[test]
fn the_deadline_of_a_turn_begins_again_after_a_restore() {
    let skip_deadline = |cluster: &mut FakeCluster| {
        cluster.wall_s += 301;
        cluster.pass(301_000);
    };
    let goal = |cluster: &FakeCluster| cluster.state.upgrades.current.as_ref().unwrap().goal;
    let mut cluster = begin(Kind::Upgrade);
    cluster.run_until(|cluster| {
        let state = &cluster.state;
        state
            .host_in_turn()
            .is_some_and(|host| state.is_restarting(host, Etcd))
    });
    let host = format!("cp{}", cluster.state.host_in_turn().unwrap());
    cluster.restore("cp1", 9).unwrap();
    cluster.run_until(|cluster| cluster.state.operations[&2].finished("members"));
    skip_deadline(&mut cluster);
    cluster.run_until(|cluster| cluster.state.uncommitted_restore().is_none());
    for expected in [Stage::Emulated, Stage::Old] {
        for _ in 0..10 {
            cluster.hosts_act();
            let probes = &mut cluster.facts.get_mut(&host).unwrap().probes;
            probes.get_mut(&KubeApiserver).unwrap().ready = false;
            for effect in cluster.plan_cluster().effects {
                cluster.carry_out("cp1", &effect);
            }
        }
        assert_eq!(goal(&cluster), expected);
        skip_deadline(&mut cluster);
    }
}

#[test]
fn a_halted_operation_is_reported_unless_its_own_status_does_that() {
    for kind in Kind::ALL {
        let mut cluster = begin(kind);
        cluster.propose(Command::HaltOperation {
            operation: cluster.state.running(kind).unwrap().0,
            step: String::new(),
            why: "the cause".to_owned(),
        });
        let text = problem_text(&cluster, khactl_errors::codes::OPERATION_HALTED);
        let has_own_status = matches!(kind, Kind::Upgrade | Kind::Rotate);
        assert_eq!(
            text.ends_with("is paused: the cause"),
            !has_own_status,
            "{kind:?}"
        );
    }
}
