//! Which faults strike which hosts in a round. Pure: every choice comes from the caller's dice.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use khactl_tests::{Disturbance, NodeFault, NodeLoss};

/// A round's faults last from 1 s up to this, which is longer than every timeout that detects one.
const HOLD_SECONDS_MAX: usize = 25;
/// An impairment or a partition lasts from 1 s up to this, so that half of them outlast khactl's time to react by enough to be checked.
const LONG_HOLD_SECONDS_MAX: usize = 60;
/// A second fault strikes up to this long after the first has ended, while the host recovers.
const GAP_SECONDS_MAX: usize = 12;
/// The lengths of an interruption or a freeze. Most are so short that no process may be restarted.
const INTERRUPTIONS_MS: [u64; 9] = [
    500, 1_000, 1_500, 2_000, 3_000, 5_000, 8_000, 15_000, 30_000,
];
/// An overload or a shared fault lasts at least this long, so that liveness probes could fail.
const SUSTAINED: Duration = Duration::from_secs(20);
const COMPONENTS: [&str; 5] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "khavip",
];

/// The keys whose rotation needs no operator, and does not lock out a host whose disk is later rolled back.
const KEYS: [&str; 5] = [
    "encryption",
    "encryption",
    "etcd",
    "front-proxy",
    "lease-key",
];
/// An upgrade or a rotation is refused on an unhealthy cluster, so the fault strikes up to this long after it has begun.
const HEAD_START_SECONDS_MAX: usize = 40;

/// What `--only` selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Kind {
    PowerCut,
    Pause,
    Partition,
    /// A size limit for packets, loss, delay, a blocked port or a lost gateway
    ImpairedNetwork,
    /// A slow or a stuck disk
    ImpairedDisk,
    /// A slow CPU or a slow API server
    ImpairedCpu,
    FullDisk,
    Damage,
    Rollback,
    /// Operator commands other than those of `maintenance`
    Command,
    /// `khactl repair` and `khactl etcd`
    Maintenance,
    /// An etcd member's data changes silently
    Corruption,
    /// An upgrade to the next minor version, or its rollback
    Upgrade,
    Rotation,
    /// A restore in place, to a recent revision
    Restore,
    /// A namespace is deleted, and `khactl undo` brings it back
    Undo,
    /// `khactl reboot` and `khactl maintenance`
    Reboot,
    /// All hosts but a lagging one are lost; it recovers the cluster, and new hosts join
    Recovery,
    /// A node loses containerd's state, images, checkpoints, configuration, certificates or its Node object
    NodeState,
    /// A node's packet filter is flushed, VXLAN is blocked, or its path MTU shrinks
    NodeNetwork,
    /// The node of a StatefulSet's Pod loses power, is cut off or is suspended, until khactl fences it
    Fencing,
    /// A greedy client, on API servers with little CPU time
    Overload,
    /// An API server hangs during an overload, and its clients overload another
    Hang,
    /// One member or all hosts lose the network for 0.5 to 30 s
    Interruption,
    /// One member or all are paused for 0.5 to 30 s
    Freeze,
    /// All members have a slow disk, a delay or no gateway
    SharedFault,
}

impl Kind {
    pub(crate) const OF_NODES: [Self; 3] = [Self::NodeState, Self::NodeNetwork, Self::Fencing];
    const DISTURBANCES: [Self; 5] = [
        Self::Overload,
        Self::Hang,
        Self::Interruption,
        Self::Freeze,
        Self::SharedFault,
    ];
}

/// What a host stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Etcd,
    Raft,
    Certificates,
    State,
    /// The second copy of the agent's identity.
    Identity,
}

pub(crate) const PARTS: [Part; 5] = [
    Part::Etcd,
    Part::Raft,
    Part::Certificates,
    Part::State,
    Part::Identity,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    Missing,
    Empty,
    Corrupt,
    WrongOwner,
    WrongMode,
}

/// Which frames between a host and the other hosts are dropped. The client still reaches the host, so it would see stale reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Partition {
    Both,
    Inbound,
    Outbound,
    /// Both directions, to and from the next host only.
    OnePeer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    PowerCut,
    Pause,
    Partition(Partition),
    Impaired {
        fault: khactl_lab::Fault,
        /// Only on the link to the next host.
        one_peer: bool,
        one_way: bool,
    },
    FullDisk,
    Corruption,
    Damage {
        part: Part,
        harm: Harm,
        /// Selects one of the part's files; `None`: all of them.
        file: Option<usize>,
    },
    Rollback {
        /// `None`: the whole disk.
        part: Option<Part>,
        /// To the copy of an earlier round, if there is one.
        older: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    TransferLeader(usize),
    TransferVip(usize),
    Restart(&'static str),
    ApplyConfig {
        verbosity: usize,
    },
    CreateToken,
    Repair(usize),
    Etcd(&'static str),
    UpgradeOrRollBack,
    Rotate(&'static str),
    Restore,
    Undo,
    /// Of every member and node but the host that runs it.
    Reboot,
    BeginMaintenance(usize),
    BeginNodeMaintenance,
}

/// A host is cut off, the others continue and are then lost, and it recovers the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Recovery {
    pub(crate) survivor: usize,
    /// For how long the others continue.
    pub(crate) lag: Duration,
    /// The survivor's disk has no room for a copy of etcd's data.
    pub(crate) in_place: bool,
}

/// Faults that begin and end together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wave {
    /// After the end of the previous wave.
    pub(crate) gap: Duration,
    /// By the host's index.
    pub(crate) faults: Vec<(usize, Fault)>,
    pub(crate) hold: Duration,
}

/// It starts on a healthy cluster, and ends when the cluster has converged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Round {
    /// The only hosts that its faults strike: a minority.
    pub(crate) victims: Vec<usize>,
    pub(crate) waves: Vec<Wave>,
    /// The host that runs it while the first wave lasts, and the command.
    pub(crate) command: Option<(usize, Command)>,
    /// A round with a recovery has nothing else.
    pub(crate) recovery: Option<Recovery>,
    /// By the node's index. Such a round has nothing else either.
    pub(crate) node_fault: Option<(usize, NodeFault)>,
    /// It strikes the node of a StatefulSet's Pod, also in a round of its own.
    pub(crate) node_loss: Option<NodeLoss>,
    /// With its length. It may strike all hosts, and has a round of its own.
    pub(crate) disturbance: Option<(Disturbance, Duration)>,
}

/// The source of rounds. `dice(n)` returns a number below `n`.
pub(crate) struct Schedule<D> {
    pub(crate) hosts: usize,
    pub(crate) nodes: usize,
    pub(crate) kinds: Vec<Kind>,
    pub(crate) dice: D,
}

impl<D: FnMut(usize) -> usize> Schedule<D> {
    pub(crate) fn next_round(&mut self) -> Round {
        let mut alone = self.enabled(&Kind::OF_NODES);
        alone.extend(self.enabled(&Kind::DISTURBANCES));
        if alone.is_empty() || (self.dice)(self.kinds.len()) >= alone.len() {
            return self.round_of_members(self.kinds.len() - alone.len());
        }
        let fault = match self.pick(&alone) {
            Kind::Fencing => {
                return Round {
                    node_loss: Some(self.pick(&NodeLoss::ALL)),
                    ..Round::default()
                };
            }
            Kind::NodeState => self.pick(&NodeFault::OF_STATE),
            Kind::NodeNetwork => self.pick(&NodeFault::OF_NETWORK),
            kind => {
                return Round {
                    disturbance: Some(self.disturbance(kind)),
                    ..Round::default()
                };
            }
        };
        Round {
            node_fault: Some(((self.dice)(self.nodes), fault)),
            ..Round::default()
        }
    }

    fn disturbance(&mut self, kind: Kind) -> (Disturbance, Duration) {
        use khactl_lab::Fault::{Delay, LostGateway, SlowDisk};
        let member = ((self.dice)(2) == 0).then(|| (self.dice)(self.hosts));
        let brief = Duration::from_millis(self.pick(&INTERRUPTIONS_MS));
        let sustained = SUSTAINED + self.seconds(HOLD_SECONDS_MAX);
        match kind {
            Kind::Interruption => (Disturbance::Interruption(member), brief),
            Kind::Freeze => (Disturbance::Freeze(member), brief),
            Kind::Overload => (Disturbance::Overload, sustained),
            // The recovered server counts as overloaded for a while, and gets no clients back until then.
            Kind::Hang => (Disturbance::Hang, 2 * SUSTAINED + sustained),
            _ => {
                let fault = self.pick(&[SlowDisk, Delay(80), LostGateway]);
                (Disturbance::Shared(fault), sustained)
            }
        }
    }

    /// `kinds` is the number of selected kinds that it chooses from.
    fn round_of_members(&mut self, kinds: usize) -> Round {
        if self.kinds.contains(&Kind::Recovery) && (self.dice)(kinds) == 0 {
            let recovery = Recovery {
                survivor: (self.dice)(self.hosts),
                lag: self.seconds(HOLD_SECONDS_MAX),
                in_place: (self.dice)(3) > 0,
            };
            return Round {
                recovery: Some(recovery),
                ..Round::default()
            };
        }
        let mut unaffected: Vec<usize> = (0..self.hosts).collect();
        let count = 1 + (self.dice)((self.hosts - 1) / 2);
        let mut victims: Vec<usize> = (0..count)
            .map(|_| unaffected.remove((self.dice)(unaffected.len())))
            .collect();
        let mut waves = Vec::new();
        let mut faults = self.enabled(&[
            Kind::PowerCut,
            Kind::Pause,
            Kind::Partition,
            Kind::ImpairedNetwork,
            Kind::ImpairedNetwork,
            Kind::ImpairedDisk,
            Kind::ImpairedCpu,
            Kind::FullDisk,
        ]);
        let transient = faults.clone();
        // Damage has the most variations.
        faults.extend(self.enabled(&[
            Kind::Damage,
            Kind::Damage,
            Kind::Damage,
            Kind::Rollback,
            Kind::Corruption,
        ]));
        let first = (!faults.is_empty()).then(|| self.pick(&faults));
        let rolls_back = first == Some(Kind::Rollback);
        if let Some(kind) = first {
            // A host that has forgotten its votes is only safe while all others remember theirs.
            victims.truncate(if rolls_back { 1 } else { count });
            waves.push(self.wave(kind, &victims, Duration::ZERO));
            if !transient.is_empty() && (self.dice)(3) == 0 {
                let (kind, gap) = (self.pick(&transient), self.seconds(GAP_SECONDS_MAX));
                waves.push(self.wave(kind, &victims, gap));
            }
        }
        let commands = self.enabled(&[
            Kind::Command,
            Kind::Command,
            Kind::Maintenance,
            Kind::Upgrade,
            Kind::Rotation,
            Kind::Restore,
            Kind::Undo,
            Kind::Undo,
            Kind::Reboot,
        ]);
        let runs_command =
            !commands.is_empty() && !rolls_back && (waves.is_empty() || (self.dice)(2) == 0);
        let command = runs_command.then(|| {
            let kind = self.pick(&commands);
            (self.pick(&unaffected), self.command(kind, victims[0]))
        });
        if let (Some((_, command)), Some(wave)) = (command, waves.first_mut()) {
            wave.gap = match command {
                Command::UpgradeOrRollBack | Command::Rotate(_) => {
                    self.seconds(HEAD_START_SECONDS_MAX)
                }
                Command::Undo => self.seconds(GAP_SECONDS_MAX),
                // A restore moves the files that damage and corruption look for, and a reboot stops the etcd that they use.
                Command::Restore | Command::Reboot
                    if first.is_some_and(|kind| transient.contains(&kind)) =>
                {
                    self.seconds(GAP_SECONDS_MAX)
                }
                _ => Duration::ZERO,
            };
        }
        Round {
            victims,
            waves,
            command,
            ..Round::default()
        }
    }

    fn wave(&mut self, kind: Kind, victims: &[usize], gap: Duration) -> Wave {
        Wave {
            gap,
            faults: victims
                .iter()
                .filter_map(|host| Some((*host, self.fault(kind)?)))
                .collect(),
            hold: self.seconds(match kind {
                Kind::Partition
                | Kind::ImpairedNetwork
                | Kind::ImpairedDisk
                | Kind::ImpairedCpu => LONG_HOLD_SECONDS_MAX,
                _ => HOLD_SECONDS_MAX,
            }),
        }
    }

    fn fault(&mut self, kind: Kind) -> Option<Fault> {
        use Harm::{Corrupt, Empty, Missing, WrongMode, WrongOwner};
        use Partition::{Both, Inbound, OnePeer, Outbound};
        Some(match kind {
            Kind::PowerCut => Fault::PowerCut,
            Kind::Pause => Fault::Pause,
            Kind::Partition => Fault::Partition(self.pick(&[Both, Inbound, Outbound, OnePeer])),
            Kind::ImpairedNetwork | Kind::ImpairedDisk | Kind::ImpairedCpu => self.impairment(kind),
            Kind::FullDisk => Fault::FullDisk,
            Kind::Damage => Fault::Damage {
                part: self.pick(&PARTS),
                harm: self.pick(&[Missing, Empty, Corrupt, WrongOwner, WrongMode]),
                file: ((self.dice)(3) > 0).then(|| (self.dice)(1000)),
            },
            Kind::Rollback => Fault::Rollback {
                part: ((self.dice)(2) == 0).then(|| self.pick(&PARTS)),
                older: (self.dice)(2) == 0,
            },
            Kind::Corruption => Fault::Corruption,
            Kind::Command
            | Kind::Maintenance
            | Kind::Upgrade
            | Kind::Rotation
            | Kind::Restore
            | Kind::Undo
            | Kind::Reboot
            | Kind::Recovery
            | Kind::NodeState
            | Kind::NodeNetwork
            | Kind::Fencing
            | Kind::Overload
            | Kind::Hang
            | Kind::Interruption
            | Kind::Freeze
            | Kind::SharedFault => {
                return None;
            }
        })
    }

    fn impairment(&mut self, kind: Kind) -> Fault {
        use khactl_lab::Fault::{
            BlockedPort, Delay, Loss, LostGateway, Mtu, SlowApiServer, SlowCpu, SlowDisk, StuckDisk,
        };
        let faults = match kind {
            Kind::ImpairedDisk => vec![SlowDisk, StuckDisk],
            Kind::ImpairedCpu => vec![SlowCpu, SlowApiServer],
            _ => vec![
                Mtu(self.pick(&[1280, 1450])),
                Loss(self.pick(&[15, 30, 60])),
                Delay(self.pick(&[100, 300, 1000])),
                BlockedPort(self.pick(&[2380, 6443, 9443])),
                LostGateway,
            ],
        };
        let fault = self.pick(&faults);
        let of_links = kind == Kind::ImpairedNetwork && fault != LostGateway;
        Fault::Impaired {
            fault,
            one_peer: of_links && (self.dice)(3) == 0,
            one_way: of_links && (self.dice)(4) == 0,
        }
    }

    /// A repair discards data, so it counts as damage, and names a victim.
    fn command(&mut self, kind: Kind, victim: usize) -> Command {
        match kind {
            Kind::Maintenance => {
                let etcd = Command::Etcd(self.pick(&["defrag", "defrag", "status", "alarms"]));
                return self.pick(&[Command::Repair(victim), etcd]);
            }
            Kind::Upgrade => return Command::UpgradeOrRollBack,
            Kind::Rotation => return Command::Rotate(self.pick(&KEYS)),
            Kind::Restore => return Command::Restore,
            Kind::Undo => return Command::Undo,
            Kind::Reboot => {
                let member = Command::BeginMaintenance((self.dice)(self.hosts));
                return self.pick(&[
                    Command::Reboot,
                    Command::Reboot,
                    member,
                    Command::BeginNodeMaintenance,
                ]);
            }
            _ => {}
        }
        let (host, component) = ((self.dice)(self.hosts), self.pick(&COMPONENTS));
        let verbosity = (self.dice)(3);
        self.pick(&[
            Command::TransferLeader(host),
            Command::TransferVip(host),
            Command::Restart(component),
            Command::ApplyConfig { verbosity },
            Command::CreateToken,
        ])
    }

    fn enabled(&self, among: &[Kind]) -> Vec<Kind> {
        let enabled = among.iter().filter(|kind| self.kinds.contains(kind));
        enabled.copied().collect()
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[(self.dice)(among.len())]
    }

    fn seconds(&mut self, most: usize) -> Duration {
        Duration::from_secs(1 + (self.dice)(most) as u64)
    }
}

/// Its row in the report.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PowerCut => f.write_str("power cut"),
            Self::Pause => f.write_str("pause"),
            Self::Partition(_) => f.write_str("partition"),
            Self::Impaired { fault, .. } => {
                let name = format!("{fault:?}");
                write!(
                    f,
                    "impaired by {}",
                    name.split('(').next().unwrap_or_default()
                )
            }
            Self::FullDisk => f.write_str("full disk"),
            Self::Corruption => f.write_str("silent corruption"),
            Self::Damage { part, .. } => write!(f, "damage to {part:?}"),
            Self::Rollback { .. } => f.write_str("rollback"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn rounds(mut seed: u64, hosts: usize, kinds: &[Kind]) -> Vec<Round> {
        let dice = move |sides: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            usize::try_from(seed >> 40).unwrap() % sides
        };
        let kinds = kinds.to_vec();
        let mut schedule = Schedule {
            hosts,
            nodes: 2,
            kinds,
            dice,
        };
        (0..3000).map(|_| schedule.next_round()).collect()
    }

    fn faults(round: &Round) -> impl Iterator<Item = (usize, Fault)> {
        round.waves.iter().flat_map(|wave| wave.faults.clone())
    }

    #[test]
    fn the_dice_alone_decide() {
        let all = Kind::value_variants();
        assert!(rounds(1, 3, all) == rounds(1, 3, all));
        assert!(rounds(1, 3, all) != rounds(2, 3, all));
    }

    #[test]
    fn a_round_harms_a_minority_and_rolls_back_only_beside_healthy_hosts() {
        for hosts in 3..=7 {
            for round in rounds(7, hosts, Kind::value_variants()) {
                let mut harmed: BTreeSet<usize> = faults(&round).map(|(host, _)| host).collect();
                if let Some((runner, command)) = round.command {
                    assert!(!round.victims.contains(&runner), "{round:?}");
                    if let Command::Repair(host) = command {
                        harmed.insert(host);
                    }
                }
                assert!(harmed.iter().all(|host| round.victims.contains(host)));
                assert!(2 * round.victims.len() < hosts, "{round:?}");
                if faults(&round).any(|(_, fault)| matches!(fault, Fault::Rollback { .. })) {
                    assert!(harmed.len() == 1 && round.command.is_none(), "{round:?}");
                }
            }
        }
    }

    #[test]
    fn every_part_meets_every_harm() {
        let all = rounds(3, 3, Kind::value_variants());
        let damage = all.iter().flat_map(faults).filter_map(|found| match found {
            (_, Fault::Damage { part, harm, .. }) => Some(format!("{part:?} {harm:?}")),
            _ => None,
        });
        assert_eq!(damage.collect::<BTreeSet<_>>().len(), PARTS.len() * 5);
    }

    #[test]
    fn every_node_meets_every_fault_in_a_round_of_its_own() {
        let mut met = BTreeSet::new();
        for round in rounds(3, 3, &[Kind::NodeState, Kind::NodeNetwork, Kind::Recovery]) {
            assert!(round.node_fault.is_some() != round.recovery.is_some());
            assert!(round.waves.is_empty() && round.command.is_none());
            met.extend(round.node_fault.map(|found| format!("{found:?}")));
        }
        assert_eq!(
            met.len(),
            2 * (NodeFault::OF_STATE.len() + NodeFault::OF_NETWORK.len())
        );
    }

    #[test]
    fn every_loss_of_a_node_occurs_in_a_round_of_its_own() {
        let all = rounds(3, 3, Kind::value_variants());
        for loss in NodeLoss::ALL {
            let alone = Round {
                node_loss: Some(loss),
                ..Round::default()
            };
            assert!(all.contains(&alone));
            assert!(
                all.iter()
                    .all(|round| round.node_loss != Some(loss) || *round == alone)
            );
        }
    }

    #[test]
    fn interruptions_of_every_length_strike_one_host_and_all_in_rounds_of_their_own() {
        let all = rounds(3, 3, &[Kind::Interruption, Kind::Command]);
        for length in INTERRUPTIONS_MS.map(Duration::from_millis) {
            for member in [None, Some(0)] {
                assert!(all.contains(&Round {
                    disturbance: Some((Disturbance::Interruption(member), length)),
                    ..Round::default()
                }));
            }
        }
    }

    #[test]
    fn only_the_selected_kinds_occur_and_no_round_is_empty() {
        for round in rounds(5, 3, &[Kind::Pause]) {
            assert!(round.command.is_none() && !round.waves.is_empty());
            assert!(faults(&round).all(|(_, fault)| fault == Fault::Pause));
        }
        for round in rounds(5, 3, &[Kind::Command]) {
            assert!(round.command.is_some() && round.waves.is_empty());
        }
        assert!(
            rounds(5, 3, &[Kind::Recovery])
                .iter()
                .all(|round| round.recovery.is_some())
        );
    }
}
