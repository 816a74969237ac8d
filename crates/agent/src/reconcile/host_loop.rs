//! The host's loop: look, plan, carry out, tell; again at every change. Level-triggered: what
//! an interruption lost is planned again. What concerns khavip is carried out by its own loop.
//!
//! A component that is replaced may take fifteen seconds to end. Meanwhile the leader goes on to hear how the host is, and
//! whatever else ends is started again; all other changes wait.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use khactl_model::component::ComponentName;
use khactl_model::facts::{ComponentReport, ComponentState, Facts, HostReport};
use khactl_model::status::Problem;
use khactl_pki::LeafKind;
use khactl_plan::effect::Effect;
use khactl_plan::{Cx, HostPlan, Paths, crash_of, plan_host};
use khactl_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::backup::etcd_data;
use crate::bundle;
use crate::reconcile::executor::EffectExecutor;
use crate::reconcile::observe::{Looked, Observer};
use crate::reconcile::prober::Prober;
use crate::reconcile::{takeover, vip_loop};
use crate::state::agent::Agent;
use crate::state::current_spec::CurrentSpec;
use crate::state::node::Node;
use crate::state::views::HostView;
use crate::time;

/// While something is not ready the host is looked at so often.
const UNSETTLED: Duration = Duration::from_millis(100);
/// A settled host is looked at so often; reports to the leader keep this pace too.
const SETTLED: Duration = Duration::from_secs(1);
/// What effects brought about is looked at after so long; what never comes to rest turns no
/// faster.
const AFTER_EFFECTS: Duration = Duration::from_millis(20);
/// A failed effect is tried again after so long.
const AFTER_FAILURE: Duration = Duration::from_millis(500);
/// Logs are looked at for rotation so often.
const ROTATE_EVERY_MS: u64 = 10_000;

/// Starts the loop, and khavip's beside it.
pub(crate) fn spawn(agent: &Arc<Agent>, node: &Arc<Node>) {
    // Spreads restarts over the hosts; stays the same while this agent runs.
    let jitter = node
        .member
        .host_id
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .wrapping_add(time::boot_ms());
    vip_loop::spawn(agent, node, paths(agent), jitter);
    let host = HostLoop {
        agent: Arc::clone(agent),
        node: Arc::clone(node),
        executor: Arc::new(EffectExecutor::new(Arc::clone(agent), Arc::clone(node))),
        observer: Observer::default(),
        prober: Prober::spawn(&agent.tasks),
        paths: paths(agent),
        spec: CurrentSpec::default(),
        jitter,
        rotated_ms: 0,
    };
    let stopping = agent.tasks.stopping();
    agent.tasks.spawn("host loop", async move {
        tokio::select! {
            () = host.run() => {}
            () = stopping => {}
        }
    });
}

fn paths(agent: &Agent) -> Paths {
    let text = |path: &std::path::Path| path.to_string_lossy().trim_end_matches('/').to_owned();
    Paths {
        data: text(&agent.config.data_dir),
        run: text(&agent.config.run_dir),
        log: text(&agent.config.log_dir),
        etc: "/etc/khactl".to_owned(),
    }
}

struct HostLoop {
    agent: Arc<Agent>,
    node: Arc<Node>,
    executor: Arc<EffectExecutor>,
    observer: Observer,
    prober: Prober,
    paths: Paths,
    /// The spec in force, parsed once per revision.
    spec: CurrentSpec,
    jitter: u64,
    rotated_ms: u64,
}

impl HostLoop {
    async fn run(mut self) {
        let mut processes = self.agent.processes.changes();
        loop {
            processes.borrow_and_update();
            let pause = self.turn().await;
            let _ = tokio::time::timeout(pause, async {
                tokio::select! {
                    () = self.node.changed.notified() => {}
                    _ = processes.changed() => {}
                    () = self.prober.changed() => {}
                }
            })
            .await;
        }
    }

    /// One look, plan and its effects. Returns how long it may rest.
    async fn turn(&mut self) -> Duration {
        // Of what is ended then nothing is to be mended.
        if self.is_ending() {
            self.prober.rest();
            self.publish(HostView::default());
            return SETTLED;
        }
        let Some(mut view) = self.look().await else {
            return UNSETTLED;
        };
        let effects = view.plan.effects.iter();
        let effects: Vec<Effect> = effects
            .filter(|effect| !effect.is_khavips())
            .cloned()
            .collect();
        let had_effects = !effects.is_empty();
        let executor = Arc::clone(&self.executor);
        let mut at_work: BTreeSet<_> = effects.iter().filter_map(Effect::process).collect();
        let mut work = FuturesUnordered::new();
        work.push(execute(&executor, effects));
        let mut failures = Vec::new();
        while !work.is_empty() {
            tokio::select! {
                Some(failed) = work.next() => failures.extend(failed),
                () = self.tell_later(&mut view) => {
                    let starts = starts_beside(&view.plan.effects, &view.running(), &at_work);
                    if !starts.is_empty() && !self.is_ending() {
                        at_work.extend(starts.iter().filter_map(Effect::process));
                        work.push(execute(&executor, starts));
                    }
                }
            }
        }
        let failed = !failures.is_empty();
        if let Some(report) = &mut view.report {
            report.problems.extend(failures.iter().cloned());
        }
        view.failures.extend(failures);
        self.tell(&view).await;
        self.rotate_logs(time::boot_ms()).await;
        let settled = view.plan.components.iter().all(|(_, status)| {
            matches!(
                status.state(),
                ComponentState::Ready | ComponentState::Absent
            )
        });
        let mut pause = match (failed, had_effects, settled) {
            (true, _, _) => AFTER_FAILURE,
            (false, true, _) => AFTER_EFFECTS,
            (false, false, false) => UNSETTLED,
            (false, false, true) => SETTLED,
        };
        if let Some(wake_ms) = view.plan.wake {
            pause = pause.min(Duration::from_millis(
                wake_ms.saturating_sub(time::boot_ms()),
            ));
        }
        pause
    }

    /// The host was removed, or goes down.
    fn is_ending(&self) -> bool {
        self.node.membership.removed().is_some() || self.agent.processes.is_closed()
    }

    /// How the host is and what is to be done; `None` while it does not know what it is to be.
    async fn look(&mut self) -> Option<HostView> {
        // Before the state is copied: the copy then has the new address if the move is over.
        let moving = self.node.moving.borrow().clone();
        let state = self.node.state();
        let host = state.host_by_id(self.node.member.host_id).cloned()?;
        let (arguments, spec) = self.spec.on_host(&state, host.id)?;
        let sealing = self.node.sealing_keys.of(&state);
        let looked = Looked {
            spec: &spec,
            state: &state,
            host: &host,
            paths: &self.paths,
            vip: self.node.vip_view.borrow().clone(),
            etcd: self.node.etcd_view.borrow().clone(),
            sealing: &sealing,
        };
        let facts = self.observer.look(&self.agent, &self.prober, &looked).await;
        for (name, process) in &facts.processes {
            if facts.probes.get(name).is_some_and(|probe| probe.ready) {
                self.agent.processes.serves(*name, process.pid).await;
            }
        }
        let mut plan = plan_host(&Cx {
            spec: &spec,
            state: &state,
            host: &host,
            facts: &facts,
            paths: &self.paths,
            now_ms: time::boot_ms(),
            wall_s: time::wall_ms() / 1000,
            jitter: self.jitter,
        });
        let acknowledged = [
            looked.vip.keys_revision,
            self.node.leaf.borrow().keys_revision,
        ];
        let follows_keys =
            acknowledged == [state.keys.revision; 2] && !plan.effects.iter().any(writes_keys);
        let mut failures = looked.vip.failures.clone();
        // The plan is for the previous address.
        if let Some(problem) = moving {
            plan.effects.clear();
            failures.push(problem);
        }
        failures.extend(self.node.bundle_problem.borrow().clone());
        let mut report = report(host.id, arguments, &facts, &plan, &failures);
        report.unready |= self.agent.shutting_down.load(Ordering::Relaxed);
        report.problems.extend(self.spec.problem(&host.name));
        report.problems.extend(self.node.backup.problems());
        let comparison = self.node.etcd_view.borrow().comparison.clone();
        report.etcd_differs = comparison.is_some_and(|found| found.differs());
        report.shipped_until_ms = self.node.backup.shipped_until_ms();
        report.advisories = khactl_plan::backup::host_advisories(&host.name, &facts);
        report.advisories.extend(self.node.backup.advisories());
        report
            .problems
            .extend(self.node.workloads.host_problems.borrow().clone());
        let kept = khactl_raft::kept_store(&self.agent.config.data("raft"));
        report
            .advisories
            .extend(kept.map(|path| kept_store(&host.name, &path)));
        report.advisories.extend(bundle::former::advisory(
            &self.agent.config,
            &state,
            &host.name,
        ));
        report
            .advisories
            .extend(self.agent.metrics_faults.borrow().values().cloned());
        report
            .advisories
            .extend(self.node.monitoring.undelivered.borrow().clone());
        report.keys_revision = if follows_keys { state.keys.revision } else { 0 };
        report
            .next_bundle
            .clone_from(&self.node.next_bundle.borrow());
        report.etcd.clone_from(&looked.etcd.health);
        let space = khactl_host::network::disk_space(&self.agent.config.data("etcd"));
        report.etcd_free_bytes = space.ok().map(|space| space.free);
        report.etcd_data_bytes = Some(etcd_data::size(&self.agent.config));
        report.defragmented.clone_from(&facts.defragmented);
        report.restarts.clone_from(&host.restarts);
        report.steps.clone_from(&self.node.own_steps.borrow());
        report.full = self.node.raft.is_full();
        report
            .problems
            .extend(report.full.then(|| full_disk(&host.name)));
        self.tell_of_agent_leaf(&mut report);
        if let Some(vip) = &mut report.vip {
            self.node.identities.complete(&mut vip.fenced_components);
        }
        Some(HostView {
            plan,
            report: Some(report),
            failures,
        })
    }

    /// After a second looks again and tells: a host that says nothing while something is carried out would pass for lost.
    async fn tell_later(&mut self, view: &mut HostView) {
        time::pause(SETTLED).await;
        if let Some(now) = self.look().await {
            *view = now;
            self.tell(view).await;
        }
    }

    /// To whoever waits on this host, and to the leader.
    async fn tell(&self, view: &HostView) {
        self.publish(view.clone());
        if let Some(report) = view.report.clone() {
            self.tell_leader(report).await;
        }
    }

    /// Logs each component's transition once, and lets whoever waits see the view.
    fn publish(&self, view: HostView) {
        let before = self.node.host_view.borrow().plan.components.clone();
        for (name, status) in &view.plan.components {
            let from = before
                .iter()
                .find(|(n, _)| n == name)
                .map(|(_, s)| s.state());
            if from != Some(status.state()) {
                tracing::info!(
                    component = name,
                    from = ?from,
                    to = ?status.state(),
                    reason = status.why(),
                    "component changed"
                );
            }
        }
        self.node.host_view.send_replace(view);
    }

    /// The agent's own leaf is no component's: it is looked after beside the plan.
    fn tell_of_agent_leaf(&self, report: &mut HostReport) {
        let leaf = self.node.leaf.borrow();
        if let Some(not_after_s) = leaf.not_after_s {
            report
                .certificates
                .insert(LeafKind::Agent.name().to_owned(), not_after_s);
        }
        report.problems.extend(leaf.problem.clone());
    }

    async fn tell_leader(&self, report: HostReport) {
        match self.node.leader_address() {
            None => {
                let now_ms = time::boot_ms();
                self.node.fences.reported(&report, now_ms);
                let unready = self.node.heard(report, now_ms);
                // While nobody leads nobody tells, and what was told last counts until it is old.
                if self.node.raft.is_leader() {
                    self.node.learn_unready(unready, now_ms);
                    self.node
                        .backup
                        .learn_host(self.node.choose_backup_host(now_ms), now_ms);
                }
            }
            Some(leader) => {
                let Ok(json) = serde_json::to_string(&report) else {
                    return;
                };
                // What the answer tells the age of is not younger than this, however late the answer is read.
                let asked_ms = time::boot_ms();
                let told = self
                    .node
                    .peer(leader)
                    .report(time::within(
                        Duration::from_millis(500),
                        v1::ReportRequest { json },
                    ))
                    .await;
                match told {
                    Ok(answer) => {
                        let answer = answer.into_inner();
                        self.node.fences.learn(&answer.fences, asked_ms);
                        let unready = answer.unready.into_iter().collect();
                        self.node.learn_unready(unready, asked_ms);
                        let backup_host = Some(answer.backup_host).filter(|id| *id != 0);
                        self.node.backup.learn_host(backup_host, asked_ms);
                        if answer.shipped_until_ms > 0 {
                            self.node.backup.shipped(answer.shipped_until_ms);
                        }
                        self.node.membership.heard();
                    }
                    Err(error) => {
                        self.node.membership.missed(&error);
                        tracing::debug!(%error, "the leader did not accept this host's report");
                    }
                }
            }
        }
    }

    async fn rotate_logs(&mut self, now_ms: u64) {
        if now_ms < self.rotated_ms + ROTATE_EVERY_MS {
            return;
        }
        self.rotated_ms = now_ms;
        if let Err(error) = khactl_host::logs::rotate(&self.agent.config.log_dir).await {
            tracing::warn!(error = %crate::error::chain(&error), "logs were not rotated");
        }
    }
}

fn writes_keys(effect: &Effect) -> bool {
    matches!(
        effect,
        Effect::WriteFile { .. } | Effect::IssueCertificate { .. }
    )
}

/// The starts of those that have ended, but for those at whom something is at work: an etcd does not wait until an API server has
/// answered its last request.
fn starts_beside(
    planned: &[Effect],
    running: &BTreeSet<ComponentName>,
    at_work: &BTreeSet<ComponentName>,
) -> Vec<Effect> {
    let starts = |effect: &&Effect| {
        matches!(effect, Effect::EnsureProcess(process)
            if !effect.is_khavips() && !running.contains(&process.name) && !at_work.contains(&process.name))
    };
    planned.iter().filter(starts).cloned().collect()
}

/// Carries effects out, one after the other; gives what went wrong.
async fn execute(executor: &EffectExecutor, effects: Vec<Effect>) -> Vec<Problem> {
    let mut failures = Vec::new();
    let mut files_fail = false;
    let mut leaves_fail = false;
    for effect in effects {
        let file = matches!(
            effect,
            Effect::EnsureDirectory { .. } | Effect::WriteFile { .. }
        );
        let leaf = matches!(effect, Effect::IssueCertificate { .. });
        // A file may stand for one written before it, and a leader that did not answer will
        // not answer the next one either. What is another component's goes on.
        if (file && files_fail) || (leaf && leaves_fail) {
            continue;
        }
        if let Err(problem) = executor.execute(effect).await {
            tracing::warn!(code = problem.code, "{}", problem.text);
            failures.push(problem);
            files_fail |= file;
            leaves_fail |= leaf;
        }
    }
    failures
}

fn report(
    host_id: u64,
    arguments: u64,
    facts: &Facts,
    plan: &HostPlan,
    failures: &[Problem],
) -> HostReport {
    let components = plan
        .components
        .iter()
        .filter_map(|(name, status)| {
            let component = ComponentName::parse(name)?;
            let process = facts.processes.get(&component);
            Some(ComponentReport {
                name: component,
                state: status.state(),
                detail: status.why().to_owned(),
                pid: process.filter(|p| p.running).map(|p| p.pid),
                quick_exits: process.map_or(0, |p| p.quick_exits),
                ran_ms: process
                    .filter(|p| p.running)
                    .map_or(0, |p| time::boot_ms().saturating_sub(p.started_at_ms)),
                crash: crash_of(facts, component),
                mishaps: process.map(|p| p.mishaps.clone()).unwrap_or_default(),
            })
        })
        .collect();
    let certificates: BTreeMap<_, _> = facts
        .leaves
        .iter()
        .map(|(name, leaf)| (name.clone(), leaf.not_after_s))
        .collect();
    HostReport {
        host_id,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        machine: takeover::machine(),
        components,
        vip: facts.vip.clone(),
        problems: plan.problems.iter().chain(failures).cloned().collect(),
        certificates,
        arguments,
        outdated: plan.outdated.clone(),
        unready: facts
            .probes
            .get(&ComponentName::KubeApiserver)
            .is_some_and(|probe| probe.failing),
        etcd_generation: facts.etcd_generation,
        etcd_startup_hash: khactl_plan::startup_hash(facts),
        feature_level: khactl_plan::features::SUPPORTED_LEVEL,
        ..HostReport::default()
    }
}

fn kept_store(host: &str, path: &std::path::Path) -> Problem {
    Problem {
        code: khactl_plan::problem::REPLACED_DATA.to_owned(),
        host: host.to_owned(),
        text: format!(
            "{} contains a Raft store that a repair quarantined",
            path.display()
        ),
        advice: "delete it once you no longer need it to find the cause".to_owned(),
    }
}

fn full_disk(host: &str) -> Problem {
    Problem {
        code: "KHA3016".to_owned(),
        host: host.to_owned(),
        text: "the disk with the Raft store is full: this host cannot accept cluster changes".to_owned(),
        advice: "free disk space in khad's data directory (dataDir in khad.yaml, /var/lib/khactl by default)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_plan::effect::ProcessSpec;

    #[test]
    fn who_ended_is_started_while_another_is_replaced_and_nothing_else_is_touched() {
        use ComponentName::{Etcd, Khavip, KubeApiserver, KubeControllerManager, KubeScheduler};
        let ensure = |name| {
            Effect::EnsureProcess(ProcessSpec {
                name,
                program: "x".to_owned(),
                args: Vec::new(),
                env: Vec::new(),
                user: None,
                bundle: None,
            })
        };
        let planned = [
            Etcd,
            KubeApiserver,
            KubeControllerManager,
            KubeScheduler,
            Khavip,
        ];
        let running = BTreeSet::from([KubeControllerManager]);
        let at_work = BTreeSet::from([KubeApiserver]);
        let starts = starts_beside(&planned.map(ensure), &running, &at_work);
        assert_eq!(starts, [ensure(Etcd), ensure(KubeScheduler)]);
    }
}
