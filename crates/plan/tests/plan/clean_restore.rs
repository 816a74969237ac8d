//! A restore on a clean host: every key returns to its slot, a rotation resumes, and a rehearsal's spec reaches nothing.

use khactl_model::carried_keys::{InterruptedRotation, split_secrets};
use khactl_model::command::{Command, CreateCluster, KeyCommand, OperationKind, SealedSecret};
use khactl_model::spec::{AlertsSpec, ClusterSpec};
use khactl_model::state::{ClusterState, Key, RESTART};

use crate::fake::{FakeCluster, parse, spec};
use crate::rotating::begin;

/// Proposes what a restore does. Its first attempt is interrupted after `interrupted_after` of the rotation's entries.
pub(crate) fn restore(backup: &ClusterState, interrupted_after: usize) -> FakeCluster {
    let mut cluster = FakeCluster::new(spec("v1.34.3"));
    let host = cluster.host("cp1").clone();
    cluster.state = ClusterState::default();
    cluster.raise_level(khactl_model::state::SUPPORTED_LEVEL);
    let (secrets, next_keys) = split_secrets(backup.secrets.clone());
    if let Some(rotation) = InterruptedRotation::of(backup) {
        for count in [interrupted_after, usize::MAX] {
            let entries = rotation.entries(&cluster.state, &next_keys, &host.name);
            for entry in entries.into_iter().take(count) {
                cluster.propose(entry);
            }
        }
    }
    cluster.propose(Command::CreateCluster(CreateCluster {
        id: backup.cluster.clone().unwrap().id,
        name: cluster.spec.name.clone(),
        spec_yaml: cluster.spec.to_yaml(),
        host_name: host.name,
        address: host.address,
        key_pin: host.key_pin,
        authorities: backup.authorities.values().cloned().collect(),
        secrets,
    }));
    let mut outcomes = cluster.state.audit.iter();
    assert!(outcomes.all(|entry| entry.outcome == "ok"));
    cluster
}

/// The content of every slot.
fn slots(state: &ClusterState) -> Vec<Option<(Vec<u8>, String)>> {
    let of = |key| {
        let (next, previous) = (state.next_key(key), state.previous_key(key));
        [state.active_key(key), next.cloned(), previous.cloned()]
    };
    let all = Key::ALL.into_iter().flat_map(of);
    all.map(|key| key.map(|key| (key.sealed, key.public_pem)))
        .collect()
}

/// One round, in which the operator confirms each pause and the leader's agent completes each task. Returns the confirmed step.
fn advance(cluster: &mut FakeCluster) -> Option<String> {
    let (operation, record) = cluster.state.running(OperationKind::Rotate)?;
    let step = record.steps.last().unwrap().name.clone();
    if record.paused {
        let paused = false;
        cluster.propose(Command::PauseOperation { operation, paused });
        return Some(step);
    }
    if khactl_plan::operation::RotationTask::of(record).is_some() {
        cluster.propose(Command::AdvanceOperation(khactl_model::command::Advance {
            operation,
            from: record.steps.len() as u64,
            step: String::new(),
            cursor: None,
            components: Vec::new(),
        }));
    } else {
        cluster.round();
    }
    None
}

/// Completes the rotation, and returns the pauses on the way.
fn complete(cluster: &mut FakeCluster) -> Vec<String> {
    let pauses = (0..400).filter_map(|_| advance(cluster)).collect();
    let running = cluster.state.running(OperationKind::Rotate);
    assert_eq!(running, None, "{:?}", cluster.plan_cluster());
    pauses
}

fn rotating(key: Key, has_active: bool) -> FakeCluster {
    let mut cluster = FakeCluster::of(1);
    if has_active && cluster.state.active_key(key).is_none() {
        cluster.propose(Command::SetSecret(SealedSecret {
            name: key.name().to_owned(),
            sealed: vec![8],
            public_pem: "old\n".to_owned(),
        }));
    }
    cluster.propose(begin(key));
    cluster
}

#[test]
fn a_backup_from_any_step_of_a_rotation_restores_every_slot_and_completes_it() {
    let first_keys = [Key::Sealing, Key::Encryption].map(|key| (key, false));
    for (key, has_active) in Key::ALL
        .map(|key| (key, true))
        .into_iter()
        .chain(first_keys)
    {
        let mut original = rotating(key, has_active);
        let mut backups = Vec::new();
        while original.state.running(OperationKind::Rotate).is_some() {
            if backups.last() != Some(&original.state) {
                backups.push(original.state.clone());
            }
            advance(&mut original);
        }
        assert!(backups.len() >= 3, "{key:?}");
        for (number, backup) in backups.iter().enumerate() {
            let (_, record) = backup.running(OperationKind::Rotate).unwrap();
            let context = format!("{key:?} at {:?}", record.steps.last());
            let mut restored = restore(backup, number % 4);
            assert_eq!(slots(&restored.state), slots(backup), "{context}");
            let (_, resumed) = restored.state.running(OperationKind::Rotate).unwrap();
            assert_eq!(resumed.keys(), [key], "{context}");
            assert_eq!(resumed.phase().unwrap().1, record.phase().unwrap().1);
            // A backup of the restored cluster is as good.
            assert_eq!(slots(&restore(&restored.state, 0).state), slots(backup));
            let pauses = complete(&mut restored);
            if record.paused {
                assert_eq!(pauses[0], record.steps.last().unwrap().name, "{context}");
            }
            assert_eq!(slots(&restored.state), slots(&original.state), "{context}");
        }
    }
}

#[test]
fn a_rotation_waits_for_its_confirmation_again_without_a_restart() {
    let mut original = rotating(Key::Kubernetes, true);
    (0..200).for_each(|_| original.round());
    let mut restored = restore(&original.state, 0);
    (0..200).for_each(|_| restored.round());
    let record = |cluster: &FakeCluster| {
        let (_, record) = cluster.state.running(OperationKind::Rotate).unwrap();
        record.clone()
    };
    assert!(record(&restored).paused);
    assert_eq!(record(&restored).note, record(&original).note);
    assert_eq!(slots(&restored.state), slots(&original.state));
    assert!(restored.starts.values().all(|starts| *starts == 1));
    assert!(record(&restored).finished(RESTART));
}

#[test]
fn an_operators_pause_and_an_abort_are_kept() {
    let mut paused = rotating(Key::Etcd, true);
    let (operation, _) = paused.state.running(OperationKind::Rotate).unwrap();
    let mut aborted = paused.clone();
    paused.propose(Command::PauseOperation {
        operation,
        paused: true,
    });
    aborted.propose(Command::Keys(KeyCommand::Discard { operation }));
    for (original, still_runs) in [(paused, true), (aborted, false)] {
        let mut restored = restore(&original.state, 0);
        (0..200).for_each(|_| restored.round());
        assert_eq!(slots(&restored.state), slots(&original.state));
        let running = restored.state.running(OperationKind::Rotate);
        assert_eq!(running.is_some(), still_runs);
    }
}

#[test]
fn second_keys_without_an_operation_resume_too() {
    let mut backup = rotating(Key::Etcd, true).state;
    backup.operations.clear();
    let mut restored = restore(&backup, 0);
    assert_eq!(slots(&restored.state), slots(&backup));
    complete(&mut restored);
    assert_eq!(restored.state.authorities["etcd"].certificate_pem, "new\n");
}

#[test]
fn the_spec_of_a_rehearsal_is_valid_and_has_no_vip_target_or_receiver() {
    let production = parse(
        "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: prod}\nspec:\n  \
         vip: {addresses: [10.77.0.100/24], interface: bond0, preference: [cp1], failback: true}\n  \
         endpoint: api.example.org:443\n  controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}\n  \
         alerts: {webhooks: ['https://hooks.example.org/a'], alertmanagers: ['http://alerts.example.org']}\n  \
         backup: {recipients: [age1gpvcd93nejcaet4a84s5s7w2smrpmg67qkngxjjhjya22zan0djsnt094t], \
         targets: {share: {directory: /mnt/backups}}}\n",
    );
    for (address, host) in [("10.9.0.5", "10.9.0.5"), ("fd00::5", "[fd00::5]")] {
        let copy = production.clone().for_rehearsal(address.parse().unwrap());
        let stored = ClusterSpec::parse(&copy.to_yaml()).unwrap();
        assert_eq!(stored, copy);
        assert!(stored.vip.addresses.is_empty() && stored.backup.is_none());
        assert_eq!(stored.alerts, AlertsSpec::default());
        let port = stored.control_plane.api_server.port;
        assert_eq!(stored.api_endpoint(), format!("{host}:{port}"));
    }
}
