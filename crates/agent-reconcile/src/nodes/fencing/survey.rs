//! Names the Pods that are stuck on lost nodes.

use std::collections::BTreeMap;

use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::fencing::{Pod, Pods};
use khactl_model::spec::ClusterSpec;
use khactl_model::status::Problem;
use khactl_plan::nodes::fencing::{LOSS_MS, Leases, Verdict};

use super::{client, next_pass, publish, verdict, with_view};
use crate::workloads::drains::list_pods;

const NODES_MAX: usize = 10;
const LIST_INTERVAL_MS: u64 = 5_000;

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
                && let listing = Pods::on(&api, &name).await
                && let Some(pods) = member
                    .task_log
                    .note(&format!("list the Pods of {name}"), listing)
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
        format!("khactl remove {name} --powered-off")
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
    Problem::new(codes::NODE_FENCE_PODS_STUCK, text)
        .on(name)
        .with_advice(advice)
}
