//! When a node is fenced, when its Pods are deleted, and when it returns.
//!
//! A Pod is deleted only if no boot of its node can run it, then or later. The power-off ends every boot that began before the
//! fence, and [`gate`] holds back every later one until the Pods are gone.

pub mod gate;
mod leases;
mod power;
pub mod restore;

use std::collections::BTreeMap;

use khactl_errors::codes;
use khactl_model::automation::Switch;
use khactl_model::nodes::{NodeFacts, NodeReport, Reach};
use khactl_model::spec::{ClusterSpec, FencingSpec};
use khactl_model::state::{ClusterState, FenceCommand, FenceStage, NodeFencing, Refused};

use super::has_kubelet;

pub use leases::Leases;
pub use power::{STARTING, advisory};

/// How long a node must be lost, and its kubelet's Lease unchanged, before it is powered off, unless the spec sets a longer `delay`.
pub const LOSS_MS: u64 = 15_000;
/// The reason of [`Verdict::Refused`] while the total of automatic fences is reached.
pub const AT_LIMIT: &str =
    "khactl has already powered off as many nodes as it may (spec.nodes.fencing.maxFenced)";
const CONSENTS_PER_ENTRY: usize = 200;
/// How long a node that is back waits for its volumes to be detached. The storage controller may be able to run only there.
pub const DETACH_WAIT_MS: u64 = 30_000;
/// How long Kubernetes' taint controller gets to evict a Pod, and to finish with one that is already terminating.
const EVICTION_WAIT_MS: u64 = 20_000;
const TERMINATING_WAIT_MS: u64 = 1_000;

/// Whether khactl deletes a Pod that has been under the taint for this long. The taint controller deletes by name, so it must go
/// first, or it would delete a StatefulSet's replacement.
pub fn is_deletion_due(is_terminating: bool, tainted_ms: u64) -> bool {
    tainted_ms >= EVICTION_WAIT_MS || (is_terminating && tainted_ms >= TERMINATING_WAIT_MS)
}

/// What the leader knows. Times are milliseconds of its CLOCK_BOOTTIME.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    pub spec: &'a ClusterSpec,
    pub state: &'a ClusterState,
    pub facts: &'a NodeFacts,
    pub now_ms: u64,
}

/// Whether the leader powers off a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It begins with this entry.
    Due(FenceCommand),
    /// It may, once it has more evidence or has finished with another node.
    Pending,
    /// It does not, for this reason.
    Refused(String),
}

/// What the API has of a fenced node. It must have been read while the fence had its current ID.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Remains {
    pub tainted: bool,
    /// The Pods that do not tolerate the taint.
    pub pods: usize,
    pub attachments: usize,
    /// For how long the node has been back without Pods.
    pub back_ms: u64,
    /// An API server may still list such a Pod from its cache, where a starting kubelet would find it.
    pub cached: bool,
}

/// The leader's next step for a fenced node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Keep the Node marked.
    Wait,
    /// Taint the Node, and delete the Pods that were read.
    Evacuate,
    Propose(FenceCommand),
    /// Remove the mark and the taint, and then propose this.
    Release(FenceCommand),
}

impl<'a> View<'a> {
    fn fencing(&self) -> &'a NodeFencing {
        &self.state.nodes.fencing
    }

    fn settings(&self) -> Option<&'a FencingSpec> {
        self.spec.nodes.as_ref()?.fencing.as_ref()
    }

    /// How long a node must be lost before it is powered off.
    pub fn delay_ms(&self) -> u64 {
        self.settings().map_or(LOSS_MS, FencingSpec::delay_ms)
    }

    fn report(&self, name: &str) -> Option<&'a NodeReport> {
        self.facts.report(name, self.now_ms)
    }

    /// Whether the node answers a member's probes, or reports although they fail.
    pub fn is_alive(&self, name: &str) -> bool {
        self.facts.reach(name) == Reach::Answers
    }

    /// For how long no member has reached the node. `None` if it is alive, or if that is not known.
    pub fn unreachable_ms(&self, name: &str) -> Option<u64> {
        match self.facts.reach(name) {
            Reach::Unreachable { since_ms, .. } => Some(self.now_ms.saturating_sub(since_ms)),
            Reach::Answers | Reach::Unknown => None,
        }
    }

    /// The entry that lets booted nodes start their kubelets, and that forgets those whose khanode no longer asks.
    pub fn consents(&self) -> Option<FenceCommand> {
        let fencing = self.fencing();
        let changes = self.facts.reports.iter().filter_map(|(name, (report, _))| {
            let boot = report.gated.then_some(&report.boot_id);
            let is_due = fencing.boots.get(name) != boot
                && self.state.nodes.records.contains_key(name)
                && !fencing.fences.contains_key(name);
            is_due.then(|| (name.clone(), boot.cloned()))
        });
        let boots: BTreeMap<_, _> = changes.take(CONSENTS_PER_ENTRY).collect();
        (!boots.is_empty()).then_some(FenceCommand::Consent { boots })
    }

    /// The entry that begins a fence, if the node supports one.
    pub fn begin(&self, name: &str, automatic: bool) -> Result<FenceCommand, Refused> {
        let record = self.state.nodes.records.get(name);
        let Some(record) = record.filter(|_| has_kubelet(self.spec, self.state, name)) else {
            return Err(Refused {
                code: codes::NODE_FENCE_UNSUPPORTED,
                wrong: format!("khactl runs no kubelet on {name}"),
                advice: "`khactl node list` shows the nodes that it runs".to_owned(),
            });
        };
        let boot_id = self.fencing().boots.get(name).ok_or_else(|| Refused {
            code: codes::NODE_FENCE_UNSUPPORTED,
            wrong: format!(
                "{name} may start its old Pods when it boots: its khanode is too old, or has not reported since the feature level \
                 was raised or the cluster was restored"
            ),
            advice: format!("power it off for good, and run `khactl remove {name} --powered-off`"),
        })?;
        Ok(FenceCommand::Begin {
            name: name.to_owned(),
            key_pin: record.key_pin.clone(),
            boot_id: boot_id.clone(),
            automatic,
        })
    }

    /// The entry for an operator's statement that the node is off.
    pub fn manual(&self, name: &str) -> Result<FenceCommand, Refused> {
        let begin = self.begin(name, false)?;
        if self.unreachable_ms(name).is_some() {
            return Ok(begin);
        }
        Err(Refused {
            code: codes::NODE_FENCE_ANSWERS,
            wrong: if self.is_alive(name) {
                format!("{name} answers, so it is not powered off")
            } else {
                format!("the members do not know yet whether {name} answers")
            },
            advice: format!(
                "power it off and run the command again; to move the Pods of a running node, run `khactl maintenance begin {name}`"
            ),
        })
    }

    /// Why the node is not powered off now, even if it is certainly lost.
    pub fn exemption(&self, name: &str) -> Option<String> {
        let state = self.state;
        let record = state.nodes.records.get(name);
        let cause = if self.settings().is_none() {
            "the spec has no fence command"
        } else if !Switch::LostNodes.is_on(self.spec, state.feature_level) {
            "spec.failover.lostNodes is `report`"
        } else if self.is_alive(name) {
            "it answers"
        } else if state.nodes.maintenance.contains_key(name) {
            "it is in maintenance"
        } else if state.reboot_from(name).is_some() {
            "it is being rebooted"
        } else if record.is_none_or(|record| record.stopping) {
            "it is being removed"
        } else if self.has_shutdown_grace(name) {
            "it has announced a shutdown, and spec.nodes.fencing.shutdownGrace has not passed"
        } else {
            return None;
        };
        Some(cause.to_owned())
    }

    /// Whether `maxFenced` nodes were fenced automatically and are not back in service.
    fn is_at_limit(&self) -> bool {
        let (fences, names) = (
            self.fencing().fences.values(),
            self.state.nodes.records.keys(),
        );
        let off = fences.filter(|fence| fence.automatic && fence.stage != FenceStage::Begun);
        let nodes = names.filter(|name| has_kubelet(self.spec, self.state, name));
        let limit = self.settings().and_then(|settings| settings.max_fenced);
        off.count() >= limit.map_or_else(|| (nodes.count() / 10).max(1), usize::from)
    }

    /// `obstacle` says why a quorum or an operation forbids it.
    pub fn automatic(&self, name: &str, leases: &Leases, obstacle: Option<String>) -> Verdict {
        if let Some(cause) = self.exemption(name).or(obstacle) {
            return Verdict::Refused(cause);
        }
        let begin = match self.begin(name, true) {
            Ok(begin) => begin,
            Err(refused) => return Verdict::Refused(refused.wrong),
        };
        if self.facts.mass_loss {
            return Verdict::Refused("too many nodes seem lost at once".to_owned());
        }
        let Reach::Unreachable {
            since_ms,
            answered_before,
        } = self.facts.reach(name)
        else {
            return Verdict::Pending;
        };
        let fences = &self.fencing().fences;
        // The leader that began the fence had seen an answer.
        let resumes = fences
            .get(name)
            .is_some_and(|fence| fence.automatic && fence.stage == FenceStage::Begun);
        if !answered_before
            && !resumes
            && let Some(cause) = self.excuse_of_unseen(name, since_ms)
        {
            return Verdict::Refused(cause.to_owned());
        }
        if !fences.contains_key(name) && self.is_at_limit() {
            return Verdict::Refused(AT_LIMIT.to_owned());
        }
        let is_busy = fences.iter().any(|(other, fence)| {
            other == name || (fence.automatic && fence.stage == FenceStage::Begun)
        });
        let quiet_ms = leases
            .unchanged_ms(name, self.now_ms)
            .min(self.facts.silent_ms(name, self.now_ms))
            .min(self.now_ms.saturating_sub(since_ms));
        if quiet_ms < self.delay_ms() || (is_busy && !resumes) {
            return Verdict::Pending;
        }
        Verdict::Due(begin)
    }

    /// Whether a fenced node is back, and has confirmed that it runs nothing.
    pub fn is_back(&self, name: &str) -> bool {
        let report = self.report(name);
        self.is_alive(name) && report.is_some_and(|report| report.stopped)
    }

    pub fn step(&self, name: &str, remains: Remains) -> Step {
        let Some(fence) = self.fencing().confirmed(name) else {
            return Step::Wait;
        };
        let is_back = self.is_back(name);
        // A node that answers was perhaps never off, so its Pods stay until it has stopped them.
        if !is_back && self.unreachable_ms(name).is_none() {
            return Step::Wait;
        }
        let (name, id) = (name.to_owned(), fence.id);
        let awaits_volumes = remains.attachments > 0 && remains.back_ms < DETACH_WAIT_MS;
        let stage = match fence.stage {
            FenceStage::Returning if is_back && remains.pods == 0 => {
                return Step::Release(FenceCommand::Release { name, id });
            }
            FenceStage::Returning => FenceStage::Off,
            _ if remains.pods > 0 || !remains.tainted => return Step::Evacuate,
            _ if is_back && !awaits_volumes && !remains.cached => FenceStage::Returning,
            _ => return Step::Wait,
        };
        Step::Propose(FenceCommand::Advance { name, id, stage })
    }
}
