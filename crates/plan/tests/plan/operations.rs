//! What is particular to restarts, journaled rollouts and joiners that vanish.

use khactl_model::command::{Command, OperationKind, StepState};
use khactl_model::component::ComponentName::{Etcd, Khavip, KubeApiserver, KubeScheduler};
use khactl_model::etcd::NOSPACE;
use khactl_model::state::{EtcdStage, OperationState, Role};
use khactl_plan::effect::Effect;
use khactl_plan::operation::{
    RestartVerdict, VANISHED_MS, abort, begin_restart, check_restart, waiting,
};

use crate::fake::FakeCluster;
use crate::maintenance::{alarm, size};

const DAY_MS: u64 = 24 * 3_600_000;

fn finish(cluster: &mut FakeCluster) {
    cluster.run_until(|cluster| cluster.state.running_operations().next().is_none());
}

fn journal(cluster: &FakeCluster) -> Vec<(OperationKind, OperationState)> {
    cluster
        .state
        .operations
        .values()
        .map(|known| (known.kind, known.state))
        .collect()
}

fn begin_join(cluster: &mut FakeCluster, number: u8) {
    cluster.admit(number, Role::ControlPlane);
    cluster.propose(Command::StartOperation {
        kind: OperationKind::Join,
        host_name: format!("cp{number}"),
    });
}

#[test]
fn a_joiner_that_stops_reporting_has_not_fetched_its_bundle() {
    use khactl_plan::operation::BUNDLE;

    let mut cluster = FakeCluster::of(3);
    begin_join(&mut cluster, 4);
    let (operation, _) = cluster.state.running(OperationKind::Join).unwrap();
    for (step, state) in [
        ("consensus", StepState::Finished),
        (BUNDLE, StepState::Started),
    ] {
        cluster.propose(Command::RecordStep {
            operation,
            step: step.to_owned(),
            state,
            text: String::new(),
        });
    }
    cluster.silent.extend([4_u64]);
    for _ in 0..20 {
        cluster.round();
    }
    assert!(!cluster.state.operations[&operation].finished(BUNDLE));
}

#[test]
fn a_restart_that_would_lose_quorum_is_refused_and_one_without_a_second_instance_is_asked_about() {
    for (hosts, dead, component, host, expected) in [
        (3, None, Etcd, "", "safe"),
        (3, Some(3), KubeScheduler, "cp1", "safe"),
        (
            3,
            Some(3),
            Etcd,
            "cp1",
            "etcd would lose quorum: of 3 members, 1 would be running",
        ),
        (3, Some(3), Khavip, "cp1", "lease would lose quorum"),
        (3, Some(3), KubeApiserver, "", "cp3 is not reporting"),
        (2, None, Etcd, "", "etcd would lose quorum"),
        (2, None, KubeApiserver, "", "safe"),
        (1, None, Etcd, "", "asks"),
        (1, None, Khavip, "", "asks"),
        (1, None, KubeScheduler, "", "asks"),
    ] {
        let mut cluster = FakeCluster::of(hosts);
        cluster.silent.extend(dead);
        let verdict = match cluster.as_leader(|cx| check_restart(cx, component, host)) {
            RestartVerdict::Safe => "safe".to_owned(),
            RestartVerdict::Interrupts(_) => "asks".to_owned(),
            RestartVerdict::Unsafe(why) => why,
        };
        assert!(
            verdict.contains(expected),
            "{hosts} hosts, {component}: {verdict}"
        );
    }
}

#[test]
fn a_host_is_drained_before_its_api_server_restarts_and_no_other_is_touched() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(begin_restart(KubeApiserver, "cp2"));
    cluster.run_until(|cluster| cluster.state.is_restarting(2, KubeApiserver));
    for facts in cluster.facts.values() {
        assert_eq!(facts.vip.as_ref().unwrap().draining, ["cp2"]);
    }
    finish(&mut cluster);
    assert_eq!(
        Vec::from_iter(cluster.starts),
        [(("cp2".to_owned(), KubeApiserver), 1)]
    );
}

#[test]
fn an_api_server_stops_before_its_etcd_and_is_back_before_the_next_turn() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(begin_restart(Etcd, ""));
    // etcd's leader is last.
    for id in [2, 3, 1] {
        cluster.run_until(|cluster| cluster.state.is_restarting(id, Etcd));
        assert!(
            ["cp1", "cp2", "cp3"]
                .iter()
                .all(|host| cluster.runs(host, KubeApiserver))
        );
        let effects = cluster.plan(&format!("cp{id}")).effects;
        let order: Vec<_> = effects.iter().filter_map(Effect::process).collect();
        assert_eq!(order, [KubeApiserver, Etcd]);
    }
    finish(&mut cluster);
    assert_eq!(cluster.starts.into_values().collect::<Vec<_>>(), [1; 6]);
}

#[test]
fn a_restart_of_etcd_ends_at_an_api_server_that_does_not_start_again() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(begin_restart(Etcd, ""));
    cluster.run_until(|cluster| cluster.starts.len() == 2);
    cluster.exit("cp2", KubeApiserver, 3);
    finish(&mut cluster);
    assert_eq!(
        journal(&cluster),
        [(OperationKind::Restart, OperationState::Failed)]
    );
    assert!(cluster.starts.keys().all(|(host, _)| host == "cp2"));
}

#[test]
fn a_restart_of_etcd_does_not_depend_on_an_api_server_that_was_failing_before() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(begin_restart(Etcd, "cp2"));
    for _ in 0..60 {
        cluster.exit("cp2", KubeApiserver, 3);
        cluster.round();
    }
    assert_eq!(
        journal(&cluster),
        [(OperationKind::Restart, OperationState::Done)]
    );
}

#[test]
fn the_only_api_server_and_one_under_an_alarm_outlive_their_etcd() {
    for (hosts, has_alarm) in [(1, false), (3, true)] {
        let mut cluster = FakeCluster::of(hosts);
        if has_alarm {
            alarm(&mut cluster, NOSPACE, "cp1");
            size(&mut cluster, 2_048, 2_048);
        }
        cluster.propose(begin_restart(Etcd, "cp1"));
        finish(&mut cluster);
        assert_eq!(
            Vec::from_iter(cluster.starts),
            [(("cp1".to_owned(), Etcd), 1)]
        );
    }
}

#[test]
fn khavip_restarts_last_on_the_holder() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(begin_restart(Khavip, ""));
    for id in [2, 3, 1] {
        cluster.run_until(|cluster| cluster.state.is_restarting(id, Khavip));
    }
}

#[test]
fn a_restart_waits_while_a_host_is_lost_and_fails_at_a_crash_loop() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(begin_restart(Etcd, ""));
    cluster.round();
    cluster.silent.insert(3);
    for _ in 0..30 {
        cluster.round();
    }
    assert!(cluster.starts.is_empty());
    assert!(cluster.as_leader(waiting)[&1].contains("would lose quorum"));
    cluster.silent.clear();
    cluster.run_until(|cluster| !cluster.starts.is_empty());
    cluster.exit("cp2", Etcd, 2);
    finish(&mut cluster);
    assert_eq!(
        journal(&cluster),
        [(OperationKind::Restart, OperationState::Failed)]
    );
    assert!(cluster.starts.keys().all(|(host, _)| host == "cp2"));
}

#[test]
fn a_restart_and_a_rollout_never_have_two_hosts_in_turn() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(begin_restart(Etcd, ""));
    cluster.round();
    cluster.propose(cluster.change_of_arguments("v: '4'"));
    cluster.run_until(|cluster| {
        let state = &cluster.state;
        let restarting = state
            .running(OperationKind::Restart)
            .and_then(|(_, restart)| restart.cursor);
        assert!(restarting.is_none() || state.arguments.in_turn().is_none());
        state.running_operations().next().is_none()
    });
    assert_eq!(cluster.starts.values().sum::<u32>(), 9);
}

#[test]
fn an_old_api_server_is_restarted_before_its_loopback_certificate_expires() {
    let mut cluster = FakeCluster::of(3);
    cluster.pass(299 * DAY_MS);
    let codes = |cluster: &FakeCluster| -> Vec<String> {
        cluster
            .plan_cluster()
            .problems
            .into_iter()
            .map(|found| found.code)
            .collect()
    };
    assert!(codes(&cluster).is_empty());
    cluster.pass(DAY_MS);
    for _ in 0..100 {
        cluster.round();
    }
    assert_eq!(
        journal(&cluster),
        [(OperationKind::Restart, OperationState::Done); 3]
    );
    let restarted: Vec<_> = cluster
        .starts
        .into_iter()
        .map(|((_, name), starts)| (name, starts))
        .collect();
    assert_eq!(restarted, [(KubeApiserver, 1); 3]);
}

#[test]
fn a_newer_rollout_supersedes_one_even_while_it_is_paused() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(cluster.change_of_arguments("v: '4'"));
    cluster.run_until(|cluster| !cluster.starts.is_empty());
    cluster.propose(Command::PauseOperation {
        operation: 1,
        paused: true,
    });
    // What the leader had planned before it saw the pause.
    let before = cluster.state.arguments.clone();
    cluster.propose(Command::StepArguments {
        host_id: 1,
        revision: 2,
        keep: true,
    });
    assert_eq!(cluster.state.arguments, before);

    let yaml = cluster.state.specs[0].yaml.to_string();
    cluster.propose(Command::ChangeArguments {
        based_on: 2,
        yaml,
        why: String::new(),
    });
    begin_join(&mut cluster, 4);
    finish(&mut cluster);
    let (rollout, done) = (OperationKind::Rollout, OperationState::Done);
    assert_eq!(
        journal(&cluster),
        [
            (rollout, OperationState::Failed),
            (rollout, done),
            (OperationKind::Join, done)
        ]
    );
    assert!(cluster.state.arguments.hosts.is_empty());
}

#[test]
fn a_running_operation_is_evicted_only_in_a_log_of_level_0() {
    for level in [0, 1] {
        let mut cluster = FakeCluster::at_level(level, 1);
        for operation in 1..=250 {
            cluster.propose(Command::StartOperation {
                kind: OperationKind::Join,
                host_name: format!("h{operation}"),
            });
            if operation > 1 {
                let (step, text) = ("done".to_owned(), String::new());
                cluster.propose(Command::RecordStep {
                    operation,
                    step,
                    state: StepState::Done,
                    text,
                });
            }
        }
        assert_eq!(cluster.state.operations.len(), 200);
        assert_eq!(cluster.state.operations.contains_key(&1), level == 1);
    }
}

/// Three hosts, and a fourth that is an etcd learner when it falls silent.
fn with_a_vanished_joiner() -> FakeCluster {
    let mut cluster = FakeCluster::of(3);
    begin_join(&mut cluster, 4);
    cluster.run_until(|cluster| cluster.host("cp4").etcd.stage == EtcdStage::Learner);
    cluster.silent.insert(4);
    cluster
}

#[test]
fn a_joiner_that_vanished_says_why_it_stalls_and_is_backed_out_after_the_stated_time() {
    let mut cluster = with_a_vanished_joiner();
    cluster.unheard_ms.insert(4, VANISHED_MS - 1);
    for _ in 0..20 {
        cluster.round();
    }
    let why = &cluster.as_leader(waiting)[&1];
    assert!(
        why.contains("cp4 is not reporting") && why.contains("10.77.0.14:9443"),
        "{why}"
    );
    cluster.unheard_ms.insert(4, VANISHED_MS);
    finish(&mut cluster);
    assert_eq!(
        journal(&cluster),
        [
            (OperationKind::Join, OperationState::Failed),
            (OperationKind::Remove, OperationState::Done)
        ]
    );
    assert_eq!((cluster.etcd.len(), cluster.raft.voters.len()), (3, 3));
}

#[test]
fn a_joiner_that_vanished_gives_way_to_the_next_after_a_minute() {
    let mut cluster = with_a_vanished_joiner();
    cluster.unheard_ms.insert(4, 60_000);
    begin_join(&mut cluster, 5);
    finish(&mut cluster);
    assert_eq!(cluster.state.lease.members, [1, 2, 3, 5]);
}

#[test]
fn a_member_whose_join_an_older_agent_left_running_is_never_backed_out() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(Command::StartOperation {
        kind: OperationKind::Join,
        host_name: "cp3".to_owned(),
    });
    cluster.silent.insert(3);
    cluster.unheard_ms.insert(3, DAY_MS);
    for _ in 0..30 {
        cluster.round();
    }
    assert_eq!(cluster.host("cp3").removal, None);
    cluster.silent.clear();
    finish(&mut cluster);
    assert_eq!(
        journal(&cluster),
        [(OperationKind::Join, OperationState::Done)]
    );
}

#[test]
fn a_joiner_whose_removal_was_aborted_is_kept() {
    let mut cluster = with_a_vanished_joiner();
    cluster.unheard_ms.insert(4, VANISHED_MS);
    cluster.run_until(|cluster| cluster.host("cp4").removal.is_some());
    cluster.propose(abort(&cluster.state, 2, "test"));
    for _ in 0..30 {
        cluster.round();
    }
    assert_eq!(
        journal(&cluster),
        [
            (OperationKind::Join, OperationState::Running),
            (OperationKind::Remove, OperationState::Failed)
        ]
    );
}

#[test]
fn a_restart_is_refused_while_a_rollout_has_a_host_in_turn() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(cluster.change_of_arguments("v: '4'"));
    cluster.run_until(|cluster| cluster.state.host_in_turn().is_some());
    assert_eq!(
        cluster.as_leader(|cx| check_restart(cx, KubeScheduler, "cp2")),
        RestartVerdict::Unsafe("a rollout is restarting the components of cp1".to_owned())
    );
}

#[test]
fn an_old_api_server_whose_restart_is_held_up_or_aborted_is_reported() {
    let reported = |cluster: &FakeCluster| cluster.plan_cluster().problems.len();
    let mut cluster = FakeCluster::of(1);
    cluster.pass(300 * DAY_MS);
    cluster.run_until(|cluster| !journal(cluster).is_empty());
    let mut aborted = cluster.clone();
    aborted.propose(abort(&aborted.state, 1, "test"));
    assert_eq!(aborted.plan_cluster().effects, []);
    assert_eq!(reported(&aborted), 1);

    cluster.propose(Command::PauseOperation {
        operation: 1,
        paused: true,
    });
    assert_eq!(reported(&cluster), 0);
    cluster.pass(10 * DAY_MS);
    assert_eq!(reported(&cluster), 1);
}
