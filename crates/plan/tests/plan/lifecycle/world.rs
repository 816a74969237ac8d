//! The fake cluster with its data and its backups, round by round.

use khactl_model::command::{Advance, Command, OperationKind, StepState};
use khactl_model::component::ComponentName::{Etcd, KubeApiserver};
use khactl_model::facts::HostReport;
use khactl_model::state::{Key, READ_KEYS, Role};
use khactl_plan::cluster::agreement;
use khactl_plan::effect::Effect;
use khactl_plan::operation::RotationTask;
use khactl_plan::{ClusterCx, Plan};
use std::collections::BTreeMap;

use super::actions::Request;
use super::backups::Target;
use super::data::{self, Data, hosts, name};
use super::{Checked, Defect, ensure};
use crate::engine::unready_hosts;
use crate::fake::{FakeCluster, spec};

const ROUND_S: u32 = 5;
/// More than a finalized upgrade, a rotation and a restore take together.
const ROUNDS_MAX: usize = 600;

#[derive(Clone)]
pub(super) struct World {
    pub cluster: FakeCluster,
    pub data: Data,
    pub target: Target,
    /// The host whose API server exits whenever it starts.
    pub broken_api_server: Option<u64>,
    defect: Option<Defect>,
}

impl World {
    pub(super) fn new(defect: Option<Defect>) -> Self {
        let mut cluster = FakeCluster::new(spec("v1.34.3"));
        cluster.propose(Command::SetSecret(data::secret(
            Key::Encryption.name(),
            "key-0",
        )));
        (2..=3).for_each(|number| cluster.admit(number, Role::ControlPlane));
        cluster.settle(200, |_| 1);
        let mut world = Self {
            data: Data::new(&cluster, defect),
            target: Target::new(&cluster, defect),
            cluster,
            broken_api_server: None,
            defect,
        };
        world.rounds(15).unwrap();
        world
    }

    pub(super) fn skip(&mut self, seconds: u32) {
        let (cluster, ms) = (&mut self.cluster, u64::from(seconds) * 1000);
        cluster.wall_s += i64::from(seconds);
        cluster.pass(ms);
        cluster
            .unheard_ms
            .retain(|host, _| cluster.silent.contains(host));
        cluster
            .unheard_ms
            .values_mut()
            .for_each(|unheard_ms| *unheard_ms += ms);
        let differs = !self.data.suspects.is_empty();
        cluster.outvoted_for_ms = if differs {
            cluster.outvoted_for_ms + ms
        } else {
            0
        };
    }

    pub(super) fn lose_agent(&mut self, host: u64) {
        self.cluster.silent.insert(host);
        self.cluster.unheard_ms.insert(host, 0);
        if self.cluster.leader_id == host {
            let all = hosts(&self.cluster);
            let next = all.iter().find(|other| **other > host).unwrap_or(&all[0]);
            self.cluster.elect(*next);
        }
    }

    pub(super) fn stop_processes(&mut self, host: u64) {
        self.cluster
            .facts
            .get_mut(name(host))
            .unwrap()
            .processes
            .clear();
    }

    /// The member that an action's number stands for.
    pub(super) fn member(&self, number: u64) -> u64 {
        let all = hosts(&self.cluster);
        all[usize::try_from(number - 1).unwrap() % all.len()]
    }

    /// Whether Raft keeps its quorum without another host. Nothing is planned without one.
    pub(super) fn tolerates_loss(&self) -> bool {
        let cluster = &self.cluster;
        let staying = cluster
            .state
            .hosts
            .values()
            .filter(|host| host.removal.is_none());
        let voters = staying.filter(|host| cluster.raft.voters.contains(&host.id));
        cluster.silent.is_empty() && voters.count() >= 3
    }

    pub(super) fn heal(&mut self) {
        self.cluster.silent.clear();
        self.cluster.nodes.silent.clear();
        self.cluster.nodes.budget_blocks = false;
        self.cluster.state.nodes.maintenance.clear();
        self.cluster.etcd_health.clear();
        self.cluster.reported_levels.clear();
        (
            self.broken_api_server,
            self.target.hangs,
            self.target.lacks_room,
        ) = (None, false, false);
    }

    pub(super) fn rounds(&mut self, count: u8) -> Checked {
        (0..count).try_for_each(|_| self.round().map(drop))
    }

    /// Each agent acts and reports once, and then the leader acts. True if the leader did anything.
    fn round(&mut self) -> Result<bool, String> {
        self.skip(ROUND_S);
        self.cluster.nodes_act();
        self.elect_etcd_leader();
        let mut reports = BTreeMap::new();
        for id in hosts(&self.cluster) {
            if self.cluster.silent.contains(&id) {
                continue;
            }
            if let Some(vip) = &mut self.cluster.facts.get_mut(name(id)).unwrap().vip {
                vip.holder = Some(self.cluster.leader_id);
            }
            let host = self.cluster.host(name(id)).clone();
            self.cluster.take_defragmentation_turn(&host);
            let mut plan = self.cluster.plan(name(id));
            if self.defect == Some(Defect::IgnoresMissedTurn) {
                plan.outdated.clear();
            }
            reports.insert(id, (self.cluster.report(&host, &plan), 100));
            for effect in &plan.effects {
                self.data.carry_out(&mut self.cluster, id, effect)?;
            }
            if self.broken_api_server == Some(id) && self.cluster.runs(name(id), KubeApiserver) {
                let exits = self.cluster.facts[name(id)].processes[&KubeApiserver].quick_exits;
                self.cluster.exit(name(id), KubeApiserver, exits + 1);
            }
        }
        self.elect_etcd_leader();
        if self.compares(&reports) {
            self.data.compare(&self.cluster);
        }
        let mut effects = self.plan_cluster(&reports).effects;
        effects.retain(|effect| !self.is_suppressed(effect));
        for effect in &effects {
            let leader = self.cluster.leader_id;
            self.data.carry_out(&mut self.cluster, leader, effect)?;
        }
        let members = hosts(&self.cluster);
        self.cluster.silent.retain(|host| members.contains(host));
        self.run_rotation_task();
        self.data.serve(&self.cluster)?;
        self.target.back_up(&mut self.cluster, &mut self.data)?;
        Ok(!effects.is_empty())
    }

    /// The condition of the agent's comparison loop.
    fn compares(&self, reports: &BTreeMap<u64, (HostReport, u64)>) -> bool {
        !self.data.suspects.is_empty()
            || agreement::is_needed(
                &self.cluster.state,
                reports,
                khactl_plan::health::Health::none(),
            )
    }

    fn plan_cluster(&self, reports: &BTreeMap<u64, (HostReport, u64)>) -> Plan {
        let has_quorum = !data::quorum(&self.cluster).is_empty();
        self.cluster.with_reports(reports, |cx| {
            let etcd_members = cx.etcd_members.filter(|_| has_quorum);
            self.cluster.plan_for(&ClusterCx {
                etcd_members,
                etcd_hashes: cx.etcd_hashes.filter(|_| self.compares(reports)),
                ..*cx
            })
        })
    }

    /// Without a quorum, neither etcd nor an API server is ready.
    fn elect_etcd_leader(&mut self) {
        let voters = data::quorum(&self.cluster);
        if let Some(last) = voters
            .last()
            .filter(|_| !voters.contains(&self.cluster.etcd_leader))
        {
            self.cluster.etcd_leader = *last;
        }
        for host in hosts(&self.cluster)
            .into_iter()
            .filter(|host| !voters.contains(host))
        {
            for (component, probe) in &mut self.cluster.facts.get_mut(name(host)).unwrap().probes {
                probe.ready &= !matches!(component, Etcd | KubeApiserver);
            }
        }
    }

    fn is_suppressed(&self, effect: &Effect) -> bool {
        let Effect::Propose(Command::RecordStep {
            operation,
            state: StepState::Done,
            ..
        }) = effect
        else {
            return false;
        };
        self.defect == Some(Defect::RestoreAwaitsAllHosts)
            && self.cluster.state.operations[operation].kind == OperationKind::Restore
            && unready_hosts(&self.cluster) > 0
    }

    /// What the leader's agent does in the step `reencrypt`.
    fn run_rotation_task(&mut self) {
        let cluster = &mut self.cluster;
        let Some((operation, record)) = cluster.state.running(OperationKind::Rotate) else {
            return;
        };
        let from = record.steps.len() as u64;
        if record.paused || RotationTask::of(record).is_none() || !self.data.reencrypt(cluster) {
            return;
        }
        if cluster.state.running(OperationKind::Restore).is_none() {
            cluster.propose(Command::SetSecret(data::secret(READ_KEYS, "")));
        }
        let advance = Advance {
            operation,
            from,
            step: String::new(),
            cursor: None,
            components: Vec::new(),
        };
        cluster.propose(Command::AdvanceOperation(advance));
    }

    fn is_healthy(&self) -> bool {
        let cluster = &self.cluster;
        cluster.state.running_operations().next().is_none()
            && data::servers(cluster) == hosts(cluster)
            && self.data.is_replicated(cluster)
            && unready_hosts(cluster) == 0
    }

    /// Runs until the cluster is healthy, or until the leader has done nothing for longer than any of its timeouts.
    fn settle(&mut self) -> Checked {
        let mut idle = 0;
        for _ in 0..ROUNDS_MAX {
            idle = if self.round()? { 0 } else { idle + 1 };
            match idle {
                1.. if self.is_healthy() => return Ok(()),
                8 => self.skip(60),
                12 => self.skip(3_700),
                16 => return Ok(()),
                _ => {}
            }
        }
        Err(format!(
            "convergence: the leader never rests: {:?}",
            self.cluster.plan_cluster()
        ))
    }

    /// While the faults last, each unfinished operation is reported. Afterwards the cluster becomes healthy, unless it reports
    /// damage that no majority can repair.
    pub(super) fn finish(&mut self) -> Checked {
        self.converge()?;
        self.rounds(2)?;
        self.target.check_restores()?;
        self.target.check_range_is_whole()
    }

    fn converge(&mut self) -> Checked {
        self.settle()?;
        let problems = self.plan_cluster(&self.cluster.reports()).problems;
        for (id, record) in self.cluster.state.running_operations() {
            let names_it = problems
                .iter()
                .any(|found| found.text.starts_with(&format!("operation {id} ")));
            ensure(names_it || !record.note.is_empty(), || {
                format!("convergence: {record:?} waits without a problem")
            })?;
        }
        self.heal();
        // The operator follows the advice in the status. A component that has only just recovered can pause an operation once more.
        for _ in 0..2 {
            if self.is_healthy() {
                return Ok(());
            }
            Request::Pause(false).apply(self);
            for found in self.plan_cluster(&self.cluster.reports()).problems {
                if found.advice == format!("run `khactl repair {}`", found.host) {
                    let answer = self.cluster.force_repair(&found.host);
                    ensure(answer.is_ok(), || {
                        format!("convergence: the advice is refused: {found:?}")
                    })?;
                }
            }
            self.settle()?;
        }
        let plan = self.plan_cluster(&self.cluster.reports());
        let reports_damage = plan
            .problems
            .iter()
            .any(|found| ["KHA3262", "KHA3294"].contains(&found.code.as_str()));
        let is_explained = reports_damage && self.data.is_damaged(&self.cluster);
        ensure(self.is_healthy() || is_explained, || {
            format!("convergence: the cluster stays unhealthy: {plan:?}")
        })
    }
}
