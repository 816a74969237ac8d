//! A simulated API server, with the real state machines that probe and check it.

use khactl_balancer::{CheckHistory, Failure, Health};
use khactl_model::component::ComponentName::KubeApiserver;
use khactl_model::health::Activity;
use khactl_model::spec::Probes;
use khactl_plan::health::{Meter, Samples};
use khactl_plan::{ProbeKind, Probing};
use std::collections::BTreeMap;
use std::time::Duration;

const CHECK_MS: u64 = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    /// With the time that a request takes.
    Serving(u64),
    /// It has no etcd quorum, and other hosts do not reach it.
    CutOff,
    Frozen,
    Stopped,
    Dead,
}

pub(super) struct Server {
    pub(super) condition: Condition,
    pub(super) started_ms: u64,
    pub(super) activity: Activity,
    pub(super) meter: Meter,
    pub(super) probing: Probing,
    probes_sent_ms: BTreeMap<ProbeKind, u64>,
    pub(super) readiness: Samples,
    pub(super) health: Health,
    pub(super) history: CheckHistory,
}

impl Server {
    pub(super) fn new(started_ms: u64, now_ms: u64) -> Self {
        Self {
            condition: Condition::Stopped,
            started_ms,
            activity: Activity::default(),
            meter: Meter::default(),
            probing: Probing::new(Probes::of(KubeApiserver), started_ms, now_ms),
            probes_sent_ms: BTreeMap::new(),
            readiness: Samples::default(),
            health: Health::new(2, 2),
            history: CheckHistory::default(),
        }
    }

    /// The balancer keeps its results, because it does not know of the new process.
    pub(super) fn restart(&mut self, started_ms: u64, now_ms: u64) {
        let old = std::mem::replace(self, Self::new(started_ms, now_ms));
        (self.health, self.history) = (old.health, old.history);
    }

    /// khad's probes.
    pub(super) fn probe(&mut self, sees_progress: bool, now_ms: u64) {
        for (kind, sent_ms) in self.probes_sent_ms.clone() {
            let busy_ms = self.probing.busy_timeout_ms(KubeApiserver, kind);
            let busy_ms = busy_ms.filter(|_| sees_progress && self.condition != Condition::Frozen);
            let limit_ms = busy_ms.unwrap_or(self.probing.spec(kind).unwrap().timeout_ms);
            let took_ms = match self.condition {
                Condition::Serving(ms) if now_ms >= sent_ms + ms => Some(ms),
                Condition::Serving(_) | Condition::Frozen
                    if now_ms < sent_ms + u64::from(limit_ms) =>
                {
                    continue;
                }
                Condition::CutOff if kind != ProbeKind::Readiness => Some(1),
                _ => None,
            };
            if let (ProbeKind::Readiness, Some(ms)) = (kind, took_ms) {
                self.readiness.succeed(u128::from(ms) * 1_000, now_ms);
            }
            self.probes_sent_ms.remove(&kind);
            self.probing
                .answered(kind, now_ms, took_ms.map(drop).ok_or_else(String::new));
        }
        while let Some((kind, _)) = self.probing.next().filter(|(_, due_ms)| *due_ms <= now_ms) {
            self.probing.asked(kind, now_ms);
            self.probes_sent_ms.insert(kind, now_ms);
            if kind == ProbeKind::Readiness {
                self.readiness.begin(now_ms);
            }
        }
    }

    /// The result of one of the balancer's checks.
    pub(super) fn check(&mut self, is_local: bool, now_ms: u64) {
        let (failure, took_ms) = match self.condition {
            Condition::Serving(ms @ ..CHECK_MS) => (None, ms),
            Condition::Serving(_) | Condition::Frozen => (Some(Failure::Silent), CHECK_MS),
            // It caches its check of etcd.
            Condition::CutOff if is_local => {
                (self.probing.fact().failing.then_some(Failure::NotReady), 0)
            }
            Condition::CutOff | Condition::Dead => (Some(Failure::Unreachable), CHECK_MS),
            Condition::Stopped => (Some(Failure::Broken), 0),
        };
        let changed = self.health.observe(failure.is_none());
        let [sent, now] = [now_ms - took_ms, now_ms].map(Duration::from_millis);
        self.history.note(sent, failure, changed, now);
    }
}
