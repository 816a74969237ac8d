//! Rotations: no key is used before every host accepts it.

use khactl_model::command::{Command, Entry, KeyCommand, OperationKind, SealedSecret};
use khactl_model::component::ComponentName::{
    Etcd, KubeApiserver, KubeControllerManager, KubeScheduler,
};
use khactl_model::state::Key;
use khactl_model::status::ClusterStatus;
use khactl_plan::maintenance::keys::{requested, why_not_rewritten};
use khactl_plan::operation::{CONFIRM_DROP, instructions};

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
    let mut cluster = FakeCluster::of(3);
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

#[test]
fn a_replaced_ca_restarts_its_components_once_beside_a_paused_rotation() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(begin(Key::Kubernetes));
    (0..300).for_each(|_| cluster.round());
    cluster.starts.clear();
    let ca = cluster.state.next_key(Key::Kubernetes).unwrap().clone();
    let entry = Entry {
        actor: "test".to_owned(),
        at_ms: cluster.wall_s * 1000,
        command: Command::Keys(KeyCommand::Replace { ca }),
    };
    cluster.state.apply(&entry).unwrap();
    assert!(is_active(&cluster, Key::Kubernetes) && cluster.state.rotating().is_empty());
    (0..30).for_each(|_| cluster.round());
    for host in ["cp1", "cp2", "cp3"] {
        let starts = [Etcd, KubeApiserver, KubeControllerManager, KubeScheduler]
            .map(|name| cluster.starts.get(&(host.to_owned(), name)).copied());
        assert_eq!(starts, [None, Some(1), Some(1), Some(1)], "{host}");
    }
}

fn request(cluster: &mut FakeCluster, keys: &[Key]) {
    cluster.propose(Command::SetSecret(SealedSecret {
        name: requested::SECRET.to_owned(),
        sealed: vec![1],
        public_pem: requested::record(&cluster.state, keys, 0),
    }));
}

fn finish(cluster: &mut FakeCluster, key: Key) {
    cluster.propose(begin(key));
    (0..300).for_each(|_| cluster.round());
    assert!(cluster.state.running(OperationKind::Rotate).is_none());
}

/// The advice of the problems, and the number of advisories.
fn reported(cluster: &FakeCluster, now_ms: i64) -> (String, usize) {
    let mut status = ClusterStatus::default();
    requested::describe(&mut status, &cluster.state, now_ms);
    let advice = status.problems.into_iter().map(|found| found.advice);
    (advice.collect(), status.advisories.len())
}

#[test]
fn the_last_pause_names_the_network_plugin_if_its_token_stops_working() {
    let names_it = |keys: &[Key]| instructions(keys, CONFIRM_DROP).contains("network plug-in");
    assert!(names_it(&[Key::ServiceAccount]));
    assert!(names_it(&[Key::Kubernetes, Key::ServiceAccount]));
    assert!(!names_it(&[Key::Kubernetes]));
}

#[test]
fn requested_keys_are_reported_until_their_rotation_begins() {
    const LATER_MS: i64 = 3_600_000;
    let mut cluster = FakeCluster::of(3);
    finish(&mut cluster, Key::Lease);
    request(&mut cluster, &[Key::FrontProxy, Key::Etcd, Key::Lease]);
    assert_eq!(reported(&cluster, 1_000), (String::new(), 1));

    cluster.propose(begin(Key::FrontProxy));
    assert_eq!(reported(&cluster, LATER_MS), (String::new(), 1));
    let (operation, _) = cluster.state.running(OperationKind::Rotate).unwrap();
    let mut aborted = cluster.clone();
    aborted.propose(Command::Keys(KeyCommand::Discard { operation }));
    assert!(requested::is_obsolete(&aborted.state));

    let mut cluster = FakeCluster::of(3);
    finish(&mut cluster, Key::Lease);
    request(&mut cluster, &[Key::Agents, Key::Etcd, Key::Lease]);
    finish(&mut cluster, Key::Etcd);
    let advice = "run `khactl certs rotate-ca khactl-ca lease-key`";
    assert_eq!(reported(&cluster, LATER_MS), (advice.to_owned(), 0));

    // Another request keeps what the first has left.
    request(&mut cluster, &[Key::Etcd]);
    for key in [Key::Etcd, Key::Agents, Key::Lease] {
        assert!(!requested::is_obsolete(&cluster.state), "before {key:?}");
        finish(&mut cluster, key);
    }
    assert!(requested::is_obsolete(&cluster.state));
    assert_eq!(reported(&cluster, LATER_MS), (String::new(), 0));
}

#[test]
fn a_secret_that_keeps_its_key_is_explained() {
    for (answer, cause) in [
        (
            Some(r#"namespaces "shop" not found"#),
            "kubectl create namespace shop",
        ),
        (Some(r#"secrets "till" not found"#), "does not find it"),
        (None, "accepts the rewrite"),
    ] {
        let why = why_not_rewritten("shop/till", "key-1", answer);
        assert!(why.contains("shop/till") && why.contains(cause), "{why}");
    }
}
