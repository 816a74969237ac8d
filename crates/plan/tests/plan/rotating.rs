//! Rotations: no key is used before every host accepts it.

use khactl_model::command::{Command, KeyCommand, OperationKind, SealedSecret};
use khactl_model::component::ComponentName::{Etcd, KubeApiserver};
use khactl_model::state::Key;

use crate::fake::FakeCluster;

pub(crate) fn begin(key: Key) -> Command {
    let next = vec![SealedSecret {
        name: key.name().to_owned(),
        sealed: vec![9],
        public_pem: "new\n".to_owned(),
    }];
    Command::Keys(KeyCommand::Begin { next })
}

fn rotating(key: Key) -> FakeCluster {
    let mut cluster = FakeCluster::at_level(1, 3);
    cluster.propose(begin(key));
    cluster
}

fn is_active(cluster: &FakeCluster, key: Key) -> bool {
    cluster
        .state
        .active_key(key)
        .is_some_and(|active| active.public_pem == "new\n")
}

#[test]
fn every_host_restarts_in_its_turn_before_the_switch() {
    for (key, component) in [
        (Key::Etcd, Etcd),
        (Key::Encryption, KubeApiserver),
        (Key::ServiceAccount, KubeApiserver),
    ] {
        let mut cluster = rotating(key);
        for _ in 0..300 {
            let before = cluster.starts.clone();
            cluster.round();
            let started = cluster
                .starts
                .iter()
                .filter(|(of, count)| before.get(of) != Some(count));
            let hosts: std::collections::BTreeSet<_> = started.map(|((host, _), _)| host).collect();
            assert!(hosts.len() <= 1, "{hosts:?} restart at once");
            if is_active(&cluster, key) {
                break;
            }
        }
        assert!(is_active(&cluster, key), "{:?}", cluster.plan_cluster());
        for host in ["cp1", "cp2", "cp3"] {
            assert_eq!(
                cluster.starts[&(host.to_owned(), component)],
                1,
                "{key:?} on {host}"
            );
        }
    }
}

#[test]
fn a_silent_host_holds_up_the_switch_and_an_abort_discards_the_new_key() {
    let mut cluster = rotating(Key::Lease);
    cluster.silent.insert(3);
    (0..100).for_each(|_| cluster.round());
    assert!(!is_active(&cluster, Key::Lease));

    let mut aborted = cluster.clone();
    let (operation, _) = aborted.state.running(OperationKind::Rotate).unwrap();
    aborted.propose(khactl_plan::operation::abort(
        &aborted.state,
        operation,
        "test",
    ));
    for (mut cluster, switched) in [(cluster, true), (aborted, false)] {
        cluster.silent.clear();
        (0..30).for_each(|_| cluster.round());
        assert_eq!(is_active(&cluster, Key::Lease), switched);
        assert!(
            cluster.state.rotating().is_empty()
                && cluster.state.running(OperationKind::Rotate).is_none()
        );
    }
}

#[test]
fn the_kubernetes_ca_waits_for_the_operator_before_the_switch() {
    let mut cluster = rotating(Key::Kubernetes);
    (0..300).for_each(|_| cluster.round());
    let (_, record) = cluster.state.running(OperationKind::Rotate).unwrap();
    assert!(
        record.paused && record.note.contains("kubelet"),
        "{record:?}"
    );
    assert!(!is_active(&cluster, Key::Kubernetes));
}
