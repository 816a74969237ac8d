//! Hosts join and leave the simulated cluster, and one recovers it after the others were lost.

use khactl_model::command::{Command, OperationKind, Recover};
use khactl_model::state::{Key, Role};
use khactl_plan::{Verdict, check_removal};

use super::Checked;
use super::actions::{Action, Fault, Request};
use super::data::{self, hosts, name};
use super::world::World;

/// A host is cut off, the others continue without it, and then they are lost.
#[derive(Debug, Clone, Copy)]
pub(super) struct Recovery {
    pub survivor: u64,
    /// The rounds for which the others continue.
    pub lag: u8,
    pub disk: Disk,
    /// The others' segments reach the target. They always take a full backup last.
    pub ships: bool,
    /// The others begin to rotate this key first.
    pub rotates: Option<Key>,
}

/// What the survivor's disk has room for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disk {
    /// The copy of etcd's data that a bump needs.
    Bump,
    FullBackup,
    Segments,
}

impl Recovery {
    pub(super) fn apply(self, world: &mut World) -> Checked {
        let host = world.member(self.survivor);
        let voters = data::quorum(&world.cluster);
        let is_intact = world.data.copy(&world.cluster, host) == Some(&world.data.acknowledged);
        if voters.len() < 2 || !voters.contains(&host) || !is_intact || is_restoring(world) {
            return Ok(());
        }
        let (mut cluster, data) = (world.cluster.clone(), world.data.clone());
        if world.tolerates_loss() {
            self.rotates
                .inspect(|key| Request::Rotate(*key).apply(world));
            world.target.delays_uploads = !self.ships;
            Action::Host(self.survivor, Fault::PowerOff).apply(world)?;
            world.rounds(self.lag)?;
            world.target.is_requested = true;
            world.rounds(1)?;
        }
        world.target.lose_host();
        world.target.lacks_room = self.disk == Disk::Segments;

        (cluster.wall_s, cluster.now_ms) = (world.cluster.wall_s, world.cluster.now_ms);
        cluster.not_bumped = (self.disk != Disk::Bump).then(|| "the disk is full".to_owned());
        cluster.raft.voters = [host].into();
        cluster.raft.learners.clear();
        cluster.silent.clear();
        cluster.elect(host);
        cluster.propose(Command::Recover(Recover {
            host_id: host,
            lease_key: data::secret(Key::Lease.name(), &format!("recovered-{}", cluster.now_ms)),
        }));
        (world.cluster, world.data) = (cluster, data);
        world.data.suspects.clear();
        world.rounds(8)
    }
}

pub(super) fn join(world: &mut World) {
    let cluster = &mut world.cluster;
    if hosts(cluster).len() < 4 {
        cluster.admit(
            u8::try_from(cluster.state.next_host_id).unwrap(),
            Role::ControlPlane,
        );
    }
}

/// An operator does not remove a host from a cluster whose data may be damaged.
pub(super) fn remove(world: &mut World, host: u64) {
    let is_safe = world.data.is_replicated(&world.cluster)
        && !is_restoring(world)
        && world.cluster.silent.iter().all(|silent| *silent == host)
        && !matches!(
            world.cluster.as_leader(|cx| check_removal(cx, host)),
            Verdict::LosesQuorum(_)
        );
    if is_safe {
        world.cluster.propose(Command::StartRemoval {
            host_name: name(host).to_owned(),
            forced: true,
            leaves: false,
        });
    }
}

fn is_restoring(world: &World) -> bool {
    let state = &world.cluster.state;
    state.running(OperationKind::Restore).is_some() || state.restore_stops_api()
}
