//! The Lease of this host's own kube-controller-manager or kube-scheduler, cleared when its process has ended.
//!
//! ```text
//! running ── pidfd, or its end on record ──▶ dead ── read, judge, clear ──▶ seen to
//!    │ read now and then: whose identity was there before the next start        │
//!    ◀────────────────────────── the next one was started ──────────────────────┘
//! ```
//!
//! A process that leads no more, and does not know it, is ended.

use khactl_host::leader_lease::Cleared;
use khactl_model::component::ComponentName;
use khactl_model::facts::ProcessFact;
use khactl_model::spec::{Mode, ValidSpec};
use khactl_plan::takeover::{OwnEnd, Refusal, Reign, Verdict, doubt, judge_own};
use std::sync::Arc;
use std::time::Duration;

use super::machine;
use super::watched_lease::WatchedLease;
use crate::error::chain;
use crate::state::agent::Agent;
use crate::state::current_spec::CurrentSpec;
use crate::state::node::Node;
use crate::time;

/// So often the Lease is looked at while the process leads, or may: until its identity is known, nobody may clear its Lease when its
/// host is lost; and as long two may act where one has been replaced unnoticed.
const LEARN_EVERY: Duration = Duration::from_secs(1);
/// The same while another host's process leads: the one here may take over at any time, and whoever is lost sooner after that
/// than it was seen to lead leaves a Lease that runs out.
const LEARN_LATER: Duration = Duration::from_secs(3);
/// After an API server that did not answer.
const AGAIN: Duration = Duration::from_millis(100);
/// Later than this it has nearly run out.
const GIVE_UP_MS: u64 = 10_000;

/// A process: its id and when it was started.
type Key = (u32, u64);

/// Starts the task of one component.
pub(super) fn spawn(agent: &Arc<Agent>, node: &Arc<Node>, component: ComponentName) {
    let mut own = Own {
        agent: Arc::clone(agent),
        node: Arc::clone(node),
        component,
        machine: machine(),
        spec: CurrentSpec::default(),
        lease: WatchedLease::of(component),
        living: None,
        reign: Reign::default(),
        led_elsewhere: false,
        done: None,
    };
    // Before anything else starts the next one: what ended while there was no khad is still on record.
    let ended_before = own.dead();
    let stopping = agent.tasks.stopping();
    let name = match component {
        ComponentName::KubeControllerManager => "own controller-manager's Lease",
        _ => "own scheduler's Lease",
    };
    agent.tasks.spawn(name, async move {
        tokio::select! {
            () = own.run(ended_before) => {}
            () = stopping => {}
        }
    });
}

struct Own {
    agent: Arc<Agent>,
    node: Arc<Node>,
    component: ComponentName,
    machine: String,
    /// The spec in force, parsed once per revision.
    spec: CurrentSpec,
    lease: WatchedLease,
    /// The process that runs.
    living: Option<Key>,
    /// Whether that leads.
    reign: Reign<Key>,
    /// Another machine's process had the Lease when it was read last.
    led_elsewhere: bool,
    /// The dead one that was seen to last.
    done: Option<Key>,
}

impl Own {
    async fn run(mut self, ended_before: Option<Key>) {
        if let Some(dead) = ended_before {
            self.release(dead).await;
        }
        let mut changes = self.agent.processes.changes();
        loop {
            changes.borrow_and_update();
            if let Some(dead) = self.dead() {
                self.release(dead).await;
                continue;
            }
            let pause = if self.led_elsewhere {
                LEARN_LATER
            } else {
                LEARN_EVERY
            };
            let dead = tokio::select! {
                dead = self.end() => Some(dead),
                _ = changes.changed() => None,
                () = time::pause(pause) => {
                    self.learn().await;
                    None
                }
            };
            if let Some(dead) = dead {
                self.release(dead).await;
            }
        }
    }

    fn process(&self) -> Option<ProcessFact> {
        self.agent.processes.facts().remove(&self.component)
    }

    /// A process that has ended and was not seen to yet; keeps which one runs.
    fn dead(&mut self) -> Option<Key> {
        let process = self.process()?;
        let key = key(&process);
        if process.running && self.done != Some(key) {
            let before = self.living.replace(key);
            return before.filter(|before| *before != key && self.done != Some(*before));
        }
        self.living = None;
        (process.exit.is_some() && self.done != Some(key)).then_some(key)
    }

    /// Waits for the end of the process that runs: its pidfd tells before its end is on record. For ever if none does.
    async fn end(&self) -> Key {
        let running = self.process().filter(|process| process.running);
        let watched = running.and_then(|process| {
            let (pid, descriptor) = self.agent.processes.descriptor(self.component)?;
            let key = key(&process);
            (pid == process.pid && self.done != Some(key)).then_some((key, descriptor))
        });
        let Some((key, descriptor)) = watched else {
            return std::future::pending().await;
        };
        match khactl_sys::readable::readable(descriptor) {
            Ok(readable) => {
                // An error would be the runtime's end, in which this task ends as well.
                let _ = readable.readable().await;
                key
            }
            // Its end will be on record.
            Err(_) => std::future::pending().await,
        }
    }

    /// So that a holder is known from before the next process was started, and as which one this process leads.
    async fn learn(&mut self) {
        let Some(living) = self.living else { return };
        let Some(spec) = self.spec() else { return };
        let read = match self.lease.recall(&self.node, spec.balancer.port).await {
            Ok(Some(read)) => read,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(component = %self.component, error, "the Lease could not be read");
                return;
            }
        };
        let machine = read.lease.holder_host();
        let is_over = self.reign.is_over(living, &read.lease, &self.machine);
        // As long as it lives it is looked at soon again.
        self.led_elsewhere = !is_over && machine.is_some_and(|machine| machine != self.machine);
        if is_over {
            return self.depose(living, &spec).await;
        }
        if machine != Some(self.machine.as_str()) {
            return;
        }
        // After the answer: it still runs, hence no process that was started after it can have been seen.
        let process = self.process();
        if let Some(process) = process.filter(|found| found.running && key(found) == living) {
            let identities = &self.node.identities;
            identities.seen(self.component, &process, &read.lease.holder);
        }
    }

    /// Ends the process that runs if another machine's leads in its place: it would act beside that one until its renewals have
    /// failed for long enough.
    async fn depose(&mut self, living: Key, spec: &ValidSpec) {
        let state = self.node.state();
        let Some(host) = state.host_by_id(self.node.member.host_id) else {
            return;
        };
        let told = self.node.fences.armed();
        if doubt(spec, self.component, host, &self.machine, &state, &told).is_some() {
            return;
        }
        // The API server's memory may be older than this process' own Lease.
        let Ok(Some(read)) = self.lease.look(&self.node, spec.balancer.port).await else {
            return;
        };
        if !self.reign.is_over(living, &read.lease, &self.machine) {
            return;
        }
        let (component, pid) = (self.component, living.0);
        let why = format!("{} has taken over as leader", read.lease.holder);
        tracing::warn!(%component, pid, "{why}, and the component has not noticed; killing it");
        let processes = &self.agent.processes;
        if let Err(error) = processes
            .end_hung(component, pid, Duration::ZERO, &why)
            .await
        {
            tracing::warn!(%component, pid, error = chain(&error), "the stale leader could not be killed");
        }
    }

    /// The caller has the proof of death.
    async fn release(&mut self, dead: Key) {
        self.done = Some(dead);
        self.living = None;
        let component = self.component;
        let give_up_ms = time::boot_ms() + GIVE_UP_MS;
        loop {
            let attempt = match self.spec() {
                Some(spec) => self.attempt(&spec, dead).await,
                // Right after khad's start it may not have come yet.
                None => Err("this host's spec is not known".to_owned()),
            };
            match attempt {
                Ok(Outcome::Cleared(holder)) => {
                    tracing::info!(%component, pid = dead.0, holder, "the component has exited; its Lease was cleared");
                    return;
                }
                Ok(Outcome::Left(refusal @ (Refusal::Free | Refusal::HeldByAnother { .. }))) => {
                    tracing::debug!(%component, pid = dead.0, reason = %refusal, "the component's Lease is not held by the exited process");
                    return;
                }
                Ok(Outcome::Left(refusal)) => {
                    tracing::info!(%component, pid = dead.0, reason = %refusal, "the component's Lease was left to expire");
                    return;
                }
                Ok(Outcome::Changed) => {}
                Err(error) if time::boot_ms() >= give_up_ms => {
                    tracing::info!(%component, pid = dead.0, error, "the component's Lease was left to expire");
                    return;
                }
                Err(error) => {
                    tracing::debug!(%component, error, "the component's Lease was not cleared yet");
                    time::pause(AGAIN).await;
                }
            }
        }
    }

    async fn attempt(&mut self, spec: &ValidSpec, dead: Key) -> Result<Outcome, String> {
        let read = self.lease.look(&self.node, spec.balancer.port).await?;
        // After the look: whatever took the Lease before it is seen here, or has ended too. One that is being started may
        // run already; it is asked for first, since it becomes one that runs.
        let starting = self.agent.processes.starting(self.component);
        let next = self
            .process()
            .filter(|process| process.running && key(process) != dead);
        let state = self.node.state();
        let Some(host) = state.host_by_id(self.node.member.host_id) else {
            return Err("this host is not in the cluster's state".to_owned());
        };
        let verdict = judge_own(&OwnEnd {
            spec,
            component: self.component,
            state: &state,
            host,
            told: &self.node.fences.armed(),
            machine: &self.machine,
            sightings: self.lease.sightings(),
            next_started_ms: starting.or(next.map(|process| process.started_at_ms)),
        });
        let judged = match verdict {
            Verdict::Clear { resource_version } => resource_version,
            Verdict::Wait(refusal) => return Err(refusal.to_string()),
            Verdict::Leave(refusal) => return Ok(Outcome::Left(refusal)),
        };
        let Some(read) = read else {
            return Ok(Outcome::Changed);
        };
        match self.lease.clear(&read, &judged).await? {
            Cleared::Done => Ok(Outcome::Cleared(read.lease.holder)),
            Cleared::Conflict => Ok(Outcome::Changed),
        }
    }

    /// The spec as this host goes by it, while it runs such components.
    fn spec(&mut self) -> Option<Arc<ValidSpec>> {
        if self.node.membership.removed().is_some() {
            return None;
        }
        let state = self.node.state();
        self.spec
            .on_host(&state, self.node.member.host_id)
            .map(|(_, spec)| spec)
            .filter(|spec| spec.control_plane.mode == Mode::Managed)
    }
}

/// How an attempt ended.
enum Outcome {
    /// Of this holder.
    Cleared(String),
    /// It is not to be cleared.
    Left(Refusal),
    /// Somebody wrote to it meanwhile.
    Changed,
}

fn key(process: &ProcessFact) -> Key {
    (process.pid, process.started_at_ms)
}
