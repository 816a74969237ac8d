//! Names the Pods that are stuck on lost nodes, and follows the nodes after a restore.

use khactl_errors::codes;
use khactl_kube::fencing::{Pod, Pods, lease_version};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::FenceCommand;
use khactl_model::status::Problem;
use khactl_plan::nodes::fencing::{LOSS_MS, Leases, SETTLE_MS, Verdict};
use std::collections::BTreeMap;

use super::{client, mark, next_pass, problem, propose, publish, verdict, with_view};
use crate::reconcile::workloads::drains::list_pods;
use crate::state::current_spec::CurrentSpec;
use crate::state::member::Member;
use crate::time;

const NODES_MAX: usize = 10;
const LIST_INTERVAL_MS: u64 = 5_000;
const LEASES_INTERVAL_MS: u64 = 2_000;

pub(super) async fn stuck_pods(member: &Member) {
    let mut current = CurrentSpec::default();
    // When each node's Pods were listed, and their names.
    let mut listed: BTreeMap<String, (u64, Vec<String>)> = BTreeMap::new();
    loop {
        let spec = next_pass(member, &mut current).await;
        let lost: Vec<String> = with_view(member, &spec, |view| {
            let (nodes, names) = (&view.state.nodes, view.facts.reach.keys());
            names
                .filter(|name| view.unreachable_ms(name).is_some_and(|ms| ms >= LOSS_MS))
                .filter(|name| nodes.fencing.confirmed(name).is_none())
                // A drain reports its own Pods.
                .filter(|name| !view.state.is_cordoned(name))
                .take(NODES_MAX)
                .cloned()
                .collect()
        });
        listed.retain(|name, _| lost.contains(name));
        for name in lost {
            let (now_ms, known) = (time::boot_ms(), listed.get(&name));
            if known.is_none_or(|(at_ms, _)| now_ms >= at_ms + LIST_INTERVAL_MS)
                && let Ok(api) = client(member).await
                && let Ok(pods) = Pods::on(&api, &name).await
            {
                let moves = |pod: &&Pod| !pod.has_ended() && !pod.is_owned_by("DaemonSet");
                let names = pods.leaving.iter().filter(moves).map(Pod::name).collect();
                listed.insert(name, (now_ms, names));
            }
        }
        let with_pods = listed.iter().filter(|(_, (_, pods))| !pods.is_empty());
        let problems = with_pods.map(|(name, (_, pods))| stuck(member, &spec, name, pods));
        publish(member, "stuck-pods", problems.collect());
    }
}

fn stuck(member: &Member, spec: &ClusterSpec, name: &str, pods: &[String]) -> Problem {
    let command = if with_view(member, spec, |view| view.begin(name, false).is_ok()) {
        format!("khactl node fence {name} --powered-off")
    } else {
        format!("khactl remove {name}")
    };
    let mut advice =
        format!("bring the node back, or make sure that it is off and run `{command}`");
    if spec
        .nodes
        .as_ref()
        .is_some_and(|nodes| nodes.fencing.is_some())
        && let Verdict::Refused(cause) = verdict(member, spec, name, &Leases::default())
    {
        advice = format!("{advice}. It is not fenced automatically, because {cause}");
    }
    let text = format!(
        "no member reaches it, and these Pods are stuck there: {}",
        list_pods(pods)
    );
    problem(codes::NODE_FENCE_PODS_STUCK, name, text, advice)
}

pub(super) async fn settle_restores(member: &Member) {
    let mut current = CurrentSpec::default();
    let (mut followed, mut leases) = (None, Leases::default());
    let (mut next_ms, mut caught_up_ms) = (0, None);
    loop {
        let spec = next_pass(member, &mut current).await;
        let restore = member.cluster.state().nodes.fencing.restore.clone();
        let id = restore.as_ref().map(|restore| restore.id);
        if followed != id {
            (followed, leases, caught_up_ms) = (id, Leases::default(), None);
        }
        let Some(id) = id else {
            publish(member, "restored-nodes", Vec::new());
            continue;
        };
        let now_ms = time::boot_ms();
        if now_ms < next_ms {
            continue;
        }
        // One of these may boot without reaching the leader. The mark of a node with a fence is set with its taint.
        for name in restore.iter().flat_map(|restore| &restore.stopped) {
            if !member
                .cluster
                .state()
                .nodes
                .fencing
                .fences
                .contains_key(name)
            {
                let _retried = mark(member, name, id).await;
            }
        }
        let (behind, waits) = with_view(member, &spec, |view| {
            let behind = view.behind_restore(&leases).into_iter().map(str::to_owned);
            (behind.collect::<Vec<_>>(), view.waits_for_restore())
        });
        caught_up_ms = behind.is_empty().then(|| caught_up_ms.unwrap_or(now_ms));
        if caught_up_ms.is_some_and(|since_ms| now_ms >= since_ms + SETTLE_MS) {
            propose(member, FenceCommand::Settle { id }).await;
        }
        let found = (waits && !behind.is_empty()).then(|| awaited(&behind));
        publish(member, "restored-nodes", found.into_iter().collect());
        if let Ok(api) = client(member).await {
            for name in &behind {
                let Ok(version) = lease_version(&api, name).await else {
                    break;
                };
                leases.observe(name, Some(version), time::boot_ms());
            }
        }
        next_ms = time::boot_ms() + LEASES_INTERVAL_MS;
    }
}

fn awaited(behind: &[String]) -> Problem {
    problem(
        codes::NODE_FENCE_AWAITS_RESTORE,
        "",
        format!(
            "fenced and booted nodes wait, because these nodes may still run Pods from before the restore: {}",
            list_pods(behind)
        ),
        "this ends once their kubelets reach the API. If one is lost, power it off, and fence or remove it".to_owned(),
    )
}
