//! `rotate`: trust both keys, switch to the new one, drop the old one.
//!
//! Each phase is over when every host has acknowledged it, the components that read the keys only at their start have restarted
//! on one host after the other, and its tasks are done. So nothing uses a key before everything accepts it.

use khactl_model::command::{Command, KeyCommand, StepState};
use khactl_model::component::ComponentName::{
    self, Etcd, KubeApiserver, KubeControllerManager, KubeScheduler,
};
use khactl_model::state::{DISCARD, DROP, Host, Key, Operation, RESTART, SWITCH, TRUST};

use super::turns::{Gate, READY_WITHIN_MS, Turns, unready};
use super::{Journal, Run, StepDef, Table, advance};
use crate::effect::Effect;
use crate::membership::{ClusterCx, Step};

/// The pause before the switch.
pub const CONFIRM_SWITCH: &str = "confirm-switch";
/// The pause before the old key is dropped.
pub const CONFIRM_DROP: &str = "confirm-drop";

/// A step that the leader's agent carries out and ends itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationTask {
    /// Encrypts everything in the cluster state with the new sealing key.
    Reseal,
    /// Rewrites the Secrets until etcd holds none under another key.
    Reencrypt,
    /// Lists the tokens in Secrets, which never expire, and begins [`CONFIRM_DROP`] with them.
    ListTokens,
    /// Removes the old CAs from the ConfigMap that extension API servers read. Kubernetes only ever adds to it.
    Unpublish,
}

impl RotationTask {
    const ALL: [Self; 4] = [
        Self::Reseal,
        Self::Reencrypt,
        Self::ListTokens,
        Self::Unpublish,
    ];

    /// Its name in the journal.
    pub fn name(self) -> &'static str {
        match self {
            Self::Reseal => "reseal",
            Self::Reencrypt => "reencrypt",
            Self::ListTokens => "list-tokens",
            Self::Unpublish => "unpublish",
        }
    }

    /// The task that a rotation is waiting for.
    pub fn of(record: &Operation) -> Option<Self> {
        let step = record
            .steps
            .last()
            .filter(|step| step.state == StepState::Started)?;
        Self::ALL.into_iter().find(|task| task.name() == step.name)
    }
}

/// Its entries journal the steps.
pub(super) static TABLE: Table = Table {
    recheck: true,
    steps: &[StepDef::new("rotate", plan).journal(Journal::Never)],
};

/// The components that have to restart for a key in a phase. The others reload it.
pub fn restarted_for(key: Key, phase: &str) -> &'static [ComponentName] {
    match (key, phase) {
        (Key::Sealing | Key::Agents | Key::Lease, _) | (Key::Etcd | Key::FrontProxy, SWITCH) => &[],
        (Key::Etcd, _) => &[Etcd, KubeApiserver],
        (Key::Kubernetes, _) | (Key::FrontProxy, TRUST) => {
            &[KubeApiserver, KubeControllerManager, KubeScheduler]
        }
        (Key::ServiceAccount, SWITCH | DROP) => &[KubeApiserver, KubeControllerManager],
        (Key::ServiceAccount | Key::FrontProxy | Key::Encryption, _) => &[KubeApiserver],
    }
}

/// The steps of a phase after its turns.
fn closing_steps(keys: &[Key], phase: &str) -> Vec<&'static str> {
    let steps: [(&str, &[Key], &str); 7] = [
        (TRUST, &[Key::Kubernetes], CONFIRM_SWITCH),
        (SWITCH, &[Key::Sealing], RotationTask::Reseal.name()),
        (SWITCH, &[Key::Encryption], RotationTask::Reencrypt.name()),
        (
            SWITCH,
            &[Key::ServiceAccount],
            RotationTask::ListTokens.name(),
        ),
        (
            SWITCH,
            &[Key::Kubernetes, Key::ServiceAccount],
            CONFIRM_DROP,
        ),
        (
            DROP,
            &[Key::Kubernetes, Key::FrontProxy],
            RotationTask::Unpublish.name(),
        ),
        (
            DISCARD,
            &[Key::Kubernetes, Key::FrontProxy],
            RotationTask::Unpublish.name(),
        ),
    ];
    let wanted = steps
        .into_iter()
        .filter(|(of, any, _)| *of == phase && any.iter().any(|key| keys.contains(key)));
    wanted.map(|(.., step)| step).collect()
}

/// What the operator has to do in a pause.
pub fn instructions(keys: &[Key], step: &str) -> String {
    let mut parts = Vec::new();
    if step == CONFIRM_SWITCH {
        parts.push(
            "both Kubernetes CAs are trusted. Give every kubelet and kubeconfig the new CA bundle, and restart the Pods that use the API",
        );
    } else {
        parts.extend(keys.contains(&Key::Kubernetes).then_some(
            "the new Kubernetes CA signs. Renew the certificates of every kubelet and kubeconfig, because the old ones stop working",
        ));
        parts.extend(keys.contains(&Key::ServiceAccount).then_some(
            "the new service account key signs. Wait an hour until Pods have refreshed their tokens, or restart them, and replace other tokens",
        ));
    }
    format!("{} (docs/certificates.md)", parts.join("; "))
}

fn plan(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    let Some((id, record, (at, phase))) = run
        .record
        .and_then(|(id, record)| Some((id, record, record.phase()?)))
    else {
        return Step::Fail("this khad does not know its phase".to_owned());
    };
    let turns = Turns {
        id,
        record,
        gate: Gate::AllReady,
    };
    if record.cursor.is_some() {
        return turns
            .proceed(cx, READY_WITHIN_MS)
            .unwrap_or_else(|why| turns.halt("", why));
    }
    if let Some(task) = RotationTask::of(record) {
        return Step::Wait(
            format!("the leader is running the step {}", task.name()),
            None,
        );
    }
    if let Some(why) = unacknowledged(cx) {
        return Step::Wait(why, None);
    }
    let (keys, taken) = (record.keys(), &record.steps[at..]);
    let components: Vec<_> = keys
        .iter()
        .flat_map(|key| restarted_for(*key, phase))
        .copied()
        .collect();
    let has_restarted = |host: &Host| {
        let mut restarts = taken.iter().filter(|step| step.name == RESTART);
        restarts.any(|step| step.text == host.name)
    };
    let mut due = cx.staying();
    due.retain(|host| !has_restarted(host));
    if let Some(step) = turns.begin(cx, None, &components, due) {
        return step;
    }
    // A component that is ready after its turn runs with the keys of this phase.
    if let Some(why) = unready(cx).filter(|_| !components.is_empty()) {
        return Step::Wait(why, None);
    }
    let mut closing = closing_steps(&keys, phase).into_iter();
    let propose = |command, what: &str| {
        Step::Do(
            Effect::Propose(Command::Keys(command)),
            format!("operation {id}: {what}"),
        )
    };
    match (
        closing.find(|name| taken.iter().all(|step| step.name != *name)),
        phase,
    ) {
        (Some(step @ (CONFIRM_SWITCH | CONFIRM_DROP)), _) => {
            turns.halt(step, instructions(&keys, step))
        }
        (Some(task), _) => advance((id, record), task, None, format!("operation {id}: {task}")),
        (None, TRUST) => propose(KeyCommand::Switch { operation: id }, SWITCH),
        (None, SWITCH) => propose(KeyCommand::Drop { operation: id }, DROP),
        (None, DISCARD) => Step::Fail("an operator has discarded the new keys".to_owned()),
        (None, _) => super::finish(id, record),
    }
}

/// A host that is leaving counts too: it may still serve, and vote.
fn unacknowledged(cx: &ClusterCx<'_>) -> Option<String> {
    cx.hosts()
        .into_iter()
        .find_map(|host| match cx.report(host.id) {
            None => Some(format!(
                "{}; remove it if it is permanently lost",
                cx.not_reporting(host)
            )),
            Some(report) => (report.keys_revision != cx.state.keys.revision)
                .then(|| format!("{} is updating its keys and certificates", host.name)),
        })
}
