//! Keeps a StatefulSet's Pod from running twice after a restore. `khactl_plan::nodes::fencing::restore` describes the steps.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use khactl_agent_backup::stateful_pods;
use khactl_agent_pki::notes;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::etcd_client;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::fencing::{Node, pod_uids};
use khactl_kube::{Api, ApiError};
use khactl_model::automation::Action;
use khactl_model::spec::ValidSpec;
use khactl_model::state::{FenceCommand, Held, UnsettledRestore};
use khactl_model::status::Problem;
use khactl_plan::nodes::fencing::View;
use khactl_plan::nodes::fencing::restore::{CatchUp, REPORT_WAIT_MS, Restored};
use khactl_plan::spec::encryption::storage_prefix;

use super::{POLL_INTERVAL, actor, client, propose, publish, with_view};
use crate::workloads::drains::list_pods;

const CONTEXT: &str = "check the restored stateful Pods";
const SOURCE: &str = "restored-nodes";
/// etcd allows 128 operations in a transaction.
const DELETIONS_AT_ONCE: usize = 100;
const READS_AT_ONCE: usize = 8;
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Healthy nodes catch up sooner.
const OVERDUE_MS: u64 = 30_000;

pub(super) async fn run(member: &Member) {
    let mut current = CurrentSpec::default();
    loop {
        time::tick(POLL_INTERVAL).await;
        let Some((restore, spec)) = unsettled(member, &mut current) else {
            continue;
        };
        let id = restore.id;
        let step = async {
            if spec.nodes.is_some() && !restore.pruned {
                Box::pin(prune(member, &spec, restore)).await;
                return FenceCommand::Pruned { id };
            }
            if spec.nodes.is_some() {
                Box::pin(catch_up(member, &spec, restore)).await;
            }
            FenceCommand::Settle { id }
        };
        let superseded = async {
            while unsettled(member, &mut current)
                .is_some_and(|now| now.0 == restore && now.1.nodes == spec.nodes)
            {
                time::tick(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            command = step => { propose(member, command).await; }
            () = superseded => {}
        }
        publish(member, SOURCE, Vec::new());
    }
}

/// `None` also while the next restore is replacing the data.
fn unsettled(
    member: &Member,
    current: &mut CurrentSpec,
) -> Option<(UnsettledRestore, Arc<ValidSpec>)> {
    let state = member.cluster.state();
    let restore = state
        .nodes
        .fencing
        .restore
        .filter(|_| !state.restore_stops_api())?;
    Some((restore, current.active(&state)?))
}

async fn prune(member: &Member, spec: &ValidSpec, restore: UnsettledRestore) {
    let Some(prefix) = storage_prefix(spec) else {
        return;
    };
    let overdue_ms = time::boot_ms() + OVERDUE_MS;
    loop {
        match Box::pin(try_prune(member, spec, restore, &prefix)).await {
            Ok(true) => return,
            Err(error) if time::boot_ms() >= overdue_ms => {
                let text = format!(
                    "no API server starts, because the leader cannot {CONTEXT}: {}",
                    error.cause
                );
                let advice = "see `khactl etcd status` and `khactl logs etcd`".to_owned();
                publish(
                    member,
                    SOURCE,
                    vec![Problem::new(codes::NODE_FENCE_AWAITS_RESTORE, text).with_advice(advice)],
                );
            }
            _ => {}
        }
        time::pause(POLL_INTERVAL).await;
    }
}

/// Returns whether etcd has only stateful Pods that may stay.
async fn try_prune(
    member: &Member,
    spec: &ValidSpec,
    restore: UnsettledRestore,
    prefix: &str,
) -> Result<bool, AgentError> {
    let (cluster, failed) = (&member.cluster, |error| host_error(CONTEXT, &error));
    let voters = etcd_client::voters(&cluster.state(), cluster.record.host_id);
    let etcd = etcd_client::connect(&cluster.config, &voters, CONTEXT)?;
    let (etcd, position) = etcd.current_member().await.map_err(failed)?;
    let stored = stateful_pods::read(&etcd, prefix).await.map_err(failed)?;

    let deadline_ms = time::boot_ms() + REPORT_WAIT_MS;
    let waits = |view: View<'_>| {
        view.now_ms < deadline_ms && stored.pods.values().any(|pod| view.expects_report(pod))
    };
    while with_view(member, spec, waits) {
        time::pause(POLL_INTERVAL).await;
    }
    cluster.barrier_once().await?;
    let decided = with_view(member, spec, |view| {
        let is_current =
            view.state.nodes.fencing.restore == Some(restore) && !view.state.restore_stops_api();
        is_current.then(|| view.prune(&stored))
    });
    let Some((pods, held)) = decided else {
        return Ok(false);
    };
    if held.nodes != Held::nodes(&cluster.state()) {
        cluster
            .propose_here(&actor(member), notes::entry(cluster, &held)?)
            .await?;
    }
    // The components write these Leases when they start, so the late request of a deposed leader deletes nothing.
    let guard = format!("{prefix}leases/kube-system/");
    let keys: Vec<String> = pods
        .iter()
        .map(|pod| format!("{prefix}pods/{pod}"))
        .collect();
    for keys in keys.chunks(DELETIONS_AT_ONCE) {
        let deleted = etcd.delete_unless_written(keys, &guard, position.revision);
        if !deleted.await.map_err(failed)? {
            return Ok(false);
        }
        tracing::warn!(
            ?keys,
            "deleted restored Pods that their nodes do not report; their StatefulSets will replace them"
        );
        let names: Vec<String> = keys
            .iter()
            .map(|key| key.replacen(&format!("{prefix}pods/"), "", 1))
            .collect();
        let message = format!("deleted restored stateful Pods: {}", list_pods(&names));
        let evidence = "their nodes do not report them, so they may have successors".to_owned();
        member.monitoring.record(Action::DeleteRestoredPods.event(
            time::wall_ms(),
            "",
            message,
            evidence,
        ));
    }
    Ok(true)
}

async fn catch_up(member: &Member, spec: &ValidSpec, restore: UnsettledRestore) {
    let overdue_ms = time::boot_ms() + OVERDUE_MS;
    let mut progress = with_view(member, spec, |view| CatchUp::new(restore, &view));
    loop {
        if let Ok(api) = &client(member).await {
            let candidates = with_view(member, spec, |view| {
                let mut behind = progress.behind(&view);
                behind.retain(|name| {
                    view.facts.reports.contains_key(name) || view.state.holds_node(name)
                });
                behind
            });
            let reads: Vec<_> = candidates.iter().map(|name| read(api, name)).collect();
            let mut reads = futures::stream::iter(reads).buffer_unordered(READS_AT_ONCE);
            while let Some(Ok((name, found))) = reads.next().await {
                with_view(member, spec, |view| progress.observe(&view, name, &found));
            }
        }
        if with_view(member, spec, |view| progress.is_complete(&view)) {
            return;
        }
        if time::boot_ms() >= overdue_ms {
            let found = with_view(member, spec, |view| problems(&progress, &view));
            publish(member, SOURCE, found);
        }
        time::pause(READ_INTERVAL).await;
    }
}

async fn read<'a>(api: &Api, name: &'a str) -> Result<(&'a str, Restored), ApiError> {
    let found = Restored {
        pod_uids: pod_uids(api, name).await?,
        tainted: Node::find(api, name)
            .await?
            .is_none_or(|node| node.is_tainted()),
    };
    Ok((name, found))
}

fn problems(progress: &CatchUp, view: &View<'_>) -> Vec<Problem> {
    let groups = [
        (
            "nodes",
            progress.behind(view),
            "this ends once their khanode reports and their kubelet reaches the API, or after their reboot. If one is lost, power it \
             off, and run `khactl node fence NAME --powered-off` or, if that is refused, `khactl remove NAME --powered-off`",
        ),
        (
            "unknown nodes",
            progress.unrecorded(view),
            "run `khactl join` on each again, with a token from `khactl token create --role node --host NAME`. If one is lost or \
             no longer needed, power it off, and run `kubectl delete node NAME`",
        ),
    ];
    let waiting = groups.into_iter().filter(|(_, names, _)| !names.is_empty());
    waiting
        .map(|(subject, names, advice)| {
            let text = format!(
                "StatefulSets get no new Pods, because these {subject} may still run Pods from \
                 before the restore or recovery: {}",
                list_pods(&names)
            );
            Problem::new(codes::NODE_FENCE_AWAITS_RESTORE, text)
                .about(subject)
                .with_advice(advice)
        })
        .collect()
}
