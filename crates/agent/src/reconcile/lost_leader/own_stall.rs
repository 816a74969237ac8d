//! Notices that this host's etcd member has stalled as the leader, and was replaced meanwhile. The successor discards the writes that
//! the member had not sent on, and the member would wait for them until its timeout.

use khactl_host::process::PeerSockets;
use khactl_model::component::ComponentName;
use khactl_model::state::Host;
use khactl_plan::failover::early_election::Timing;
use std::net::IpAddr;

use super::{IDLE_POLL, INCIDENT_MS, INCIDENT_POLL, etcd_pid, sleep_until_suspect, writes};
use crate::state::agent::Agent;
use crate::state::member::Member;
use crate::time;

/// Returns after a stall, or when the member no longer names itself as the leader.
pub(super) async fn follow(agent: &Agent, member: &Member, own: &Host, timing: Timing) {
    let mut views = member.views.etcd.subscribe();
    let pid = etcd_pid(agent);
    let mut output = Output {
        agent,
        member,
        timing,
        sockets: Vec::new(),
    };
    // A transfer of the leadership causes no silence, because the member then answers its successor's heartbeats.
    let sent_ms = tokio::select! {
        sent_ms = output.await_silence() => sent_ms,
        _ = views.wait_for(|view| view.leader() != Some(own.etcd.member_id)) => return,
    };
    let mut until_ms = sent_ms + INCIDENT_MS;
    while time::boot_ms() < until_ms {
        views.mark_unchanged();
        member.wakeups.etcd.notify_one();
        if views.changed().await.is_err() || etcd_pid(agent) != pid {
            return;
        }
        let named = views.borrow().leader();
        if named.is_some_and(|id| id != own.etcd.member_id) {
            return writes::end(agent, member, own, timing, sent_ms, true).await;
        }
        // A member that continues learns of a successor with the first answers to its heartbeats.
        if named.is_some()
            && output
                .silent_ms()
                .is_some_and(|ms| ms < timing.suspect_ms())
        {
            until_ms = until_ms.min(time::boot_ms() + timing.lost_ms());
        }
        time::pause(INCIDENT_POLL).await;
    }
}

/// What this host's member sends to the other members.
struct Output<'a> {
    agent: &'a Agent,
    member: &'a Member,
    timing: Timing,
    sockets: Vec<PeerSockets>,
}

impl Output<'_> {
    /// For how long it has sent nothing to any of them; `None` if it has no connection.
    fn silent_ms(&self) -> Option<u64> {
        let recent_ms = self.timing.heartbeat_ms;
        let silences = self.sockets.iter().filter_map(|it| it.silent_ms(recent_ms));
        silences.min()
    }

    async fn search(&mut self) {
        let cluster = &self.member.cluster;
        let state = cluster.state();
        let others = state
            .hosts
            .values()
            .filter(|it| it.id != cluster.record.host_id);
        let addresses: Vec<IpAddr> = others.map(|host| host.address).collect();
        self.sockets.clear();
        for address in addresses {
            if let Some((pid, process)) = self.agent.processes.descriptor(ComponentName::Etcd) {
                let found = PeerSockets::find(pid, process, address, |idle| idle.sent_ms).await;
                self.sockets.push(found);
            }
        }
    }

    /// Waits until the member has sent data and has then fallen silent. Returns when it last sent, in milliseconds of CLOCK_BOOTTIME.
    async fn await_silence(&mut self) -> u64 {
        let suspect_ms = self.timing.suspect_ms();
        let mut has_sent = false;
        loop {
            // A silence is confirmed on all of etcd's sockets, because it may have new connections.
            if self.silent_ms().is_none_or(|ms| ms >= suspect_ms) {
                self.search().await;
            }
            match self.silent_ms() {
                Some(ms) if ms < suspect_ms => {
                    has_sent = true;
                    sleep_until_suspect(self.timing, ms).await;
                }
                Some(ms) if has_sent => return time::boot_ms().saturating_sub(ms),
                _ => time::tick(IDLE_POLL).await,
            }
        }
    }
}
