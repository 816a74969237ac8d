//! Clears the Lease of this host's kube-controller-manager or kube-scheduler when its process exits.
//!
//! While the process runs, the Lease is read periodically, so that its holder is known before the next process starts. When the pidfd
//! or the process registry shows an exit, the Lease is read, evaluated and cleared, once per process.
//!
//! A process that has lost the leadership without noticing is killed.
//!
//! An impaired host stops a process that leads. It may be unable to clear the Lease itself, so once it has seen the exit it tells the
//! other hosts, and they clear it.

mod fenced;

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_vip::client::VipClient;
use khactl_errors::chain;
use khactl_host::leader_lease::{Cleared, ReadLease};
use khactl_model::automation::{Kill, Permit, kind};
use khactl_model::component::ComponentName;
use khactl_model::facts::ProcessFact;
use khactl_model::spec::{Mode, ValidSpec};
use khactl_plan::failover::takeover::{
    OwnExit, Refusal, StaleLeaderCheck, Verdict, attribution_blocker, evaluate_own_exit,
};

use super::machine;
use super::watched_lease::WatchedLease;

/// How often the Lease is read while the local process is or may be the leader. Until its identity is known, no other host can clear
/// its Lease if this host is lost. This also bounds how long a stale leader acts alongside its successor.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while another host's process is the leader. The local one may take over at any time. If this host is lost before that
/// is observed, the Lease has to expire.
const STANDBY_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The delay after an API server did not respond.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// After this long, the Lease has almost expired anyway.
const GIVE_UP_MS: u64 = 10_000;

/// Identifies a process by PID and start time.
type ProcessKey = (u32, u64);

/// Starts the task of one component.
pub(super) fn spawn(agent: &Arc<Agent>, member: &Arc<Member>, component: ComponentName) {
    let mut watcher = OwnLeaseWatcher {
        agent: Arc::clone(agent),
        member: Arc::clone(member),
        component,
        machine: machine(),
        spec: CurrentSpec::default(),
        lease: WatchedLease::of(component),
        current: None,
        stale_leader: StaleLeaderCheck::default(),
        led_elsewhere: false,
        leading: None,
        yielded: None,
        vip: VipClient::new(&agent.config.vip_socket()),
        started_ms: time::boot_ms(),
        handled: None,
    };
    // Check before the component can be restarted: an exit that happened while khad was down is still in the registry.
    let earlier_exit = watcher.dead();
    let name = match component {
        ComponentName::KubeControllerManager => "own controller-manager's Lease",
        _ => "own scheduler's Lease",
    };
    agent.tasks.spawn_until_stop(name, async move {
        watcher.run(earlier_exit).await;
    });
}

struct OwnLeaseWatcher {
    agent: Arc<Agent>,
    member: Arc<Member>,
    component: ComponentName,
    machine: String,
    /// The active spec, parsed once per revision.
    spec: CurrentSpec,
    lease: WatchedLease,
    /// The running process.
    current: Option<ProcessKey>,
    /// Detects that the running process has lost the leadership.
    stale_leader: StaleLeaderCheck<ProcessKey>,
    /// Another machine's process held the Lease at the last read.
    led_elsewhere: bool,
    /// The running process and the holder identity, if this machine held the Lease at the last read.
    leading: Option<(ProcessKey, String)>,
    /// The same for the process that is being stopped because this host is impaired.
    yielded: Option<(ProcessKey, String)>,
    vip: VipClient,
    /// A process that started after this time is new: neither this khad nor a previous one has reported it.
    started_ms: u64,
    /// The last process whose exit was handled.
    handled: Option<ProcessKey>,
}

impl OwnLeaseWatcher {
    async fn run(mut self, earlier_exit: Option<ProcessKey>) {
        if let Some(dead) = earlier_exit {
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
                STANDBY_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            };
            let dead = tokio::select! {
                dead = self.wait_for_exit() => Some(dead),
                _ = changes.changed() => None,
                () = self.wait_for_stop() => {
                    if let Err(error) = self.resume_or_kill().await {
                        tracing::debug!(component = %self.component, error, "the component was not resumed yet");
                    }
                    self.member.wakeups.vip.notify_one();
                    time::pause(RETRY_DELAY).await;
                    None
                }
                () = time::pause(pause) => {
                    if !self.yield_if_impaired() {
                        self.poll_lease().await;
                    }
                    None
                }
            };
            if let Some(dead) = dead {
                self.release(dead).await;
            }
        }
    }

    async fn read_lease(&mut self, spec: &ValidSpec) -> Result<Option<ReadLease>, String> {
        let port = spec.balancer.port;
        self.lease.read(&self.member.cluster, port).await
    }

    fn process(&self) -> Option<ProcessFact> {
        self.agent.processes.facts().remove(&self.component)
    }

    /// Returns a process whose exit has not been handled yet, and updates `current`.
    fn dead(&mut self) -> Option<ProcessKey> {
        let process = self.process()?;
        let key = key(&process);
        if process.running && self.handled != Some(key) {
            let before = self.current.replace(key);
            if process.started_at_ms > self.started_ms {
                self.started_ms = process.started_at_ms;
                self.exempt(&process);
            }
            return before.filter(|before| *before != key && self.handled != Some(*before));
        }
        self.current = None;
        (process.exit.is_some() && self.handled != Some(key)).then_some(key)
    }

    /// Waits for the running process to exit, using its pidfd, which signals before the registry does. Never returns if none is
    /// running.
    async fn wait_for_exit(&self) -> ProcessKey {
        let running = self.process().filter(|process| process.running);
        let watched = running.and_then(|process| {
            let (pid, descriptor) = self.agent.processes.descriptor(self.component)?;
            let key = key(&process);
            (pid == process.pid && self.handled != Some(key)).then_some((key, descriptor))
        });
        let Some((key, descriptor)) = watched else {
            return std::future::pending().await;
        };
        match khactl_sys::readable::readable(descriptor) {
            Ok(readable) => {
                // An error means that the runtime is shutting down, which stops this task too.
                let _ = readable.readable().await;
                key
            }
            // The registry will report the exit.
            Err(_) => std::future::pending().await,
        }
    }

    /// Reads the Lease, to know its holder before the next process starts and to learn the running process's holder identity.
    async fn poll_lease(&mut self) {
        let Some(current) = self.current else { return };
        let Some(spec) = self.spec() else { return };
        let read = match self
            .lease
            .read_cached(&self.member.cluster, spec.balancer.port)
            .await
        {
            Ok(Some(read)) => read,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(component = %self.component, error, "the Lease could not be read");
                return;
            }
        };
        let machine = read.lease.holder_host();
        let is_stale = self
            .stale_leader
            .is_stale(current, &read.lease, &self.machine);
        // Keep the short interval while a stale leader is alive.
        self.led_elsewhere = !is_stale && machine.is_some_and(|machine| machine != self.machine);
        self.leading = None;
        if is_stale {
            return self.kill_stale_leader(current, &spec).await;
        }
        if machine != Some(self.machine.as_str()) {
            self.exempt_if_standby(current, &spec).await;
            return self.clear_if_yielded(&read.lease.holder, &spec).await;
        }
        // Check after the read: if the process is still running, the holder cannot be a later process.
        let process = self.process();
        if let Some(process) = process.filter(|found| found.running && key(found) == current) {
            let identities = &self.member.identities;
            // No host clears a Lease that cannot be attributed, so its holder needs no fence.
            if self.is_attributable(&spec)
                && identities.seen(self.component, &process, &read.lease.holder)
            {
                self.member.wakeups.vip.notify_one();
            }
            self.leading = Some((current, read.lease.holder));
        }
    }

    /// Whether a holder with this machine's name can only be one of this host's processes.
    fn is_attributable(&self, spec: &ValidSpec) -> bool {
        let (state, armed) = (self.member.cluster.state(), self.member.fences.armed());
        state
            .host_by_id(self.member.cluster.record.host_id)
            .is_some_and(|host| {
                attribution_blocker(spec, self.component, host, &self.machine, &state, &armed)
                    .is_none()
            })
    }

    /// Begins to stop the running process if it leads on an impaired host, and returns whether it has. The host loop starts another.
    fn yield_if_impaired(&mut self) -> bool {
        let (health, own) = (self.member.health.current(), &self.member.cluster.record);
        let mut others = health
            .observations
            .iter()
            .filter(|(id, _)| !health.impaired.contains(id));
        let another_serves = others.any(|(_, (found, _))| found.up.api_ms > 0);
        let Some(cause) = health
            .active_cause(own.host_id)
            .filter(|_| another_serves)
            .filter(|cause| cause.affects_controllers())
        else {
            return false;
        };
        let (name, component) = (own.host_name.clone(), self.component);
        let leads = self
            .leading
            .as_ref()
            .is_some_and(|(key, _)| Some(*key) == self.current);
        if !leads || !self.spec().is_some_and(|spec| self.is_attributable(&spec)) {
            return false;
        }
        let evidence = cause.describe(&name, "the other hosts");
        let Some(permit) = self.member.permit(
            kind::StopImpairedController,
            &component.to_string(),
            &evidence,
        ) else {
            return false;
        };
        self.yielded = self.leading.take();
        self.stop_impaired(permit);
        true
    }

    fn stop_impaired(&self, permit: Permit<kind::StopImpairedController>) {
        let (name, component) = (&self.member.cluster.record.host_name, self.component);
        tracing::warn!(%component, "this host is impaired; restarting the component so that another one leads");
        self.member.acted(
            permit.untyped(),
            name,
            format!("{name} gave up the Lease of {component}"),
        );
        // The stop writes a record, which a stuck disk would hold up.
        let agent = Arc::clone(&self.agent);
        self.agent.tasks.spawn("stop an impaired leader", async move {
            if let Err(error) = agent.processes.stop_impaired(component, &permit).await {
                tracing::warn!(%component, error = chain(&error), "the component could not be stopped");
            }
        });
    }

    /// Clears the Lease of a holder that its own host has stopped.
    async fn clear_if_yielded(&mut self, holder: &str, spec: &ValidSpec) {
        let health = self.member.health.current();
        let mut observations = health.observations.values();
        if !observations.any(|(found, _)| found.stopped_holders.contains(holder)) {
            return;
        }
        if let Ok(Some(read)) = self.read_lease(spec).await
            && read.lease.holder == holder
            && !read.lease.coordinated
            && let Ok(Cleared::Done) = self
                .lease
                .clear(
                    &self.member,
                    &read,
                    &read.lease.resource_version,
                    "its impaired host has stopped it",
                )
                .await
        {
            tracing::info!(component = %self.component, holder, "its impaired host has stopped the leader; the Lease was cleared");
        }
    }

    /// Kills the running process if another machine's has taken over. Otherwise both would act until its renew deadline passes.
    async fn kill_stale_leader(&mut self, current: ProcessKey, spec: &ValidSpec) {
        if !self.is_attributable(spec) {
            return;
        }
        // The API server's cache may predate this process's acquisition of the Lease.
        let Ok(Some(read)) = self.read_lease(spec).await else {
            return;
        };
        if !self
            .stale_leader
            .is_stale(current, &read.lease, &self.machine)
        {
            return;
        }
        let why = format!("{} has taken over as leader", read.lease.holder);
        self.kill_replaced(current.0, &why).await;
    }

    async fn kill_replaced(&self, pid: u32, why: &str) {
        let (component, host) = (self.component, &self.member.cluster.record.host_name);
        let Some(permit) =
            self.member
                .permit(Kill::StopStaleController, &component.to_string(), why)
        else {
            return;
        };
        tracing::warn!(%component, pid, "{why}, and the component has not noticed; killing it");
        let processes = &self.agent.processes;
        if let Err(error) = processes
            .stop_hung(component, pid, Duration::ZERO, &permit)
            .await
        {
            tracing::warn!(%component, pid, error = chain(&error), "the stale leader could not be killed");
        } else {
            self.member.acted(
                permit,
                host,
                format!("{component} on {host} was killed, because it had lost its Lease"),
            );
        }
    }

    /// Clears the Lease of `dead`. The caller must have confirmed that the process has exited.
    async fn release(&mut self, dead: ProcessKey) {
        self.handled = Some(dead);
        self.current = None;
        let component = self.component;
        if let Some((_, holder)) = self.yielded.take_if(|(key, _)| *key == dead) {
            self.member
                .health
                .measurements()
                .stopped_holders
                .insert(component, holder);
        }
        let give_up_ms = time::boot_ms() + GIVE_UP_MS;
        loop {
            let attempt = match self.spec() {
                Some(spec) => self.attempt(&spec, dead).await,
                // The spec may not be available right after khad starts.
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
                    time::pause(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn attempt(&mut self, spec: &ValidSpec, dead: ProcessKey) -> Result<Outcome, String> {
        let read = self.read_lease(spec).await?;
        // Check after the read, so that any process that acquired the Lease earlier is either seen here or has exited too. A starting
        // process may already be running. Query it first, because processes move from starting to running.
        let starting = self.agent.processes.starting(self.component);
        let next = self
            .process()
            .filter(|process| process.running && key(process) != dead);
        let state = self.member.cluster.state();
        let Some(host) = state.host_by_id(self.member.cluster.record.host_id) else {
            return Err("this host is not in the cluster's state".to_owned());
        };
        let verdict = evaluate_own_exit(&OwnExit {
            spec,
            component: self.component,
            state: &state,
            host,
            armed: &self.member.fences.armed(),
            machine: &self.machine,
            history: self.lease.history(),
            next_started_ms: starting.or(next.map(|process| process.started_at_ms)),
        });
        let expected_version = match verdict {
            Verdict::Clear { resource_version } => resource_version,
            Verdict::Wait(refusal) => return Err(refusal.to_string()),
            Verdict::Leave(refusal) => return Ok(Outcome::Left(refusal)),
        };
        let Some(read) = read else {
            return Ok(Outcome::Changed);
        };
        match self
            .lease
            .clear(
                &self.member,
                &read,
                &expected_version,
                "the process has exited",
            )
            .await?
        {
            Cleared::Done => Ok(Outcome::Cleared(read.lease.holder)),
            Cleared::Conflict => Ok(Outcome::Changed),
        }
    }

    /// This host's effective spec. `None` unless it is a member of a cluster in managed mode.
    fn spec(&mut self) -> Option<Arc<ValidSpec>> {
        if self.member.membership.removed().is_some() {
            return None;
        }
        let state = self.member.cluster.state();
        self.spec
            .on_host(&state, self.member.cluster.record.host_id)
            .map(|(_, spec)| spec)
            .filter(|spec| spec.control_plane.mode == Mode::Managed)
    }
}

/// The result of one attempt to clear the Lease.
enum Outcome {
    /// Cleared; contains the former holder.
    Cleared(String),
    /// The Lease must not be cleared.
    Left(Refusal),
    /// The Lease was modified concurrently.
    Changed,
}

fn key(process: &ProcessFact) -> ProcessKey {
    (process.pid, process.started_at_ms)
}
