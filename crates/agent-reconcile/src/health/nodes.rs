//! Probes the kernel of every node with a kubelet: a ping, and TCP if that is not answered. The results become part of this member's
//! observation, so the next leader has them already.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_overlay::kernel_probe::{Outcome, Pings, probe_ports};
use khactl_plan::nodes::lost::Target;

pub(super) async fn run(member: &Member) {
    let (mut current, mut applied) = (CurrentSpec::default(), member.cluster.raft.applied());
    let (mut pings, mut probing) = (Pings::default(), FuturesUnordered::new());
    applied.mark_changed();
    loop {
        if applied.has_changed().unwrap_or(false) {
            applied.mark_unchanged();
            let state = member.cluster.state();
            if let Some(spec) = current.of(&state) {
                member.health.measurements().nodes.follow(&spec, &state);
            }
        }
        let (mut round, round_ms, slowdown) = {
            let probes = &mut member.health.measurements().nodes;
            (probes.next_round(), probes.round_ms(), probes.slowdown())
        };
        for target in &round {
            pings.send(target.address);
        }
        let earlier_rounds = async {
            while probing.next().await.is_some() {}
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = time::tick(Duration::from_millis(round_ms)) => {}
            () = earlier_rounds => {}
        }
        let (replies, now_ms) = (pings.replies(), time::boot_ms());
        for address in &replies {
            record_answer(member, *address, now_ms);
        }
        member
            .health
            .measurements()
            .nodes
            .pinged(&round, &replies, now_ms);
        round.retain(|target| !replies.contains(&target.address));
        if !round.is_empty() {
            probing.push(probe_all(member, round, slowdown));
        }
    }
}

fn record_answer(member: &Member, address: std::net::IpAddr, at_ms: u64) {
    if member.health.measurements().nodes.answered(address, at_ms) {
        member.health.reassess.notify_one();
    }
}

/// The failures of a round are recorded together, so that the loss of several nodes never looks like the loss of one.
async fn probe_all(member: &Member, targets: Vec<Target>, slowdown: u32) {
    let began_ms = time::boot_ms();
    let probes = targets.into_iter().map(|target| async move {
        let outcome = probe_ports(target.address, &target.ports, slowdown).await;
        if outcome == Outcome::Answered {
            record_answer(member, target.address, time::boot_ms());
        }
        (outcome == Outcome::Silent).then_some(target.address)
    });
    let silent: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
    let probes = &mut member.health.measurements().nodes;
    if probes.failed(&silent, began_ms, time::boot_ms()) {
        member.health.reassess.notify_one();
    }
}
