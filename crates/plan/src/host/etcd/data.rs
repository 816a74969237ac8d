//! Replacing this host's etcd data, for a restore, a recovery or a repair. The components that use etcd stop first, because their caches
//! describe the old data. Then etcd stops, and then the data changes.

use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName;
use khactl_model::facts::RecoveryFact;

use crate::effect::Effect;
use crate::host::component::{Plan, Status};
use crate::host::cx::Cx;

/// Whatever these processes are doing concerns data that is going away.
const GRACE_MS: u64 = 2_000;

const RESTORING: &str = "a backup is being restored";

/// The plan of etcd while its data is being replaced.
pub(super) fn replacement(cx: &Cx<'_>) -> Option<Plan> {
    let (why, effect) = match pending(cx) {
        Some((why, effect)) => (why, Some(effect)),
        None if cx.state.restore_stops_etcd() => (RESTORING, None),
        None => return None,
    };
    let mut plan = stop(cx, ComponentName::Etcd, why);
    if cx.runs(ComponentName::KubeApiserver) {
        plan.effects.clear();
    } else if !cx.runs(ComponentName::Etcd) {
        plan.effects.extend(effect);
    }
    Some(plan)
}

/// The plan of a Kubernetes component that must not run meanwhile.
pub(crate) fn stop_client(cx: &Cx<'_>, name: ComponentName) -> Option<Plan> {
    let restoring = cx.state.restore_stops_api().then_some(RESTORING);
    let unpruned = cx
        .unsettled_restore()
        .is_some_and(|restore| !restore.pruned);
    let why = restoring
        .or(pending(cx).map(|(why, _)| why))
        .or(unpruned.then_some("the nodes are reporting which stateful Pods they run"))?;
    Some(stop(cx, name, why))
}

/// The plan of an API server whose etcd member is about to be defragmented. Stopping it gracefully moves its clients to the
/// others. The host starts it again by itself, also if the leader is lost meanwhile.
pub(crate) fn stop_for_defragmentation(cx: &Cx<'_>) -> Option<Plan> {
    let (id, defrag) = cx.state.defragments(cx.host.id)?;
    let done = cx.facts.defragmented.as_ref();
    if done.is_some_and(|done| done.operation == id) || !cx.state.stops_api_server(defrag) {
        return None;
    }
    let name = ComponentName::KubeApiserver;
    let mut plan = Plan::only(Status::waiting("etcd is being defragmented"));
    let grace_ms = crate::host::process::GRACE_MS;
    plan.effects.extend(
        cx.runs(name)
            .then_some(Effect::StopProcess { name, grace_ms }),
    );
    Some(plan)
}

/// Whether etcd has to drop the other members itself, because the recovery could only copy the data.
pub(super) fn recovers_in_place(cx: &Cx<'_>) -> bool {
    cx.host.etcd.alone && prepared(cx).is_some_and(|recovery| recovery.not_bumped.is_some())
}

fn pending(cx: &Cx<'_>) -> Option<(&'static str, Effect)> {
    let generation = cx.host.etcd.generation;
    if cx.facts.etcd_generation != generation {
        return Some((
            "etcd's data is being replaced",
            Effect::SwitchEtcdData { generation },
        ));
    }
    // A restore that the recovery has interrupted is rolled back first.
    let recovers = cx.host.etcd.alone && cx.state.backups.before_restore.is_none();
    (recovers && cx.facts.etcd_data && prepared(cx).is_none()).then(|| {
        let operation = recovery_id(cx);
        (
            "etcd's data is being recovered",
            Effect::RecoverEtcdData { operation },
        )
    })
}

fn prepared<'a>(cx: &Cx<'a>) -> Option<&'a RecoveryFact> {
    let recovery = cx.facts.etcd_recovery.as_ref();
    recovery.filter(|recovery| recovery.operation == recovery_id(cx))
}

fn recovery_id(cx: &Cx<'_>) -> u64 {
    let recovery = cx.state.operation_of(OperationKind::Recover, &cx.host.name);
    recovery.map_or(0, |(id, _)| id)
}

fn stop(cx: &Cx<'_>, name: ComponentName, why: &str) -> Plan {
    let mut plan = Plan::only(Status::waiting(why));
    plan.effects
        .extend(cx.runs(name).then_some(Effect::StopProcess {
            name,
            grace_ms: GRACE_MS,
        }));
    plan
}
