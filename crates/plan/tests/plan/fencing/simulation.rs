//! Three machines, and one StatefulSet Pod whose copies would write to one volume. Machines lose power, boot, pause and are cut off;
//! probes lag; fence commands fail and hang; the Pod is evicted; etcd is restored, also by a leader that knows no fence. Every step of
//! a leader's work on a fence may be delayed by minutes, which is what a deposed leader amounts to.
//! The whole site loses power, its machines boot early or late, and the cluster is recovered.
//! Machines announce shutdowns that may never happen, and the leader powers fenced machines on.

use khactl_model::nodes::{Desired, NodeFacts, Reach, StatefulPods};
use khactl_model::state::{FenceCommand, FenceStage, NodeFence, NodeFencing, PowerCommand};
use khactl_plan::nodes::fencing::gate::{self, Permission};
use khactl_plan::nodes::fencing::restore::{
    CatchUp, Restored, RestoredPod, StoredPods, holds_kubelet,
};
use khactl_plan::nodes::fencing::{Remains, Step, Verdict};
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::{Leader, NAMES};

const FAULTY_S: u64 = 2_000;
const CALM_S: u64 = 600;
const GRACE_S: u64 = 40;
/// As in khad.
const BEGIN_TIMEOUT_MS: u64 = 15_000;

/// A defense that is turned off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Control {
    NoGate,
    NoMark,
    TrustsFailedCommand,
    NoBarrier,
    KeepsRestoredPods,
    ControllerStaysOn,
    NoHold,
    NoReportOfDisk,
    NoGrace,
    TrustsAnnouncement,
    PowersOnWithPods,
    ForgetsPowerOns,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Violation {
    RunsTwice,
    /// A restore has deleted a Pod whose data is on a node that had reported.
    DeletedUnmoved,
    FencedInGrace,
    /// The node still had its Pod, or a restore was unsettled.
    PoweredOnEarly,
    PoweredOnTooOften,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Link {
    #[default]
    Whole,
    /// It reaches the Kubernetes API, but neither probes nor khanode's calls pass.
    OnlyApi,
    Cut,
}

#[derive(Debug, Default)]
struct Machine {
    /// When it booted, which also serves as the boot ID. `None`: it is off.
    booted_ms: Option<u64>,
    link: Link,
    paused: bool,
    desired: Desired,
    has_consent: bool,
    has_stopped: bool,
    /// The UID of the Pod whose container runs.
    runs: Option<u64>,
    /// The UID of the Pod whose data the kubelet's directory has.
    on_disk: Option<u64>,
    /// It has reported since the last restore.
    has_reported: bool,
    /// After a power cut of the site, it boots at this time.
    boots_at_ms: u64,
    lease: u64,
    /// When it announced a shutdown, unless it has reported since.
    announced_ms: Option<u64>,
    /// Since the last restore.
    power_ons: u64,
    /// Its kubelet is restarting.
    blind_until_ms: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Node {
    version: u64,
    marked: bool,
    tainted: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Etcd {
    /// Its UID and its node.
    pod: Option<(u64, usize)>,
    nodes: [Node; 3],
}

/// The next step of a leader's work on one node.
enum Task {
    /// With the time limit of a manual fence.
    Begin(FenceCommand, Option<u64>),
    Mark(u64, Option<u64>),
    PowerOff(u64),
    CountPowerOn(PowerCommand),
    PowerOn,
    Propose(FenceCommand),
    /// With the leader's knowledge at that time, if it skips the barrier.
    Read(NodeFence, Option<Box<Leader>>),
    Decide(NodeFence, Option<Box<Leader>>, Etcd),
    Write(Step, Etcd),
}

struct World {
    random: TestRng,
    control: Option<Control>,
    leader: Leader,
    machines: [Machine; 3],
    etcd: Etcd,
    backup: Option<Etcd>,
    /// When each is due, and its node.
    tasks: Vec<(u64, usize, Task)>,
    catch_up: Option<CatchUp>,
    serial: u64,
    deletions: u64,
    /// The API is down until the recovery at this time.
    recovery_ms: Option<u64>,
    holds: u64,
    power_ons: u64,
    violation: Option<Violation>,
}

impl World {
    fn new(seed: u64, control: Option<Control>) -> Self {
        let bytes = seed.to_le_bytes().repeat(4);
        Self {
            random: TestRng::from_seed(RngAlgorithm::ChaCha, &bytes),
            control,
            leader: Leader::new(seed.is_multiple_of(2)),
            machines: Default::default(),
            etcd: Etcd::default(),
            backup: None,
            tasks: Vec::new(),
            catch_up: None,
            serial: 0,
            deletions: 0,
            recovery_ms: None,
            holds: 0,
            power_ons: 0,
            violation: None,
        }
    }

    fn with_power(seed: u64, control: Option<Control>) -> Self {
        Self {
            leader: Leader::new(true)
                .with_power(&format!(", maxFenced: 2, shutdownGrace: {GRACE_S}s")),
            ..Self::new(seed, control)
        }
    }

    fn check(&mut self, is_violated: bool, violation: Violation) {
        self.violation = self.violation.or(is_violated.then_some(violation));
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.next_u64() % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn schedule(&mut self, index: usize, task: Task) {
        let stalls = self.leader.now_ms < FAULTY_S * 1_000 && self.one_in(12);
        let limit_s = if stalls { 300 } else { 3 };
        let due_ms = self.leader.now_ms + self.below(limit_s) * 1_000;
        self.tasks.push((due_ms, index, task));
    }

    fn power_off(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        (machine.booted_ms, machine.runs) = (None, None);
        (machine.paused, machine.has_consent, machine.has_stopped) = (false, false, false);
    }

    fn inject(&mut self, index: usize) {
        let (now_ms, choice) = (self.leader.now_ms, self.below(300));
        let machine = &mut self.machines[index];
        match choice {
            _ if now_ms < machine.boots_at_ms => {}
            _ if now_ms == machine.boots_at_ms => machine.booted_ms = Some(now_ms),
            0..3 => self.power_off(index),
            3..15 => machine.booted_ms = machine.booted_ms.or(Some(now_ms)),
            15 => machine.link = Link::Cut,
            16 => machine.link = Link::OnlyApi,
            17 => (machine.link, machine.paused) = (Link::Cut, machine.booted_ms.is_some()),
            18..23 => (machine.link, machine.paused) = (Link::Whole, false),
            23..53 if machine.booted_ms.is_none() => {
                if let Ok(begin) = self.leader.view().manual(NAMES[index]) {
                    self.schedule(index, Task::Begin(begin, Some(now_ms + BEGIN_TIMEOUT_MS)));
                }
            }
            53 => self.back_up_or_restore(),
            54 | 55 if machine.link != Link::Cut => self.evict(index),
            56 | 57 => self.announce(index),
            _ => {}
        }
    }

    /// The machine goes down, or its shutdown hangs while its Pod keeps writing.
    fn announce(&mut self, index: usize) {
        let (now_ms, last) = (
            self.leader.now_ms,
            self.leader.facts.reports.get_mut(NAMES[index]),
        );
        let Some((report, at_ms)) = last.filter(|(_, at_ms)| *at_ms + 1_000 >= now_ms) else {
            return;
        };
        report.shutting_down = self.control != Some(Control::NoGrace);
        self.machines[index].announced_ms = Some(*at_ms);
        if self.one_in(2) {
            self.power_off(index);
        } else {
            self.machines[index].link = Link::Cut;
        }
    }

    fn consider_power_on(&mut self, index: usize, mut remains: Remains) {
        let fencing = &mut self.leader.state.nodes.fencing;
        let is_early = remains.pods > 0 || fencing.restore.is_some();
        match self.control {
            Some(Control::PowersOnWithPods) => (remains.pods, remains.tainted) = (0, true),
            Some(Control::ForgetsPowerOns) => fencing.power.attempts_ms.clear(),
            _ => {}
        }
        let wall_ms = self.leader.now_ms.cast_signed();
        if let Some(command) = self.leader.view().power_on(NAMES[index], remains, wall_ms) {
            self.check(is_early, Violation::PoweredOnEarly);
            self.schedule(index, Task::CountPowerOn(command));
        }
    }

    /// The survivor has the newest data, or that of the last backup.
    fn cut_power_or_recover(&mut self) {
        let now_ms = self.leader.now_ms;
        if self.recovery_ms.take_if(|at_ms| now_ms >= *at_ms).is_some() {
            let lags = self.one_in(3);
            self.restore(self.backup.filter(|_| lags).unwrap_or(self.etcd));
        } else if now_ms < FAULTY_S * 1_000 && self.one_in(1_000) {
            for index in 0..NAMES.len() {
                self.power_off(index);
                let limit_s = if self.one_in(3) { 200 } else { 20 };
                self.machines[index].boots_at_ms = now_ms + (1 + self.below(limit_s)) * 1_000;
            }
            self.tasks.clear();
            self.recovery_ms = Some(now_ms + self.below(90) * 1_000);
        }
    }

    fn api_serves(&self) -> bool {
        let restore = self.leader.state.nodes.fencing.restore;
        self.recovery_ms.is_none() && restore.is_none_or(|restore| restore.pruned)
    }

    /// The kubelet stops the Pod, and then deletes it.
    fn evict(&mut self, index: usize) {
        if self.api_serves() && self.etcd.pod == self.machines[index].runs.zip(Some(index)) {
            (self.etcd.pod, self.machines[index].runs) = (None, None);
        }
    }

    fn back_up_or_restore(&mut self) {
        match self.backup.take() {
            Some(backup) => self.restore(backup),
            None => self.backup = Some(self.etcd),
        }
    }

    fn restore(&mut self, backup: Etcd) {
        self.etcd = backup;
        let mut fences = self.leader.state.nodes.fencing.fences.clone();
        if self.one_in(2) {
            self.leader.state.nodes.fencing = NodeFencing::default();
            self.leader.facts = NodeFacts::default();
            self.tasks.clear();
            fences.clear();
        }
        // A restore in place keeps the fences, with its own ID.
        let id = self.leader.restore().id;
        for fence in fences.values_mut() {
            fence.id = id;
        }
        self.leader.state.nodes.fencing.fences = fences;
        self.catch_up = None;
        // The API servers are stopped, which ends the requests on their way.
        self.tasks
            .retain(|(_, _, task)| !matches!(task, Task::Write(..)));
        for index in 0..NAMES.len() {
            self.serial += 1;
            self.etcd.nodes[index].version = self.serial;
            self.machines[index].has_reported = false;
            self.machines[index].announced_ms = None;
            self.machines[index].power_ons = 0;
            self.machines[index].blind_until_ms = self.leader.now_ms + (3 + self.below(20)) * 1_000;
        }
    }

    fn run_machine(&mut self, index: usize) {
        let (name, now_ms) = (NAMES[index], self.leader.now_ms);
        let (syncs, probed, api_serves) = (self.one_in(2), self.one_in(2), self.api_serves());
        let (machine, leader) = (&mut self.machines[index], &mut self.leader);
        let is_reached = machine.booted_ms.is_some() && machine.link == Link::Whole;
        if probed && !is_reached && leader.facts.reach(name) == Reach::Answers {
            leader.lose(name, now_ms, true);
        }
        let Some(booted_ms) = machine.booted_ms.filter(|_| !machine.paused) else {
            return;
        };
        let (boot_id, node) = (booted_ms.to_string(), self.etcd.nodes[index]);
        let sees_api = api_serves && machine.link != Link::Cut && now_ms >= machine.blind_until_ms;
        let obeys = self.control != Some(Control::NoGate);
        let is_reached = is_reached && self.recovery_ms.is_none();
        if is_reached {
            machine.desired.hold_kubelet = holds_kubelet(&leader.state, name);
            machine.desired.gate = gate::of(&leader.spec, &leader.state, name);
            machine.desired.stop = leader.state.holds_node(name);
        }
        machine.has_consent |=
            match gate::permission(&machine.desired, &boot_id, now_ms - booted_ms) {
                Permission::Granted => true,
                Permission::UnlessMarked if obeys => sees_api && !node.marked,
                _ => !obeys,
            };
        machine.has_stopped = machine.desired.stop;
        let is_held = machine.desired.holds_kubelet();
        let has_kubelet = machine.has_consent
            && !machine.has_stopped
            && (!is_held || self.control == Some(Control::NoHold));
        if machine.has_stopped {
            machine.runs = None;
        } else if has_kubelet && sees_api && syncs {
            let own = self
                .etcd
                .pod
                .filter(|(_, bound)| *bound == index)
                .map(|(uid, _)| uid);
            // A kubelet admits no Pod under the taint.
            machine.runs = own.filter(|_| !node.tainted || machine.runs == own);
            machine.on_disk = machine.runs;
            machine.lease += 1;
        }
        if is_reached {
            let reports_disk = is_held && self.control != Some(Control::NoReportOfDisk);
            let on_disk = machine.on_disk.filter(|_| reports_disk);
            machine.has_reported = true;
            machine.announced_ms = None;
            let pods = StatefulPods {
                on_disk: on_disk.iter().map(u64::to_string).collect(),
                restore: leader.state.unsettled_restore_name().unwrap_or_default(),
                uids: machine.runs.iter().map(u64::to_string).collect(),
                complete: true,
            };
            leader.hear(name, &boot_id, |report| {
                report.stateful_pods = Some(pods);
                report.awaits_consent = !machine.has_consent;
                report.stopped = machine.has_stopped;
                report.healthy = has_kubelet && sees_api;
            });
        }
    }

    fn run_statefulset(&mut self) {
        let is_off = self.leader.state.nodes.fencing.restore.is_some()
            && self.control != Some(Control::ControllerStaysOn);
        if is_off || !self.api_serves() {
            return;
        }
        let index = usize::try_from(self.below(3)).unwrap();
        // The scheduler may not have seen the taint yet.
        if self.etcd.pod.is_none() && (!self.etcd.nodes[index].tainted || self.one_in(4)) {
            self.serial += 1;
            self.etcd.pod = Some((self.serial, index));
        }
    }

    fn run_leader(&mut self, index: usize) {
        let (name, now_ms) = (NAMES[index], self.leader.now_ms);
        let lease = self.machines[index].lease.to_string();
        self.leader.leases.observe(name, Some(lease), now_ms);
        if self.recovery_ms.is_some() || !self.one_in(4) {
            return;
        }
        if let Some(consent) = self.leader.view().consents() {
            self.leader.apply(consent);
        }
        if let Some(shutdowns) = self.leader.view().shutdowns() {
            self.leader.apply(shutdowns);
        }
        let fencing = &self.leader.state.nodes.fencing;
        let is_stray = self.leader.view().is_alive(name);
        match (fencing.fences.get(name).cloned(), self.leader.verdict(name)) {
            (Some(fence), _) if fence.stage != FenceStage::Begun => {
                let skips = self.control == Some(Control::NoBarrier);
                let stale = skips.then(|| Box::new(self.leader.clone()));
                self.schedule(index, Task::Read(fence, stale));
            }
            (_, Verdict::Due(begin)) if self.one_in(3) => {
                let announced_ms = self.machines[index].announced_ms;
                let has_grace = announced_ms.is_some_and(|at_ms| now_ms < at_ms + GRACE_S * 1_000);
                self.check(has_grace, Violation::FencedInGrace);
                self.schedule(index, Task::Begin(begin, None));
            }
            (Some(NodeFence { id, .. }), Verdict::Refused(_)) if self.one_in(8) => {
                let name = name.to_owned();
                self.schedule(index, Task::Propose(FenceCommand::Cancel { name, id }));
            }
            (None, _) if is_stray && self.etcd.nodes[index].marked => {
                self.write_node(index, false, false);
            }
            _ => {}
        }
    }

    fn settle_restore(&mut self) {
        let Some(restore) = self.leader.state.nodes.fencing.restore else {
            return;
        };
        let (id, prunes) = (restore.id, self.one_in(5));
        let view = self.leader.view();
        if restore.pruned {
            let progress = self
                .catch_up
                .get_or_insert_with(|| CatchUp::new(restore, &view));
            for (index, name) in NAMES.into_iter().enumerate() {
                let own = self.etcd.pod.iter().filter(|(_, bound)| *bound == index);
                let found = Restored {
                    pod_uids: own.map(|(uid, _)| uid.to_string()).collect(),
                    tainted: self.etcd.nodes[index].tainted,
                };
                progress.observe(&view, name, &found);
            }
            if progress.is_complete(&view) {
                self.leader.apply(FenceCommand::Settle { id });
            }
        } else if prunes {
            self.prune();
            self.leader.apply(FenceCommand::Pruned { id });
        }
    }

    fn prune(&mut self) {
        let Some((uid, index)) = self.etcd.pod else {
            return;
        };
        let pod = RestoredPod::Readable {
            uid: uid.to_string(),
            node: NAMES[index].to_owned(),
        };
        let stored = StoredPods {
            pods: [("db-0".to_owned(), pod)].into(),
            uids: [uid.to_string()].into(),
            ..StoredPods::default()
        };
        let (deleted, held) = self.leader.view().prune(&stored);
        self.holds += u64::from(!held.nodes.is_empty());
        self.leader.apply(super::note(&held));
        if !deleted.is_empty() && self.control != Some(Control::KeepsRestoredPods) {
            let machine = &self.machines[index];
            let is_unmoved = machine.has_reported
                && machine.on_disk == Some(uid)
                && !self.leader.state.holds_node(NAMES[index]);
            self.check(is_unmoved, Violation::DeletedUnmoved);
            self.etcd.pod = None;
        }
    }

    fn write_node(&mut self, index: usize, marked: bool, tainted: bool) {
        self.serial += 1;
        self.etcd.nodes[index] = Node {
            version: self.serial,
            marked: marked && self.control != Some(Control::NoMark),
            tainted: tainted && self.control != Some(Control::NoMark),
        };
    }

    fn perform(&mut self, index: usize, task: Task) -> Option<Task> {
        let (name, now_ms) = (NAMES[index], self.leader.now_ms);
        let confirm = |id| {
            let (name, stage) = (name.to_owned(), FenceStage::Off);
            Task::Propose(FenceCommand::Advance { name, id, stage })
        };
        match task {
            Task::Begin(command, limit_ms) => {
                Some(Task::Mark(self.leader.apply(command)?, limit_ms))
            }
            Task::Mark(id, limit_ms) => {
                self.write_node(index, true, self.etcd.nodes[index].tainted);
                match limit_ms {
                    Some(limit_ms) => (now_ms <= limit_ms).then(|| confirm(id)),
                    None => Some(Task::PowerOff(id)),
                }
            }
            Task::CountPowerOn(command) => {
                self.leader.apply(command)?;
                self.machines[index].power_ons += 1;
                self.check(
                    self.machines[index].power_ons > 3,
                    Violation::PoweredOnTooOften,
                );
                Some(Task::PowerOn)
            }
            Task::PowerOn => {
                let machine = &mut self.machines[index];
                if machine.booted_ms.is_none() && now_ms > machine.boots_at_ms {
                    machine.booted_ms = Some(now_ms);
                    self.power_ons += 1;
                }
                None
            }
            Task::PowerOff(id)
                if self.control == Some(Control::TrustsAnnouncement)
                    && self.machines[index].announced_ms.is_some() =>
            {
                Some(confirm(id))
            }
            Task::PowerOff(id) => {
                // It succeeds, takes effect without saying so, or does nothing.
                let outcome = self.below(4);
                if outcome < 3 {
                    self.power_off(index);
                }
                let trusts = self.control == Some(Control::TrustsFailedCommand);
                (outcome < 2 || trusts).then(|| confirm(id))
            }
            Task::Propose(command) => {
                self.leader.apply(command);
                None
            }
            Task::Read(fence, stale) => Some(Task::Decide(fence, stale, self.etcd)),
            Task::Decide(fence, stale, read) => {
                let leader = stale.as_deref().unwrap_or(&self.leader);
                let remains = Remains {
                    tainted: read.nodes[index].tainted || self.control == Some(Control::NoMark),
                    pods: usize::from(read.pod.is_some_and(|(_, bound)| bound == index)),
                    ..Remains::default()
                };
                let is_current = leader.state.nodes.fencing.fences.get(name) == Some(&fence);
                let step = is_current.then(|| leader.view().step(name, remains))?;
                self.consider_power_on(index, remains);
                Some(Task::Write(step, read))
            }
            Task::Write(step, read) => self.write(index, step, &read),
        }
    }

    /// A write to the Node needs the version that was read, and is skipped if it would change nothing.
    fn write(&mut self, index: usize, step: Step, read: &Etcd) -> Option<Task> {
        let seen = read.nodes[index];
        let wanted = match step {
            Step::Propose(command) => return Some(Task::Propose(command)),
            Step::Wait => (true, seen.tainted),
            Step::Evacuate => (true, true),
            Step::Release(_) => (false, false),
        };
        if wanted != (seen.marked, seen.tainted) {
            if self.etcd.nodes[index].version != seen.version {
                return None;
            }
            self.write_node(index, wanted.0, wanted.1);
        }
        match step {
            Step::Evacuate if read.pod.is_some_and(|(_, bound)| bound == index) => {
                let deleted = self.etcd.pod.take_if(|pod| Some(*pod) == read.pod);
                self.deletions += u64::from(deleted.is_some());
                None
            }
            Step::Release(command) => Some(Task::Propose(command)),
            _ => None,
        }
    }

    fn writers(&self) -> usize {
        self.machines
            .iter()
            .filter(|one| one.runs.is_some())
            .count()
    }

    /// Returns the first violation, and its second.
    fn run(&mut self) -> Option<(Violation, u64)> {
        for second in 1..FAULTY_S + CALM_S {
            let now_ms = second * 1_000;
            self.leader.now_ms = now_ms;
            self.cut_power_or_recover();
            for index in 0..NAMES.len() {
                if second < FAULTY_S {
                    self.inject(index);
                } else {
                    let machine = &mut self.machines[index];
                    (machine.link, machine.paused) = (Link::Whole, false);
                    machine.booted_ms = machine.booted_ms.or(Some(now_ms));
                }
                self.run_machine(index);
                if self.writers() > 1 {
                    return Some((Violation::RunsTwice, second));
                }
                self.run_leader(index);
            }
            self.run_statefulset();
            self.settle_restore();
            if let Some(violation) = self.violation {
                return Some((violation, second));
            }
            let due: Vec<_> = self
                .tasks
                .extract_if(.., |(due_ms, ..)| *due_ms <= now_ms)
                .collect();
            for (_, index, task) in due {
                if let Some(next) = self.perform(index, task) {
                    self.schedule(index, next);
                }
            }
        }
        None
    }
}

#[test]
fn a_pod_never_runs_twice_an_unmoved_one_is_kept_and_every_node_returns() {
    let seeds = if std::env::var_os("KHACTL_ALL").is_some() {
        2_000
    } else {
        100
    };
    let (mut deletions, mut holds, mut power_ons) = (0, 0, 0);
    for seed in 0..seeds {
        let world = survive(World::new(seed, None), seed);
        power_ons += survive(World::with_power(seed, None), seed).power_ons;
        deletions += world.deletions;
        holds += world.holds;
    }
    assert!(deletions > 3 * seeds, "only {deletions} Pods were moved");
    assert!(holds > seeds / 2, "only {holds} kubelets were held");
    assert!(
        power_ons > seeds / 4,
        "only {power_ons} machines were powered on"
    );
}

#[track_caller]
fn survive(mut world: World, seed: u64) -> World {
    assert_eq!(world.run(), None, "seed {seed}");
    let fencing = &world.leader.state.nodes.fencing;
    let is_calm =
        fencing.restore.is_none() && NAMES.iter().all(|name| fencing.confirmed(name).is_none());
    assert!(is_calm && world.writers() == 1, "seed {seed}: {fencing:?}");
    world
}

#[test]
fn the_grace_and_the_power_on_need_each_of_their_defenses() {
    for (control, violation) in [
        (Control::NoGrace, Violation::FencedInGrace),
        (Control::TrustsAnnouncement, Violation::RunsTwice),
        (Control::PowersOnWithPods, Violation::PoweredOnEarly),
        (Control::ForgetsPowerOns, Violation::PoweredOnTooOften),
    ] {
        let mut found = (0..1_000).filter_map(|seed| World::with_power(seed, Some(control)).run());
        assert!(found.any(|(kind, _)| kind == violation), "{control:?}");
    }
}

fn is_found(violation: Violation, control: Control) -> bool {
    let mut found = (0..1_000).filter_map(|seed| World::new(seed, Some(control)).run());
    found.any(|(kind, _)| kind == violation)
}

#[test]
fn without_the_report_of_the_disk_an_unmoved_pod_is_deleted() {
    assert!(is_found(Violation::DeletedUnmoved, Control::NoReportOfDisk));
}

#[test]
fn without_any_one_defense_two_copies_run() {
    use Control::{
        ControllerStaysOn, KeepsRestoredPods, NoBarrier, NoGate, NoHold, NoMark,
        TrustsFailedCommand,
    };
    for control in [
        NoGate,
        NoHold,
        NoMark,
        TrustsFailedCommand,
        NoBarrier,
        KeepsRestoredPods,
        ControllerStaysOn,
    ] {
        assert!(is_found(Violation::RunsTwice, control), "{control:?}");
    }
}
