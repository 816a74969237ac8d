//! Taints fenced nodes, deletes their Pods, and returns them to service.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use khactl_agent_pki::api_client::api_at;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::fencing::{Node, Pod, Pods};
use khactl_kube::{Api, ApiError};
use khactl_model::event::{self, Event};
use khactl_model::nodes::FENCE_MARK;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{FenceStage, NodeFence, Role};
use khactl_model::status::Problem;
use khactl_plan::nodes::fencing::{Remains, Step, is_deletion_due};

use super::{BEGIN_TIMEOUT, cancel, client, next_pass, propose, publish, with_view};

/// How often a node that is off and has no Pods is checked for Pods that were bound to it since.
const IDLE_MS: u64 = 5_000;
/// The time after which no balancer sends a kubelet to an API server that is cut off from the others.
const STALE_SERVER_MS: u64 = 15_000;
const CACHE_TIMEOUT: Duration = Duration::from_secs(2);
const DELETIONS_AT_ONCE: usize = 8;
const PROBLEMS_MAX: usize = 10;

/// What this leader has seen of one fence.
#[derive(Default)]
struct Progress {
    id: u64,
    first_ms: u64,
    next_ms: u64,
    /// Since when the node has had no Pods.
    empty_ms: Option<u64>,
    /// Since when it has also been back.
    back_ms: Option<u64>,
    /// Since when each Pod has been under the taint, by UID.
    tainted_ms: BTreeMap<String, u64>,
    remains: Remains,
    /// The last pass could not read or write the API.
    failing: bool,
}

impl Progress {
    /// Those of a tainted node's Pods that are no longer left to Kubernetes' taint controller.
    fn due(&mut self, mut pods: Vec<Pod>, now_ms: u64) -> Vec<Pod> {
        let known = std::mem::take(&mut self.tainted_ms);
        pods.retain(|pod| {
            let since_ms = known.get(pod.uid()).copied().unwrap_or(now_ms);
            self.tainted_ms.insert(pod.uid().to_owned(), since_ms);
            is_deletion_due(pod.is_terminating(), now_ms - since_ms)
        });
        pods
    }
}

pub(super) async fn run(member: &Member) {
    let mut current = CurrentSpec::default();
    let mut all: BTreeMap<String, Progress> = BTreeMap::new();
    loop {
        let spec = next_pass(member, &mut current).await;
        let fences = member.cluster.state().nodes.fencing.fences.clone();
        all.retain(|name, known| fences.get(name).is_some_and(|fence| fence.id == known.id));
        let mut problems = Vec::new();
        for (name, fence) in &fences {
            let now_ms = time::boot_ms();
            let progress = all.entry(name.clone()).or_insert_with(|| Progress {
                id: fence.id,
                first_ms: now_ms,
                ..Progress::default()
            });
            if fence.stage == FenceStage::Begun {
                // The operator's command has ended with its leader.
                let age = Duration::from_millis(now_ms - progress.first_ms);
                if !fence.automatic && age > BEGIN_TIMEOUT * 2 {
                    cancel(member, name, fence.id).await;
                }
                continue;
            }
            let is_alive = with_view(member, &spec, |view| view.is_alive(name));
            if is_alive || now_ms >= progress.next_ms {
                let outcome = Box::pin(advance(member, &spec, name, fence, progress)).await;
                let task = format!("update the Node and the Pods of the fenced node {name}");
                progress.failing = member.task_log.note(&task, outcome).is_none();
            }
            problems.push(describe(member, &spec, name, progress));
        }
        problems.truncate(PROBLEMS_MAX);
        publish(member, "fences", problems);
        let outcome = Box::pin(remove_stray_marks(member, &spec)).await;
        member
            .task_log
            .note("remove the mark of an ended fence", outcome);
    }
}

/// Reads the API, confirms that `fence` has not changed meanwhile, and takes one step.
async fn advance(
    member: &Member,
    spec: &ClusterSpec,
    name: &str,
    fence: &NodeFence,
    progress: &mut Progress,
) -> Result<(), ApiError> {
    let api = client(member).await?;
    let (node, pods) = (Node::find(&api, name).await?, Pods::on(&api, name).await?);
    let mut remains = Remains {
        tainted: node.as_ref().is_none_or(Node::is_tainted),
        pods: pods.leaving.len(),
        attachments: 0,
        back_ms: 0,
        cached: true,
    };
    let now_ms = time::boot_ms();
    progress.empty_ms = (remains.pods == 0).then(|| progress.empty_ms.unwrap_or(now_ms));
    if let Some(empty_ms) = progress.empty_ms
        && fence.stage == FenceStage::Off
        && with_view(member, spec, |view| view.is_back(name))
    {
        remains.back_ms = now_ms - *progress.back_ms.get_or_insert(now_ms);
        remains.attachments = pods.attachments(&api, name).await?;
        let tolerates_silence = now_ms >= empty_ms + STALE_SERVER_MS;
        remains.cached = is_cached(member, spec, name, tolerates_silence).await;
    } else {
        progress.back_ms = None;
    }
    progress.remains = remains;
    // A deposed leader could otherwise delete Pods that the node has started since its return.
    if member.cluster.barrier_once().await.is_err() {
        return Ok(());
    }
    let step = with_view(member, spec, |view| {
        let is_current = view.state.nodes.fencing.fences.get(name) == Some(fence);
        is_current.then(|| view.step(name, remains))
    });
    let mark = fence.id.to_string();
    match step {
        None => {}
        Some(step @ (Step::Wait | Step::Evacuate)) => {
            let evacuates = step == Step::Evacuate;
            if let Some(node) = node {
                node.mark(&api, &mark, evacuates).await?;
            }
            if evacuates {
                let due = progress.due(pods.leaving, time::boot_ms());
                delete_all(&api, &due).await?;
            } else if remains.pods == 0 && remains.tainted {
                progress.next_ms = now_ms + IDLE_MS;
            }
        }
        Some(Step::Propose(command)) => {
            propose(member, command).await;
        }
        Some(Step::Release(command)) => {
            if let Some(node) = node {
                node.unmark(&api).await?;
            }
            if propose(member, command).await {
                let (at_ms, message) = (time::wall_ms(), format!("{name} is back in service"));
                member.monitoring.record(Event {
                    duration_ms: u64::try_from(at_ms - fence.since_ms).ok(),
                    ..Event::new(at_ms, name, event::NODE_RETURNED, message)
                });
            }
        }
    }
    Ok(())
}

/// One Pod that cannot be deleted does not hold up the others.
async fn delete_all(api: &Api, pods: &[Pod]) -> Result<(), ApiError> {
    let deletions: Vec<_> = pods.iter().map(|pod| pod.delete(api)).collect();
    let running = futures::stream::iter(deletions).buffer_unordered(DELETIONS_AT_ONCE);
    running.collect::<Vec<_>>().await.into_iter().collect()
}

/// Whether any API server may still list a deleted Pod of the node.
async fn is_cached(
    member: &Member,
    spec: &ClusterSpec,
    name: &str,
    tolerates_silence: bool,
) -> bool {
    let (state, port) = (member.cluster.state(), spec.control_plane.api_server.port);
    let mut reads = Vec::new();
    for host in state.hosts.values() {
        if host.role == Role::ControlPlane {
            reads.push(cached_pods(
                member,
                SocketAddr::new(host.address, port),
                name,
            ));
        }
    }
    let counts = futures::future::join_all(reads).await;
    let mut counts = counts.into_iter();
    counts.any(|count| count.map_or(!tolerates_silence, |count| count > 0))
}

async fn cached_pods(member: &Member, server: SocketAddr, name: &str) -> Option<usize> {
    let api = api_at(&member.cluster, server).ok()?;
    let read = tokio::time::timeout(CACHE_TIMEOUT, Pods::cached_on(&api, name));
    Some(Box::pin(read).await.ok()?.ok()?.leaving.len())
}

/// A cancelled fence leaves a mark, and a restore can bring back a mark and a taint. Both stay until the node is back.
async fn remove_stray_marks(member: &Member, spec: &ClusterSpec) -> Result<(), ApiError> {
    let strays = || {
        with_view(member, spec, |view| {
            let fencing = &view.state.nodes.fencing;
            let objects = view.facts.objects.iter().flatten();
            let marked = objects.filter(|(_, object)| object.annotations.contains_key(FENCE_MARK));
            let names = marked.map(|(name, _)| name.clone());
            names
                .filter(|name| !fencing.fences.contains_key(name))
                .filter(|name| view.is_alive(name))
                .collect::<Vec<_>>()
        })
    };
    for name in strays() {
        let api = client(member).await?;
        if let Some(node) = Node::find(&api, &name).await?
            && member.cluster.barrier_once().await.is_ok()
            && strays().contains(&name)
        {
            node.unmark(&api).await?;
        }
    }
    Ok(())
}

fn describe(member: &Member, spec: &ClusterSpec, name: &str, progress: &Progress) -> Problem {
    let (is_alive, is_back) = with_view(member, spec, |view| {
        (view.is_alive(name), view.is_back(name))
    });
    let pods = format!("see `kubectl get pods -A --field-selector spec.nodeName={name}`");
    let (text, advice) = if is_alive && !is_back {
        (
            "it is fenced, but answers, and has not confirmed that it runs no Pods",
            "see `journalctl -u khanode` there. If it was never off, power it off now: its Pods may run twice".to_owned(),
        )
    } else if progress.failing || progress.remains.pods > 0 {
        ("it is fenced, but its Pods are not deleted yet", pods)
    } else if !is_back {
        let state = member.cluster.state();
        (
            if state.wants_power(name) && state.has_used_power_ons(name) {
                "it is fenced, runs no Pods, and has used up its three automatic power-ons"
            } else {
                "it is fenced, and runs no Pods"
            },
            format!(
                "power it on, and it returns to service by itself. If it is permanently lost, run `khactl remove {name}`"
            ),
        )
    } else if progress.remains.attachments > 0 {
        (
            "it is fenced, and returns to service once its volumes are detached, or after 30 s",
            "see `kubectl get volumeattachments`, and the log of the CSI driver".to_owned(),
        )
    } else {
        (
            "it is fenced, and returns to service once no API server lists its old Pods",
            "check that every API server and etcd member is ready".to_owned(),
        )
    };
    Problem::new(codes::NODE_FENCE_ACTIVE, text)
        .on(name)
        .with_advice(advice)
}
