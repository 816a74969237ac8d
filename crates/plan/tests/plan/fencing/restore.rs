//! Which stateful Pods a restore keeps, and when their controller runs again.

use std::collections::BTreeSet;

use khactl_model::command::{Command, OperationKind};
use khactl_model::component::ComponentName::{KubeApiserver, KubeControllerManager};
use khactl_model::facts::VipPeerFact;
use khactl_model::nodes::{KEY_MARK, NodeObject, StatefulPods};
use khactl_model::state::{FenceCommand, GENERATION, Held};
use khactl_plan::effect::Effect;
use khactl_plan::nodes::fencing::restore::forecast::{self, Prospect};
use khactl_plan::nodes::fencing::restore::{
    CatchUp, REPORT_WAIT_MS, Restored, RestoredPod, StoredPods, holds_kubelet,
};

use super::{Leader, NAMES};
use crate::fake::FakeCluster;

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn pod(uid: &str, node: &str) -> RestoredPod {
    let (uid, node) = (uid.to_owned(), node.to_owned());
    RestoredPod::Readable { uid, node }
}

fn report(leader: &mut Leader, name: &str, uids: &[&str], complete: bool) {
    let pods = StatefulPods {
        restore: leader.state.unsettled_restore_name().unwrap(),
        uids: set(uids),
        on_disk: set(&[&format!("on-{name}")]),
        complete,
    };
    leader.hear(name, "first", |report| report.stateful_pods = Some(pods));
}

#[test]
fn a_pod_stays_if_its_node_has_run_it_since_the_restore() {
    let mut leader = Leader::new(false);
    leader.restore();
    report(&mut leader, "n2", &["b"], true);
    leader.restore();
    report(&mut leader, "n1", &["a"], false);
    leader.hear("n3", "first", |_| {});
    let view = leader.view();
    for (pod, stays, waits) in [
        (pod("a", "n1"), true, false),
        // Its kubelet has yet to stop, and then the node reports its disk.
        (pod("b", "n1"), false, true),
        (pod("b", "n2"), false, true),
        (pod("c", "n3"), false, true),
        (pod("a", ""), false, false),
        (pod("a", "cp1"), false, false),
        (pod("a", "worker"), true, false),
        (RestoredPod::Encrypted, true, false),
    ] {
        let found = (
            view.keeps(&pod, &set(&["n2", "worker"])),
            view.expects_report(&pod),
        );
        assert_eq!(found, (stays, waits), "{pod:?}");
    }
    assert!(!view.keeps(&RestoredPod::Encrypted, &set(&["n1", "cp1"])));

    leader.lose("n2", 0, false);
    leader.now_ms = 5_000;
    assert!(!leader.view().expects_report(&pod("b", "n2")));
}

/// Each Pod is named after its UID.
fn stored(pods: &[(&str, &str)]) -> StoredPods {
    StoredPods {
        pods: pods
            .iter()
            .map(|(uid, node)| ((*uid).to_owned(), pod(uid, node)))
            .collect(),
        uids: pods.iter().map(|(uid, _)| (*uid).to_owned()).collect(),
        unmarked: set(&["worker"]),
        movable: set(&[]),
    }
}

#[test]
fn a_pod_on_the_disk_holds_its_kubelet_unless_that_has_a_successor_to_stop() {
    let mut leader = Leader::new(false);
    let id = leader.restore().id;
    let holds = |leader: &Leader| NAMES.map(|name| holds_kubelet(&leader.state, name));
    assert_eq!(holds(&leader), [Some(true); 3]);
    report(&mut leader, "n1", &["runs"], true);
    report(&mut leader, "n2", &["successor"], true);
    report(&mut leader, "n3", &[], true);
    let pods = stored(&[
        ("runs", "n1"),
        ("on-n1", "n1"),
        ("on-n2", "n2"),
        ("moved", "n3"),
    ]);
    assert!(!leader.view().expects_report(&pods.pods["moved"]));
    let (deleted, held) = leader.view().prune(&pods);
    assert_eq!(deleted, ["moved", "on-n2"]);
    leader.apply(super::note(&held));
    leader.apply(FenceCommand::Pruned { id });
    assert_eq!(holds(&leader), [true, false, false].map(Some));
    leader.apply(FenceCommand::Settle { id });
    assert_eq!(holds(&leader), [None; 3]);

    let id = leader.restore().id;
    leader.apply(FenceCommand::Pruned { id });
    assert_eq!(
        holds(&leader),
        [Some(false); 3],
        "the note is of another restore"
    );
}

#[test]
fn the_forecast_names_each_pod_that_may_be_deleted() {
    let pods = stored(&[
        ("a", "n1"),
        ("b", "n2"),
        ("c", "cp2"),
        ("d", "worker"),
        ("e", ""),
    ]);
    let nodes = [("n1", Prospect::Answers), ("n2", Prospect::Silent)];
    let lines = forecast::warnings(
        &pods,
        &nodes.map(|(name, one)| (name.to_owned(), one)).into(),
    );
    let expected = [
        ("cp2 will not", "anew: c"),
        ("n2 does not", "anew: b"),
        ("these", "): a"),
    ];
    assert_eq!(lines.len(), expected.len(), "{lines:?}");
    for (line, (start, end)) in lines.iter().zip(expected) {
        assert!(line.starts_with(start) && line.ends_with(end), "{line}");
    }
}

#[test]
fn the_forecast_names_each_movable_pod_that_it_cannot_protect() {
    let mut pods = stored(&[("a", "n1"), ("b", "worker"), ("local", "worker")]);
    pods.movable = set(&["a", "b", "of-a-deployment"]);
    let lines = forecast::warnings(&pods, &[("n1".to_owned(), Prospect::Answers)].into());
    assert!(lines[1].ends_with(": b, of-a-deployment"), "{lines:?}");
}

#[test]
fn a_node_has_caught_up_once_it_can_run_only_restored_pods() {
    for (uids, complete, caught_up) in [
        (&["a"][..], true, true),
        (&["a"], false, false),
        (&["a", "b"], true, false),
    ] {
        let mut leader = Leader::new(false);
        let mut progress = CatchUp::new(leader.restore(), &leader.view());
        report(&mut leader, "n1", uids, complete);
        // A restored taint says nothing about the present.
        let found = Restored {
            pod_uids: set(&["a"]),
            tainted: true,
        };
        progress.observe(&leader.view(), "n1", &found);
        assert_eq!(
            progress.behind(&leader.view()),
            NAMES[usize::from(caught_up)..]
        );
    }
}

#[test]
fn nodes_that_are_newer_than_the_backup_are_awaited() {
    let mut leader = Leader::new(false);
    leader.state.nodes.records.clear();
    let progress = CatchUp::new(leader.restore(), &leader.view());
    assert!(!progress.is_complete(&leader.view()));
    leader.now_ms = REPORT_WAIT_MS;
    assert!(progress.is_complete(&leader.view()));

    let marked = NodeObject {
        annotations: [(KEY_MARK.to_owned(), String::new())].into(),
        ..NodeObject::default()
    };
    let objects = [
        ("cp1", marked.clone()),
        ("n8", marked),
        ("worker", NodeObject::default()),
    ];
    leader.facts.objects = Some(
        objects
            .map(|(name, object)| (name.to_owned(), object))
            .into(),
    );
    leader
        .facts
        .unrecorded
        .insert("n9".to_owned(), leader.now_ms);
    assert_eq!(progress.unrecorded(&leader.view()), ["n8", "n9"]);
    assert!(!progress.is_complete(&leader.view()));
}

fn with_nodes() -> FakeCluster {
    let mut cluster = FakeCluster::of(3);
    cluster.add_nodes(&["n1", "n2"], 1);
    cluster.nodes.stay_unsettled = true;
    cluster
}

fn begin_restore(cluster: &mut FakeCluster) {
    cluster.propose(Command::BeginOperation {
        kind: OperationKind::Restore,
        host_name: "cp2".to_owned(),
        params: [(GENERATION.to_owned(), "7".to_owned())].into(),
    });
}

/// Whether the controller manager that cp1 is about to start has the StatefulSet controller.
fn starts_controller(cluster: &FakeCluster) -> Option<bool> {
    cluster
        .plan("cp1")
        .effects
        .iter()
        .find_map(|effect| match effect {
            Effect::EnsureProcess(spec) if spec.name == KubeControllerManager => {
                Some(spec.args[0] != "--controllers=-statefulset")
            }
            _ => None,
        })
}

#[test]
fn after_a_restore_or_a_recovery_the_api_waits_and_then_the_controller() {
    for recovers in [false, true] {
        let mut cluster = with_nodes();
        if recovers {
            let command = crate::engine::recover(&mut cluster);
            cluster.propose(command);
        } else {
            begin_restore(&mut cluster);
        }
        cluster.run_until(|cluster| cluster.state.nodes.fencing.restore.is_some());
        assert!(cluster.state.nodes.last_restore.is_some());
        let id = cluster.state.nodes.fencing.restore.unwrap().id;
        cluster.propose(FenceCommand::Pruned { id: id - 1 }.into());
        for _ in 0..30 {
            cluster.round();
        }
        assert!(!cluster.runs("cp1", KubeApiserver));

        cluster.propose(FenceCommand::Pruned { id }.into());
        cluster.run_until(|cluster| cluster.runs("cp1", KubeControllerManager));
        assert_eq!(starts_controller(&cluster), None);
        let mut crashed = cluster.clone();
        crashed.exit("cp1", KubeControllerManager, 0);
        assert_eq!(starts_controller(&crashed), Some(false));

        let evicts = |cluster: &FakeCluster| {
            !format!("{:?}", cluster.plan("cp1").effects).contains("=-taint-eviction")
        };
        assert!(evicts(&crashed));
        crashed.propose(super::note(&Held {
            restore: crashed.state.unsettled_restore_name().unwrap(),
            nodes: set(&["n1"]),
        }));
        assert!(!evicts(&crashed));

        cluster.propose(FenceCommand::Settle { id }.into());
        assert_eq!(starts_controller(&cluster), Some(true));
    }
}

#[test]
fn a_restore_waits_for_a_member_that_runs_without_its_agent() {
    for (silent_ms, proceeds) in [(100, false), (u32::MAX, true)] {
        let mut cluster = with_nodes();
        cluster.silent.insert(3);
        begin_restore(&mut cluster);
        for _ in 0..5 {
            let vip = cluster.facts.get_mut("cp1").unwrap().vip.as_mut().unwrap();
            vip.measured.peers = vec![VipPeerFact {
                host_id: 3,
                rtt_us_p50: 0,
                rtt_us_max: 0,
                silent_ms,
            }];
            for effect in cluster.plan_cluster().effects {
                cluster.carry_out("cp1", &effect);
            }
        }
        assert_eq!(cluster.state.restore_stops_api(), proceeds);
    }
}
