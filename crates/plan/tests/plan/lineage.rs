//! The lineage that an agent derives after older agents have taken the backups. The life cycle simulation covers the rest.

use khactl_backup::{Cause, Lineage};
use khactl_model::command::{Command, Recover, SealedSecret};
use khactl_model::facts::RecoveryFact;
use khactl_model::state::{Key, OperationState, Origin, Role};

use crate::fake::FakeCluster;

const ETCD: u64 = 7;

fn lease_key(number: u8) -> SealedSecret {
    SealedSecret {
        name: Key::Lease.name().to_owned(),
        sealed: vec![number],
        public_pem: String::new(),
    }
}

/// Recovers in place at revision 20, and runs until etcd is a cluster of one.
fn recover(cluster: &mut FakeCluster, number: u8) -> RecoveryFact {
    cluster.raft.voters = [1].into();
    cluster.not_bumped = Some("no room".to_owned());
    let recover = Recover {
        host_id: 1,
        lease_key: lease_key(number),
    };
    let operation = cluster.try_propose(Command::Recover(recover)).unwrap();
    assert_eq!(
        Lineage::default().advance(&cluster.state, ETCD, None, 0),
        None
    );
    cluster.settle(60, |_| 1);
    RecoveryFact {
        operation,
        not_bumped: Some("no room".to_owned()),
        log_fault: None,
        revision: 20,
    }
}

#[test]
fn only_a_single_known_recovery_in_place_continues_the_earlier_revisions() {
    let mut cluster = FakeCluster::of(3);
    let stored = Lineage::default()
        .advance(&cluster.state, ETCD, None, 0)
        .unwrap();
    let (stored, first) = (
        Lineage::decode(&stored.encode()),
        stored.current().unwrap().branch,
    );
    let next = |cluster: &FakeCluster, etcd_id, fact: Option<&RecoveryFact>| {
        let branch = stored
            .advance(&cluster.state, etcd_id, fact, 0)
            .unwrap()
            .current()
            .unwrap()
            .branch;
        (
            branch.cause,
            branch.fork_revision,
            branch.writer != first.writer,
        )
    };
    cluster.propose(Command::SetSecret(lease_key(1)));
    assert_eq!(next(&cluster, ETCD, None), (Cause::Start, 0, false));
    assert_eq!(next(&cluster, 8, None), (Cause::Restore, 0, false));

    let mut restored = cluster.clone();
    restored.state.backups.origin = Some(Origin {
        restored_at_ms: 5,
        former_hosts: [].into(),
    });
    assert_eq!(next(&restored, 8, None), (Cause::CleanRestore, 0, true));

    let fact = recover(&mut cluster, 2);
    assert_eq!(
        next(&cluster, ETCD, Some(&fact)),
        (Cause::RecoveryInPlace, 20, true)
    );
    assert_eq!(next(&cluster, ETCD, None), (Cause::Recovery, 0, true));
    assert_eq!(next(&cluster, 8, Some(&fact)), (Cause::Recovery, 20, true));
    let unrecorded = Lineage::default()
        .advance(&cluster.state, ETCD, Some(&fact), 0)
        .unwrap();
    assert_eq!(unrecorded.current().unwrap().branch.cause, Cause::Recovery);

    let mut forgotten = cluster.clone();
    forgotten.state.operations.remove(&fact.operation);
    assert_eq!(
        next(&forgotten, ETCD, Some(&fact)),
        (Cause::Unknown, 0, true)
    );

    let mut unfinished = cluster.clone();
    cluster
        .state
        .operations
        .get_mut(&fact.operation)
        .unwrap()
        .state = OperationState::Done;
    let second = recover(&mut cluster, 3);
    assert_ne!(second.operation, fact.operation);
    assert_eq!(
        next(&cluster, ETCD, Some(&second)),
        (Cause::Recovery, 0, true)
    );

    let stored = stored
        .advance(&unfinished.state, ETCD, Some(&fact), 0)
        .unwrap();
    unfinished.admit(4, Role::ControlPlane);
    unfinished.settle(60, |_| 1);
    unfinished.wall_s += 1;
    assert_eq!(recover(&mut unfinished, 3).operation, fact.operation);
    let repeated = stored
        .advance(&unfinished.state, ETCD, Some(&fact), 0)
        .unwrap();
    assert_eq!(repeated.current().unwrap().branch.cause, Cause::Unknown);
}
