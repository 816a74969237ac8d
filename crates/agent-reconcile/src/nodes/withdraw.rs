//! Marks the Pods of one lost node as not ready.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use khactl_agent_pki::api_client::api;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::counted;
use khactl_kube::ApiError;
use khactl_kube::pod_readiness::{EndpointSlice, Pod, replaceable};
use khactl_model::automation::Action;
use khactl_model::event::Event;
use khactl_plan::nodes::lost::{KUBELET_PORT, can_take_over};
use khactl_proto::v1;
use tokio::sync::{Semaphore, watch};

const REQUESTS_AT_ONCE: usize = 16;
/// The lost host may have had this client's API server, or etcd's leader. A large cluster needs longer, so each timeout doubles it.
const FIRST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The pause after a failure, while the control plane may be failing over.
const RETRY: Duration = Duration::from_millis(150);
const FAILOVER_MS: u64 = 15_000;
/// The other pauses double from one second.
const INTERVAL_MAX: Duration = Duration::from_secs(30);

enum Pass {
    /// The node has no ready Pod left.
    Done,
    /// Some Pods are in no Service that another node serves. That may change.
    Skipped,
    /// A marked Pod is ready again, which only a live kubelet does.
    KubeletRuns,
}

/// Returns when there is nothing more to do about this loss of the node.
pub(super) async fn run(member: &Member, node: &str, permits: &Semaphore) {
    let (sender, requests) = watch::channel(v1::WithdrawPodsRequest {
        node: node.to_owned(),
        ..Default::default()
    });
    tokio::join!(
        mark(member, node, permits, sender),
        announce(member, node, requests)
    );
}

/// The Pods that are about to be marked are added to `request`.
async fn mark(
    member: &Member,
    node: &str,
    permits: &Semaphore,
    request: watch::Sender<v1::WithdrawPodsRequest>,
) {
    let (began_ms, mut marked) = (time::boot_ms(), BTreeSet::new());
    let (mut timeout, mut interval) = (FIRST_TIMEOUT, Duration::from_secs(1));
    loop {
        let (permit, before) = (permits.acquire().await, marked.len());
        let outcome =
            tokio::time::timeout(timeout, pass(member, node, &mut marked, &request)).await;
        drop(permit);
        if marked.len() > before {
            let pods = counted(marked.len() - before, "Pod", "Pods");
            let message = format!("marked {pods} of the lost node {node} as not ready");
            tracing::info!("{message}");
            let evidence = "no member reaches it by ping or TCP".to_owned();
            member.monitoring.record(Event {
                duration_ms: Some(time::boot_ms() - began_ms),
                ..Action::WithdrawPods.event(time::wall_ms(), node, message, evidence)
            });
        }
        if let Ok(answered) = &outcome {
            let task = format!("mark the Pods of the lost node {node} as not ready");
            member
                .task_log
                .note(&task, answered.as_ref().map_err(Clone::clone));
        }
        let has_failed = !matches!(outcome, Ok(Ok(_)));
        let is_failover = has_failed && time::boot_ms() < began_ms + FAILOVER_MS;
        match outcome {
            Ok(Ok(Pass::Done)) => return,
            Ok(Ok(Pass::KubeletRuns)) => {
                tracing::warn!(
                    node,
                    "the kubelet of an unreachable node runs, so its Pods stay in service; allow ping or 10250/tcp from the members"
                );
                return;
            }
            Ok(Err(error)) if !is_failover => {
                tracing::warn!(node, status = ?error.code(), "cannot mark the Pods of a lost node as not ready");
            }
            Ok(_) => {}
            Err(_) => timeout = (timeout * 2).min(INTERVAL_MAX),
        }
        if is_failover {
            time::pause(RETRY).await;
        } else {
            time::pause(interval).await;
            interval = (interval * 2).min(INTERVAL_MAX);
        }
    }
}

/// Adds the UID of each Pod that it marks to `marked`.
async fn pass(
    member: &Member,
    node: &str,
    marked: &mut BTreeSet<String>,
    request: &watch::Sender<v1::WithdrawPodsRequest>,
) -> Result<Pass, ApiError> {
    let api = &api(member)
        .await
        .map_err(|error| ApiError::Invalid(error.cause))?;
    let pods = Pod::ready_on(api, node).await?;
    if pods.iter().any(|pod| marked.contains(pod.uid())) {
        return Ok(Pass::KubeletRuns);
    }
    let namespaces: BTreeSet<&str> = pods.iter().map(Pod::namespace).collect();
    let lists: Vec<_> = namespaces
        .into_iter()
        .map(|namespace| EndpointSlice::list(api, namespace))
        .collect();
    let slices: Vec<EndpointSlice> = stream::iter(lists)
        .buffer_unordered(REQUESTS_AT_ONCE)
        .try_concat()
        .await?;
    if !member.cluster.raft_view().leading {
        return Err(ApiError::Invalid("this host has no quorum".to_owned()));
    }
    let chosen = {
        let (state, facts) = (member.cluster.state(), member.nodes.borrow());
        replaceable(&pods, &slices, |other| {
            other != node && can_take_over(&state, &facts, other)
        })
    };
    let mut result = Ok(if chosen.len() == pods.len() {
        Pass::Done
    } else {
        Pass::Skipped
    });
    let now = &time::utc_text(time::wall_ms());
    if !chosen.is_empty() {
        request.send_modify(|request| {
            for pod in &chosen {
                let endpoints = pod.endpoints(&slices, KUBELET_PORT);
                request
                    .endpoints
                    .extend(endpoints.iter().map(ToString::to_string));
            }
            request.endpoints.sort();
            request.endpoints.dedup();
        });
    }
    let writes: Vec<_> = chosen
        .into_iter()
        .map(|pod| async move { (pod.uid(), pod.mark_unready(api, now).await) })
        .collect();
    let mut writes = stream::iter(writes).buffer_unordered(REQUESTS_AT_ONCE);
    while let Some((uid, outcome)) = writes.next().await {
        match outcome {
            Ok(()) => {
                marked.insert(uid.to_owned());
            }
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Has each member close its API server's connections to these Pods. That does not wait for the marks, because a webhook among the
/// Pods may be called for them.
async fn announce(
    member: &Member,
    node: &str,
    mut requests: watch::Receiver<v1::WithdrawPodsRequest>,
) {
    let cluster = &member.cluster;
    while requests.changed().await.is_ok() {
        let request = &requests.borrow_and_update().clone();
        member.incidents.note_withdrawn(request);
        let state = cluster.state();
        let others = state
            .hosts
            .values()
            .filter(|it| it.name != node && it.id != cluster.record.host_id);
        let peers: Vec<_> = others
            .map(|host| cluster.peer(host.agent_address()))
            .collect();
        let calls = peers.into_iter().map(|mut peer| async move {
            while peer.withdraw_pods(request.clone()).await.is_err() {
                time::pause(RETRY).await;
            }
        });
        let all = futures::future::join_all(calls);
        let _late = tokio::time::timeout(Duration::from_millis(FAILOVER_MS), all).await;
    }
}
