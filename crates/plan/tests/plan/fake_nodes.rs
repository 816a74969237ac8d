//! The fake cluster's node agents, drains and reboots.

use khactl_errors::{Phrase, Quoted, codes};
use khactl_model::command::{Command, OperationKind};
use khactl_model::component::ComponentName::{Etcd, Khavip};
use khactl_model::nodes::{NodeConfig, NodeFacts, NodeObject, NodeReport};
use khactl_model::state::{FenceCommand, NodeRecord, TurnCommand};
use khactl_model::status::Problem;
use khactl_plan::operation::{RebootSelection, RestartVerdict, begin_reboot, confirm_reboot};
use std::collections::{BTreeMap, BTreeSet};

use crate::commands::Answer;
use crate::fake::{FakeCluster, parse};

/// A configuration with which no kubelet becomes healthy.
pub(crate) const BROKEN: &str = "broken";
/// A configuration on which only [`FakeNodes::intolerant`] nodes fail.
pub(crate) const REJECTED: &str = "rejected";

#[derive(Clone, Default)]
pub(crate) struct FakeNodes {
    pub(crate) facts: NodeFacts,
    /// The configuration that each node runs.
    pub(crate) configs: BTreeMap<String, String>,
    /// The members and nodes that have rebooted, in that order.
    pub(crate) rebooted: Vec<String>,
    pub(crate) reboot_required: BTreeSet<String>,
    pub(crate) silent: BTreeSet<String>,
    /// Their Nodes are not Ready, although their agents report them as healthy.
    pub(crate) not_ready: BTreeSet<String>,
    /// They fail on the configuration [`REJECTED`], and return to their previous one.
    pub(crate) intolerant: BTreeSet<String>,
    /// They report that they have rejected it.
    pub(crate) rejecting: BTreeSet<String>,
    /// The workloads that were evicted from them do not recover.
    pub(crate) short: BTreeSet<String>,
    /// No drain completes.
    pub(crate) budget_blocks: bool,
    /// The members' reboot command has no effect.
    pub(crate) command_fails: bool,
    /// The test itself takes the nodes through a restore.
    pub(crate) stay_unsettled: bool,
}

impl FakeNodes {
    pub(crate) fn boot_id(&self, name: &str) -> String {
        format!(
            "boot-{}",
            self.rebooted.iter().filter(|other| *other == name).count()
        )
    }

    pub(crate) fn configure(&mut self, id: &str) {
        self.facts.configs.base = Some(NodeConfig {
            id: id.to_owned(),
            ..NodeConfig::default()
        });
    }

    pub(crate) fn running(&self, id: &str) -> usize {
        self.configs.values().filter(|config| *config == id).count()
    }
}

impl FakeCluster {
    /// Adds `spec.nodes`, and nodes that run the configuration `first`. A name may be a member's.
    pub(crate) fn add_nodes(&mut self, names: &[&str], max_unavailable: u16) {
        let mut tree = serde_json::to_value(&self.spec).unwrap();
        tree["spec"]["nodes"] =
            serde_json::json!({"bundle": "/nodes", "maxUnavailable": max_unavailable});
        self.spec = parse(&tree.to_string());
        self.state.specs.last_mut().unwrap().yaml = self.spec.to_yaml().into();
        for (name, octet) in names.iter().zip(1_u8..) {
            let record = NodeRecord {
                address: [10, 77, 1, octet].into(),
                key_pin: String::new(),
                pod_cidrs: Vec::new(),
                admitted_at_ms: 0,
                stopping: false,
            };
            self.state.nodes.records.insert((*name).to_owned(), record);
            self.nodes
                .configs
                .insert((*name).to_owned(), "first".to_owned());
        }
        self.nodes.configure("first");
        self.report_nodes();
    }

    pub(crate) fn reboot(&mut self, selection: &RebootSelection<'_>) -> Answer {
        if self.state.running(OperationKind::Reboot).is_some() {
            return Err(codes::OPERATION_ALREADY_RUNNING);
        }
        match self.as_leader(|cx| begin_reboot(cx, selection)) {
            Ok(command) => command.map_or(Ok(0), |command| self.try_propose(command)),
            Err(RestartVerdict::Interrupts(_)) => Err(codes::INTERRUPTION_NOT_CONFIRMED),
            Err(_) => Err(codes::REBOOT_UNSAFE),
        }
    }

    pub(crate) fn reboot_all(&mut self) -> Answer {
        self.reboot(&RebootSelection::default())
    }

    pub(crate) fn set_maintenance(&mut self, name: &str, active: bool) {
        self.propose(Command::from(TurnCommand::SetMaintenance {
            name: name.to_owned(),
            active,
        }));
    }

    /// Drains complete, the hosts do what their turns ask for, and the nodes report.
    pub(crate) fn nodes_act(&mut self) {
        if let Some(restore) = self.state.nodes.fencing.restore
            && self.spec.nodes.is_some()
            && !self.nodes.stay_unsettled
        {
            self.propose(FenceCommand::Settle { id: restore.id }.into());
        }
        let mut turns = self.state.nodes.turns.clone();
        for (name, turn) in &turns {
            let cause = self
                .nodes
                .short
                .contains(name)
                .then(|| format!("a Pod of {name} is missing"));
            self.nodes
                .facts
                .shortfalls
                .insert(name.clone(), (turn.operation, cause));
        }
        turns.retain(|name, _| self.state.node_turn(name).is_some());
        for name in turns.keys() {
            let (nodes, pool) = (self.spec.nodes.as_ref(), self.state.pool_of(name));
            let limit = nodes.map_or(1, |nodes| {
                nodes.max_unavailable_for(pool, |of| self.state.worker_count(of))
            });
            assert!(turns.len() <= usize::from(limit), "{turns:?}");
        }
        for (name, turn) in turns {
            assert!(turn.drained || !turn.started, "{name} starts with its Pods");
            let operation = turn.operation;
            if !turn.drained
                && !self.nodes.budget_blocks
                && !self.state.operations[&operation].paused
            {
                self.propose(TurnCommand::Drained { operation, name }.into());
            } else if turn.started && !self.is_silent(&name) {
                if self.state.node_switches(&name) {
                    // A switch takes as long as the leader waits for it to settle.
                    if self.wall_ms() - turn.since_ms < 15_000 {
                        self.wall_s += 15;
                    }
                    let id = self.wanted_id(&name).unwrap();
                    if id == REJECTED && self.nodes.intolerant.contains(&name) {
                        self.nodes.rejecting.insert(name);
                    } else {
                        self.nodes.rejecting.remove(&name);
                        self.nodes.configs.insert(name, id);
                    }
                } else if turn.reboot_from == Some(self.nodes.boot_id(&name)) {
                    self.obey_reboot(name);
                }
            }
        }
        self.report_nodes();
    }

    pub(crate) fn wanted_id(&self, name: &str) -> Option<String> {
        Some(self.nodes.facts.configs.of(&self.state, name)?.id.clone())
    }

    fn is_silent(&self, name: &str) -> bool {
        self.nodes.silent.contains(name)
            || self
                .state
                .hosts
                .get(name)
                .is_some_and(|host| self.silent.contains(&host.id))
    }

    fn obey_reboot(&mut self, name: String) {
        if self.state.hosts.contains_key(&name) {
            if self.nodes.command_fails
                || self
                    .as_leader(|cx| confirm_reboot(cx, &name, &self.nodes.boot_id(&name)))
                    .is_err()
            {
                return;
            }
            self.facts.get_mut(&name).unwrap().processes.clear();
            let up = self.state.hosts.keys().filter(|other| {
                !self.is_silent(other) && self.runs(other, Etcd) && self.runs(other, Khavip)
            });
            assert!(
                self.state.hosts.len() < 3 || up.count() >= 2,
                "the reboot of {name} costs the quorum"
            );
        }
        self.nodes.rebooted.push(name);
    }

    fn report_nodes(&mut self) {
        for (name, config_id) in self.nodes.configs.clone() {
            if self.is_silent(&name) {
                continue;
            }
            let (boot_id, healthy) = (self.nodes.boot_id(&name), config_id != BROKEN);
            let object = NodeObject {
                ready: healthy && !self.nodes.not_ready.contains(&name),
                boot_id: boot_id.clone(),
                ..NodeObject::default()
            };
            let mut report = NodeReport {
                boot_id,
                reboot_required: self.nodes.reboot_required.contains(&name),
                can_reboot: true,
                config_id,
                fetched_id: self.wanted_id(&name).unwrap_or_default(),
                healthy,
                ..NodeReport::default()
            };
            if self.nodes.rejecting.contains(&name) {
                REJECTED.clone_into(&mut report.rejected_id);
                report.problems.push(Problem {
                    code: codes::NODE_HOST_CONFIG_REJECTED.to_owned(),
                    host: name.clone(),
                    subject: String::new(),
                    text: format!(
                        "the kubelet exited: {}",
                        Quoted::new(Phrase::PortInUse, "secret")
                    ),
                    advice: String::new(),
                });
            }
            self.nodes
                .facts
                .objects
                .get_or_insert_default()
                .insert(name.clone(), object);
            self.nodes.facts.reports.insert(name, (report, self.now_ms));
        }
    }
}
