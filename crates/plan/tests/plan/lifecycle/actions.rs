//! What operators and faults do to the simulated cluster. An action that is refused or impossible does nothing.

use khactl_backup::Origin;
use khactl_model::command::{Command, KeyCommand, OperationKind, UpgradeCommand};
use khactl_model::component::ComponentName::{self, Etcd, KubeApiserver};
use khactl_model::state::{Key, PENDING_READ_KEYS};
use khactl_plan::operation::abort;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::Checked;
use super::data::{self, name};
use super::membership::{self, Disk, Recovery};
use super::world::World;
use crate::fake::healthy_etcd;

#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    Rounds(u8),
    /// The next scheduled backup becomes overdue.
    TwoHours,
    Operator(Request),
    Host(u64, Fault),
    /// The agent of the host in turn stops for a minute, just as it is told to restart.
    MissTurn,
    HangTarget,
    LoseNode,
    /// A disruption budget blocks every drain.
    BlockDrains,
    /// A copy of the cluster writes to its target.
    ForeignBackup,
    /// The backup host's disk has room for segments, but not for a full backup.
    BlockFullBackups,
    /// The backup host's agent restarts, and forgets the changes that it has not spooled.
    RestartShipper,
    /// The same, and of its spooled segments only the newest reaches the target.
    LoseUploads,
    /// This host's clock is off by so many seconds.
    Skew(u64, i64),
    Join,
    Remove(u64),
    Recover(Recovery),
    /// Every fault ends, except damage to data.
    Heal,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Request {
    Restart(ComponentName),
    Rollout,
    Defragment,
    Repair(u64),
    Upgrade,
    Finalize,
    Rotate(Key),
    /// On this host, from the newest backup or from the oldest.
    Restore(u64, bool),
    Token,
    Pause(bool),
    Abort,
    RebootAll,
    ConfigureNodes,
    Maintenance(u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    PowerOff,
    Reboot,
    StopAgent,
    Elect,
    Corrupt,
    RollBackDisk,
    FillDisk,
    BreakApiServer,
    /// The agent reports as khactl 0.7.0 does.
    Downgrade,
}

pub(super) fn sequence(seed: u64) -> Vec<Action> {
    use Fault::{
        BreakApiServer, Corrupt, Downgrade, Elect, FillDisk, PowerOff, Reboot, RollBackDisk,
        StopAgent,
    };
    use Request::{
        Abort, Defragment, Finalize, Pause, Repair, Restart, Restore, Rollout, Rotate, Token,
        Upgrade,
    };
    let host = || 1..=3_u64;
    let request = prop_oneof![
        6 => select(vec![
            Restart(Etcd), Restart(KubeApiserver), Rollout, Defragment, Upgrade, Finalize, Token, Pause(true), Pause(false), Abort,
        ]),
        3 => select(vec![Key::Encryption, Key::Encryption, Key::Etcd]).prop_map(Rotate),
        1 => host().prop_map(Repair),
        2 => (host(), any::<bool>()).prop_map(|(host, newest)| Restore(host, newest)),
    ];
    let fault = select(vec![
        PowerOff,
        Reboot,
        StopAgent,
        Elect,
        Corrupt,
        RollBackDisk,
        FillDisk,
        BreakApiServer,
        Downgrade,
    ]);
    let action = prop_oneof![
        4 => (1..25_u8).prop_map(Action::Rounds),
        4 => request.prop_map(Action::Operator),
        3 => (host(), fault).prop_map(|(host, fault)| Action::Host(host, fault)),
        3 => select(vec![Action::TwoHours, Action::MissTurn, Action::HangTarget, Action::ForeignBackup, Action::Heal]),
    ];
    sample(&prop::collection::vec(action, 6..16), seed)
}

/// The same sequence after the beginning of a reboot, and mixed with what happens to nodes.
pub(super) fn sequence_with_nodes(seed: u64) -> Vec<Action> {
    let action = prop_oneof![
        3 => select(vec![Request::RebootAll, Request::ConfigureNodes]).prop_map(Action::Operator),
        1 => (1..=3_u64).prop_map(|host| Action::Operator(Request::Maintenance(host))),
        1 => select(vec![Action::LoseNode, Action::BlockDrains]),
    ];
    let (rounds, added) = sample(
        &(0..30_u8, prop::collection::vec((0..16_usize, action), 1..5)),
        !seed,
    );
    let mut actions = vec![Action::Operator(Request::RebootAll), Action::Rounds(rounds)];
    actions.extend(sequence(seed));
    for (index, action) in added {
        actions.insert(index.min(actions.len()), action);
    }
    actions
}

/// A shorter sequence, mixed with what changes the members and the backups' lineage.
pub(super) fn sequence_with_recoveries(seed: u64) -> Vec<Action> {
    let host = || 1..=3_u64;
    let keys = || select(vec![Key::Lease, Key::Sealing, Key::Encryption]);
    let disk = select(vec![Disk::Bump, Disk::FullBackup, Disk::Segments]);
    let recovery = (
        host(),
        0..8_u8,
        disk,
        any::<bool>(),
        prop::option::of(keys()),
    );
    let action = prop_oneof![
        4 => recovery.prop_map(|(survivor, lag, disk, ships, rotates)| {
            Action::Recover(Recovery { survivor, lag, disk, ships, rotates })
        }),
        4 => (1..25_u8).prop_map(Action::Rounds),
        2 => keys().prop_map(|key| Action::Operator(Request::Rotate(key))),
        2 => (host(), select(vec![-600, -30, 30, 600])).prop_map(|(host, seconds)| Action::Skew(host, seconds)),
        1 => host().prop_map(Action::Remove),
        6 => select(vec![Action::Join, Action::Join, Action::BlockFullBackups, Action::RestartShipper, Action::LoseUploads]),
    ];
    let mut actions = sequence(seed);
    actions.truncate(6);
    for (index, action) in sample(&prop::collection::vec((0..24_usize, action), 6..18), !seed) {
        actions.insert(index.min(actions.len()), action);
    }
    actions
}

fn sample<S: Strategy>(strategy: &S, seed: u64) -> S::Value {
    let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let mut runner = TestRunner::new_with_rng(ProptestConfig::default(), random);
    strategy.new_tree(&mut runner).unwrap().current()
}

impl Action {
    pub(super) fn apply(self, world: &mut World) -> Checked {
        match self {
            Self::Rounds(count) => return world.rounds(count),
            Self::TwoHours => world.skip(2 * 3_600),
            Self::Operator(request) => request.apply(world),
            Self::Host(host, fault) => fault.apply(world, world.member(host)),
            Self::MissTurn => miss_turn(world)?,
            Self::LoseNode => world.cluster.nodes.silent = ["n1".to_owned()].into(),
            Self::BlockDrains => world.cluster.nodes.budget_blocks = true,
            Self::HangTarget => world.target.hangs = true,
            Self::ForeignBackup => world.target.add_foreign(&world.cluster),
            Self::BlockFullBackups => world.target.lacks_room = true,
            Self::RestartShipper => world.target.restart_shipper(),
            Self::LoseUploads => world.target.lose_uploads(),
            Self::Skew(host, seconds) => {
                world.target.skew_s.insert(world.member(host), seconds);
            }
            Self::Join => membership::join(world),
            Self::Remove(host) => membership::remove(world, world.member(host)),
            Self::Recover(recovery) => recovery.apply(world)?,
            Self::Heal => world.heal(),
        }
        world.rounds(1)
    }
}

fn miss_turn(world: &mut World) -> Checked {
    for _ in 0..8 {
        let state = &world.cluster.state;
        if let Some(host) = state
            .host_in_turn()
            .filter(|host| state.is_restarting(*host, KubeApiserver))
        {
            Fault::StopAgent.apply(world, host);
            world.rounds(12)?;
            world.cluster.silent.remove(&host);
            break;
        }
        world.rounds(1)?;
    }
    Ok(())
}

impl Request {
    pub(super) fn apply(self, world: &mut World) {
        let members = [1, 2, 3].map(|number| world.member(number));
        let member = |number: u64| members[usize::try_from(number - 1).unwrap()];
        let cluster = &mut world.cluster;
        let running: Vec<_> = cluster
            .state
            .running_operations()
            .map(|(id, _)| id)
            .collect();
        let _answer = match self {
            Self::Restart(component) => cluster.restart(component),
            Self::RebootAll => cluster.reboot_all(),
            Self::ConfigureNodes => return cluster.nodes.configure(&cluster.now_ms.to_string()),
            Self::Maintenance(host) => return cluster.set_maintenance(name(member(host)), true),
            Self::Rollout => cluster.roll_out(),
            Self::Defragment => cluster.defragment(""),
            Self::Repair(host) => {
                world.data.compare(cluster);
                cluster.force_repair(name(member(host)))
            }
            Self::Upgrade => cluster.begin_if_idle(crate::upgrading::begin("3.5.40", true)),
            Self::Finalize => cluster.begin_if_idle(Command::Upgrade(UpgradeCommand::Finalize)),
            Self::Rotate(key) => {
                let next = vec![data::secret(key.name(), &format!("key-{}", cluster.now_ms))];
                cluster.begin_if_idle(Command::Keys(KeyCommand::Begin { next }))
            }
            Self::Restore(host, newest) => return restore(world, member(host), newest),
            Self::Token => return world.target.tokens += 1,
            Self::Pause(paused) => {
                for operation in running {
                    cluster.propose(Command::PauseOperation { operation, paused });
                }
                return;
            }
            Self::Abort => cluster.try_propose(abort(
                &cluster.state,
                running.last().copied().unwrap_or(0),
                "test",
            )),
        };
    }
}

fn restore(world: &mut World, host: u64, newest: bool) {
    let cluster = &mut world.cluster;
    let Some(archive) = world
        .target
        .archive(newest)
        .filter(|_| !cluster.silent.contains(&host))
    else {
        return;
    };
    let generation = cluster.wall_ms().unsigned_abs() + 1;
    if cluster.restore(name(host), generation).is_ok() {
        cluster.propose(Command::SetSecret(data::secret(
            PENDING_READ_KEYS,
            &archive.keys.join(","),
        )));
        let (timeline, mut copy) = (archive.timeline, archive.copy.clone());
        let (id, _) = cluster.state.running(OperationKind::Restore).unwrap();
        let origin = Origin {
            timeline,
            revision: copy.revision,
        };
        cluster
            .state
            .operations
            .get_mut(&id)
            .unwrap()
            .params
            .extend([origin.parameter()]);
        let highest = world
            .target
            .catalog
            .highest_revision()
            .max(world.data.acknowledged.revision);
        copy.fork(generation, Some(highest), cluster.wall_s * 1000);
        world.data.stage(host, generation, copy);
    }
}

impl Fault {
    fn apply(self, world: &mut World, host: u64) {
        let may_be_lost = world.tolerates_loss();
        let (cluster, data) = (&mut world.cluster, &mut world.data);
        match self {
            Self::PowerOff if may_be_lost => {
                world.stop_processes(host);
                world.lose_agent(host);
            }
            Self::StopAgent if may_be_lost => world.lose_agent(host),
            Self::Downgrade if may_be_lost && cluster.plan(name(host)).outdated.is_empty() => {
                cluster
                    .reported_levels
                    .insert(host, khactl_model::state::BASE_LEVEL);
            }
            Self::Reboot => world.stop_processes(host),
            Self::Elect
                if !cluster.silent.contains(&host) && cluster.raft.voters.contains(&host) =>
            {
                cluster.elect(host);
            }
            Self::Corrupt => data.damage(cluster, host, false),
            Self::RollBackDisk => data.damage(cluster, host, true),
            Self::FillDisk => {
                cluster
                    .etcd_health
                    .entry(host)
                    .or_insert_with(healthy_etcd)
                    .free_bytes = 0;
            }
            Self::BreakApiServer => world.broken_api_server = Some(host),
            Self::PowerOff | Self::StopAgent | Self::Downgrade | Self::Elect => {}
        }
    }
}
