//! khavip's loop: starts it, tells it what to work with, and gives up what a dead one held. It waits for nothing else
//! of the host, neither for a disk that a component's start waits for nor for the leader, because the VIP does not
//! come back before.
//!
//! ```text
//!          started                fed                    ended (pidfd)
//! absent ──────────▶ starting ──────────▶ works ──────────────────────▶ dead
//!    ▲                                                                   │ khavip release (K2 to K5)
//!    └───────────────────── and only then (K6) ──────────────────────────┘
//! ```
//!
//! One that lives and does not answer is ended ([`Silence`]); from then on it is a dead one like any other.

use khactl_model::component::ComponentName;
use khactl_model::facts::{Facts, ProcessFact, VipFact, VipMeasured};
use khactl_model::state::{ClusterState, Key};
use khactl_plan::effect::{Effect, VipFeed};
use khactl_plan::{Cx, Paths, Silence, feed_digest, plan_khavip, vip_feed};
use prost::Message;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use crate::config::beside_khad;
use crate::error::{AgentError, chain, problem};
use crate::pki::health_client::HealthClient;
use crate::pki::issue;
use crate::pki::issue::LEASE_KEY;
use crate::reconcile::executor::EffectExecutor;
use crate::state::agent::Agent;
use crate::state::current_spec::CurrentSpec;
use crate::state::node::Node;
use crate::state::views::VipView;
use crate::time;
use crate::vip::client::{LeaseKeys, VipClient, request};
use crate::vip::health_ca::HealthCa;
use crate::vip::release::{LastWill, Outcome};
use crate::vip::spare_sockets::SpareSockets;

/// While khavip does not work with what it should.
const UNSETTLED: Duration = Duration::from_millis(100);
/// While it does.
const SETTLED: Duration = Duration::from_secs(1);
/// What effects brought about is looked at after so long.
const AFTER_EFFECTS: Duration = Duration::from_millis(10);
/// A failed effect is tried again after so long.
const AFTER_FAILURE: Duration = Duration::from_millis(500);

/// Answers of a majority come within a fifth of a second.
const ARMING_MS_MAX: u64 = 3_000;

/// So long after khavip killed a component the end of that comes to be on record.
const EXCUSED_FOR_MS: u64 = 5_000;

/// Since when khavip guards less than it was told to. A majority's answer arms it: until that is told, nobody may clear the
/// Lease of a controller here when this host is lost.
#[derive(Debug, Default)]
struct Arming(Option<u64>);

impl Arming {
    /// Whether its end is to be looked for; without a majority it does not come.
    fn goes_on(&mut self, lacks: bool, now_ms: u64) -> bool {
        if !lacks {
            self.0 = None;
            return false;
        }
        now_ms < *self.0.get_or_insert(now_ms) + ARMING_MS_MAX
    }
}

/// The release for one khavip, which a thread does once that has ended.
#[derive(Debug)]
struct Release {
    /// The process' id and when it was started.
    of: (u32, u64),
    /// `None`: it is done.
    outcome: Option<oneshot::Receiver<Outcome>>,
}

impl Release {
    /// Whether it is still to be done, or to be heard of.
    fn is_due(&self) -> bool {
        self.outcome.is_some()
    }
}

/// Starts the loop.
pub(crate) fn spawn(agent: &Arc<Agent>, node: &Arc<Node>, paths: Paths, jitter: u64) {
    let vip = VipLoop {
        agent: Arc::clone(agent),
        node: Arc::clone(node),
        executor: EffectExecutor::new(Arc::clone(agent), Arc::clone(node)),
        client: VipClient::new(&agent.config.vip_socket()),
        paths: Arc::new(paths),
        spec: CurrentSpec::default(),
        jitter,
        health_ca: HealthCa::default(),
        health_client: HealthClient::default(),
        last_will: LastWill::new(beside_khad("khavip"), agent.config.run_dir.clone()),
        spare: SpareSockets::default(),
        silence: Silence::default(),
        release: None,
        resumed: false,
        arming: Arming::default(),
    };
    let stopping = agent.tasks.stopping();
    agent.tasks.spawn("khavip loop", async move {
        tokio::select! {
            () = vip.run() => {}
            () = stopping => {}
        }
    });
}

struct VipLoop {
    agent: Arc<Agent>,
    node: Arc<Node>,
    executor: EffectExecutor,
    client: VipClient,
    paths: Arc<Paths>,
    /// The spec in force, parsed once per revision.
    spec: CurrentSpec,
    jitter: u64,
    health_ca: HealthCa,
    health_client: HealthClient,
    /// Made from this host's own copy of the state, so that an agent which has just started can release too.
    last_will: Arc<LastWill>,
    /// Of the khavip that runs.
    spare: SpareSockets,
    /// Of the same.
    silence: Silence,
    /// Of the khavip that runs, or of the last one.
    release: Option<Release>,
    /// What khavip knew when this khad began has been taken over.
    resumed: bool,
    arming: Arming,
}

impl VipLoop {
    async fn run(mut self) {
        let mut processes = self.agent.processes.changes();
        let node = Arc::clone(&self.node);
        loop {
            processes.borrow_and_update();
            let pause = self.turn().await;
            tokio::select! {
                () = self.released() => {}
                _ = processes.changed() => {}
                () = node.vip_changed.notified() => {}
                () = time::pause(pause) => {}
            }
        }
    }

    /// Has the khavip that runs released as soon as it ends, whatever this loop does then.
    fn await_end(&mut self, process: &ProcessFact) {
        let of = (process.pid, process.started_at_ms);
        if self.release.as_ref().is_some_and(|known| known.of == of) {
            return;
        }
        let descriptor = self.agent.processes.descriptor(ComponentName::Khavip);
        if let Some((_, end)) = descriptor.filter(|(pid, _)| *pid == process.pid) {
            let outcome = Some(self.last_will.at_end(Some(end)));
            self.release = Some(Release { of, outcome });
        }
    }

    /// Once for each khavip that has ended, as is on record.
    async fn release(&mut self, ended: &ProcessFact) {
        let of = (ended.pid, ended.started_at_ms);
        if self.release.as_ref().is_none_or(|known| known.of != of) {
            let outcome = Some(self.last_will.at_end(None));
            self.release = Some(Release { of, outcome });
        }
        if self.release.as_ref().is_some_and(Release::is_due) {
            self.released().await;
        }
    }

    /// Waits for the release of the khavip that ends; for ever if it is done.
    async fn released(&mut self) {
        let waited = self.release.as_mut();
        let Some((pid, outcome)) =
            waited.and_then(|release| Some((release.of.0, release.outcome.as_mut()?)))
        else {
            return std::future::pending().await;
        };
        match outcome.await {
            Ok(Ok(())) => tracing::info!(pid, "khavip exited; its resources were released"),
            Ok(Err(error)) => {
                tracing::warn!(pid, %error, "the resources of the exited khavip could not be released");
            }
            Err(_) => tracing::warn!(pid, "the cleanup after khavip's exit returned no result"),
        }
        if let Some(release) = &mut self.release {
            release.outcome = None;
        }
        // The next khavip need not wait for it.
        close(std::mem::take(&mut self.spare));
    }

    /// One look, plan and its effects. Returns how long it may rest.
    async fn turn(&mut self) -> Duration {
        if self.node.membership.removed().is_some() {
            return SETTLED;
        }
        // Before the state is copied: an epoch older than the confirmed read must not pass for confirmed (A8).
        let confirmed = self.node.confirmed.load(Ordering::Acquire);
        let state = self.node.state();
        let Some(host) = state.host_by_id(self.node.member.host_id).cloned() else {
            return UNSETTLED;
        };
        let Some(spec) = self.spec.of(&state) else {
            return UNSETTLED;
        };
        let processes = self.agent.processes.facts();
        let process = processes.get(&ComponentName::Khavip).cloned();
        let running = process.as_ref().filter(|process| process.running);
        let fact = if running.is_some() {
            self.client.status().await
        } else {
            None
        };
        let hung = running
            .and_then(|process| self.silence.asked(process, fact.is_some(), time::boot_ms()));
        if let Some(fact) = &fact {
            self.resume(&state, fact);
            self.excuse(fact.fenced_at_ms).await;
        }
        let khavip_outdated = running
            .zip(fact.as_ref())
            .is_some_and(|(process, fact)| is_outdated(process.pid, &fact.version));
        let facts = Facts {
            processes,
            khavip_outdated,
            probes: hung
                .map(|probe| (ComponentName::Khavip, probe))
                .into_iter()
                .collect(),
            vip: fact.clone(),
            health_ca: self.health_ca.look(&spec),
            confirmed,
            unready: self.node.unready.hosts(time::boot_ms()),
            ..Facts::default()
        };
        let paths = Arc::clone(&self.paths);
        let cx = Cx {
            spec: &spec,
            state: &state,
            host: &host,
            facts: &facts,
            paths: &paths,
            now_ms: time::boot_ms(),
            wall_s: time::wall_ms() / 1000,
            jitter: self.jitter,
        };
        let feed = vip_feed(&cx);
        self.prepare_last_will(&state, &feed);
        if let Some(process) = running {
            self.await_end(process);
        }
        self.follow_sockets().await;
        // K6: before the next one is started, which is planned below.
        if let Some(process) = process.as_ref().filter(|process| has_ended(process)) {
            self.release(process).await;
        }
        // This host goes down: khavip goes on with what it was told until it is ended, and no other follows it.
        if self.agent.processes.is_closed() {
            return SETTLED;
        }
        let plan = plan_khavip(&cx);
        let mut failures = Vec::new();
        let had_effects = !plan.effects.is_empty();
        for effect in plan.effects {
            let outcome = match effect {
                Effect::FeedVip(feed) => self
                    .feed(&state, &feed)
                    .await
                    .map_err(|refused| problem(&host.name, &refused)),
                effect => self.executor.execute(effect).await,
            };
            if let Err(problem) = outcome {
                tracing::warn!(code = problem.code, "{}", problem.text);
                failures.push(problem);
            }
        }
        let failed = !failures.is_empty();
        let armed = fact.as_ref().map_or(0, |fact| fact.fenced_components.len());
        let arming = self
            .arming
            .goes_on(armed < feed.fenced.len(), time::boot_ms());
        let settled = !arming && fact.as_ref().is_some_and(|fact| !fact.fed.is_empty());
        let current = fact
            .as_ref()
            .is_some_and(|fact| fact.fed == feed_digest(&feed));
        self.publish(VipView {
            keys_revision: if current { feed.keys_revision } else { 0 },
            fact,
            health_ca: facts.health_ca.clone(),
            failures,
        });
        let pause = match (failed, had_effects, settled) {
            (true, _, _) => AFTER_FAILURE,
            (false, true, _) => AFTER_EFFECTS,
            (false, false, false) => UNSETTLED,
            (false, false, true) => SETTLED,
        };
        match plan.wake {
            Some(wake_ms) => pause.min(Duration::from_millis(
                wake_ms.saturating_sub(time::boot_ms()),
            )),
            None => pause,
        }
    }

    /// Once: whom khavip keeps new connections from, a khad that was started anew does not give back to it before it has heard
    /// from the leader itself.
    fn resume(&mut self, state: &ClusterState, fact: &VipFact) {
        if std::mem::replace(&mut self.resumed, true) {
            return;
        }
        let hosts = state.hosts.values();
        let drained = hosts.filter(|host| fact.draining.contains(&host.name));
        let ids = drained.map(|host| host.id).collect();
        self.node.unready.learn(ids, time::boot_ms());
    }

    async fn feed(&mut self, state: &ClusterState, feed: &VipFeed) -> Result<(), AgentError> {
        let keys = self.lease_keys(state)?;
        let identity = self
            .health_client
            .pem(&self.node, feed.health.identity_day)?;
        self.client
            .feed(feed, &keys, identity)
            .await
            .map_err(|error| {
                AgentError::new(
                    "KHA3060",
                    "push the configuration to khavip",
                    chain(&error),
                    "see `khactl logs khavip`",
                )
            })
    }

    fn lease_keys(&self, state: &ClusterState) -> Result<LeaseKeys, AgentError> {
        let sealing = self.node.sealing_keys.of(state);
        let second = state.second_key(Key::Lease);
        let second = second.map(|key| issue::unseal(state, &sealing, LEASE_KEY, &key.sealed));
        Ok(LeaseKeys {
            active: issue::secret(state, &sealing, LEASE_KEY)?,
            second: second.transpose()?.unwrap_or_default(),
        })
    }

    fn prepare_last_will(&self, state: &ClusterState, feed: &VipFeed) {
        self.last_will.prepare(&feed_digest(feed), || {
            let keys = self.lease_keys(state).ok()?;
            let request = request(feed, &keys, "").ok()?;
            Some(Zeroizing::new(request.encode_to_vec()))
        });
    }

    /// So that the end of a killed khavip is not seen late.
    async fn follow_sockets(&mut self) {
        let Some((pid, pidfd)) = self.agent.processes.descriptor(ComponentName::Khavip) else {
            return;
        };
        let released = |release: &Release| release.of.0 == pid && !release.is_due();
        if self.release.as_ref().is_some_and(released) {
            return;
        }
        let mut spare = std::mem::take(&mut self.spare);
        let followed = tokio::task::spawn_blocking(move || {
            let closed = spare.follow(pid, pidfd);
            (spare, closed)
        });
        let (spare, closed) = followed.await.unwrap_or_default();
        self.spare = spare;
        // Meanwhile this loop would not see khavip end.
        if !closed.is_empty() {
            close(closed);
        }
    }

    /// Wakes the host's loop, which reports, at news; what is measured all the time is none.
    fn publish(&self, view: VipView) {
        let mut news = false;
        self.node.vip_view.send_modify(|known| {
            news = lasting(known.fact.as_ref()) != lasting(view.fact.as_ref())
                || known.health_ca != view.health_ca
                || known.keys_revision != view.keys_revision
                || known.failures != view.failures;
            *known = view;
        });
        if news {
            self.node.changed.notify_one();
        }
    }

    /// What khavip has killed did not fail.
    async fn excuse(&self, fenced_at_ms: u64) {
        let lately = fenced_at_ms > 0 && time::boot_ms() < fenced_at_ms + EXCUSED_FOR_MS;
        if !lately {
            return;
        }
        for name in [
            ComponentName::KubeControllerManager,
            ComponentName::KubeScheduler,
        ] {
            self.agent.processes.excuse(name, fenced_at_ms).await;
        }
    }
}

/// Packet sockets, on a thread that nobody waits for: the kernel takes its time.
fn close(sockets: impl Send + 'static) {
    drop(tokio::task::spawn_blocking(move || drop(sockets)));
}

fn lasting(fact: Option<&VipFact>) -> Option<VipFact> {
    fact.map(|fact| VipFact {
        measured: VipMeasured::default(),
        reason: String::new(),
        ..fact.clone()
    })
}

/// The registry has waited for the process' end, or has found none alive that carries its marks.
fn has_ended(process: &ProcessFact) -> bool {
    !process.running && process.exit.is_some()
}

/// Whether a restart would replace a khavip of another version than khad's. If the installed binary is the one that runs, it
/// would not, and restarts would never end.
fn is_outdated(pid: u32, version: &str) -> bool {
    let inode = |path: PathBuf| {
        std::fs::metadata(path)
            .ok()
            .map(|file| (file.dev(), file.ino()))
    };
    version != env!("CARGO_PKG_VERSION")
        && inode(format!("/proc/{pid}/exe").into())
            .zip(inode(crate::config::beside_khad("khavip")))
            .is_some_and(|(running, installed)| running != installed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_being_armed_is_looked_at_soon_and_not_for_ever() {
        let mut arming = Arming::default();
        assert!(!arming.goes_on(false, 10));
        assert!(arming.goes_on(true, 20) && arming.goes_on(true, 3_019));
        assert!(!arming.goes_on(true, 3_020));
        assert!(!arming.goes_on(false, 4_000) && arming.goes_on(true, 5_000));
    }
}
