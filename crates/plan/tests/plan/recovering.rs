//! One host is recovered after the others were lost, and new hosts join it.

use khactl_model::command::{Command, Recover, SealedSecret};
use khactl_model::component::ComponentName;
use khactl_model::state::Role;

use crate::fake::{FakeCluster, spec};

#[test]
fn a_recovered_host_becomes_the_only_etcd_member_before_others_join() {
    assert_eq!(etcd_starts_of_recovery(None), 2);
    // In place: once with --force-new-cluster, and once without.
    assert_eq!(etcd_starts_of_recovery(Some("an old etcd")), 3);
}

#[test]
fn a_learner_that_etcd_keeps_through_a_recovery_is_removed() {
    let mut cluster = FakeCluster::of(3);
    let leftover = cluster.member("cp3", true);
    cluster.raft.voters = [1].into();
    cluster.propose(Command::Recover(Recover {
        host_id: 1,
        lease_key: SealedSecret {
            name: "lease-key".to_owned(),
            sealed: vec![4],
            public_pem: String::new(),
        },
    }));
    cluster.settle(60, |_| 1);
    cluster.etcd.push(leftover);
    for host in cluster.state.hosts.values_mut() {
        host.etcd.alone = true;
    }
    cluster.settle(60, |_| 1);
    assert_eq!(cluster.etcd.len(), 1);
    assert!(!cluster.host("cp1").etcd.alone);
}

fn etcd_starts_of_recovery(not_bumped: Option<&str>) -> u32 {
    let mut cluster = FakeCluster::new(spec("v1.20.2"));
    cluster.not_bumped = not_bumped.map(str::to_owned);
    cluster.settle(20, |_| 1);
    cluster.admit(2, Role::ControlPlane);
    cluster.admit(3, Role::ControlPlane);
    cluster.settle(60, |_| 1);
    let epoch = cluster.state.lease.epoch;

    cluster.raft.voters = [1].into();
    cluster.propose(Command::Recover(Recover {
        host_id: 1,
        lease_key: SealedSecret {
            name: "lease-key".to_owned(),
            sealed: vec![4],
            public_pem: String::new(),
        },
    }));
    assert_eq!(cluster.state.hosts.len(), 1);
    assert_eq!(cluster.state.lease.epoch, epoch + 1);
    // A host is admitted while etcd still has its old members.
    cluster.admit(4, Role::ControlPlane);
    assert_eq!(cluster.etcd.len(), 3);
    cluster.settle(60, |_| 1);
    assert!(!cluster.host("cp1").etcd.alone);
    let members: Vec<_> = cluster.etcd.iter().map(|member| member.id).collect();
    assert_eq!(members, ["cp1", "cp4"].map(|n| cluster.member(n, false).id));
    assert_eq!(cluster.state.lease.members, [1, 4]);
    cluster.starts[&("cp1".to_owned(), ComponentName::Etcd)]
}
