//! On the leader, keeps the verdict on each node's reachability current, and takes the Pods of lost nodes out of their Services.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_status::nodes::view;
use khactl_plan::nodes::lost::{Evidence, withdrawn};
use tokio::sync::{Semaphore, watch};

use super::withdraw;

/// How many nodes' Pods are read and marked at the same time.
const NODES_AT_ONCE: usize = 8;

pub(super) async fn run(member: &Member) {
    let (sender, lost) = watch::channel(BTreeSet::new());
    tokio::join!(assess(member, &sender), withdraw_all(member, lost));
}

/// Publishes the nodes to withdraw.
async fn assess(member: &Member, lost: &watch::Sender<BTreeSet<String>>) {
    let (mut current, mut health) = (CurrentSpec::default(), member.health.assessment.subscribe());
    // The ages in an assessment count from when it was made, so this waits for a new one.
    member.health.reassess.notify_one();
    while health.changed().await.is_ok() {
        let (state, latest) = (member.cluster.state(), member.health.current());
        let Some(spec) = current.active(&state) else {
            continue;
        };
        let voters = member.cluster.raft_view().voters;
        let mut events = Vec::new();
        member.nodes.send_if_modified(|facts| {
            let before = view(&spec, &state, facts);
            let evidence = Evidence {
                spec: &spec,
                state: &state,
                voters: &voters,
                observations: &latest.observations,
                facts: before.facts,
                now_ms: before.boot_ms,
            };
            let verdict = evidence.verdict();
            if verdict.reach == facts.reach && verdict.mass_loss == facts.mass_loss {
                return false;
            }
            events = before.reach_events(&verdict);
            (facts.reach, facts.mass_loss) = (verdict.reach, verdict.mass_loss);
            true
        });
        for event in events {
            tracing::info!(
                change = event.message,
                "the reachability of nodes has changed"
            );
            member.monitoring.record(event);
        }
        let next = withdrawn(&spec, &state, &member.nodes.borrow());
        if *lost.borrow() != next {
            lost.send_replace(next);
        }
    }
}

/// Runs one withdrawal for each loss of a node, and ends it when the node no longer counts as lost.
async fn withdraw_all(member: &Member, mut lost: watch::Receiver<BTreeSet<String>>) {
    let permits = &Semaphore::new(NODES_AT_ONCE);
    let (mut names, mut running) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let wanted = lost.borrow_and_update().clone();
        for name in wanted {
            if !names.insert(name.clone()) {
                continue;
            }
            let mut changes = lost.clone();
            running.push(async move {
                let returned = async { changes.wait_for(|all| !all.contains(&name)).await.is_ok() };
                let work = async {
                    withdraw::run(member, &name, permits).await;
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    biased;
                    _ = returned => {}
                    () = work => {}
                }
                name
            });
        }
        tokio::select! {
            Some(name) = running.next() => { names.remove(&name); }
            changed = lost.changed() => if changed.is_err() { return; },
        }
    }
}
