//! Notices when this host acquires or loses the VIP, records from whom it took it, and closes the connections of a VIP that stays lost.

use std::time::Duration;

use khactl_lease::RECLAIM;
use khactl_proto::v1;
use khactl_sys::clock::boottime;

use super::{Control, NS_PER_MS, State};
use crate::on_acquire::Job;

impl Control {
    /// Called before `state.held` is updated.
    pub(super) fn follow_tenure(&self, state: &mut State, holding: bool) {
        let (Some(instance), Some(wanted)) = (&state.instance, &state.wanted) else {
            return;
        };
        let (status, host_id) = (instance.status(), instance.spec.host_id);
        let job = Job::new(wanted, status.counters.acquired);
        self.on_acquire
            .set(job.filter(|_| holding && instance.is_address_wanted()));
        if holding && !state.held {
            // The lease status is polled only once a second, but a new holder shares its client list immediately.
            let previous = state.last_holder.max(self.orphans.last_holder());
            let previous_id = previous.map_or(0, |(_, id)| id);
            let peers = status.summary.peers.iter();
            let heard =
                peers.filter(|peer| peer.host == previous_id && peer.last_seen_boottime_ns > 0);
            let silent_ns = heard
                .map(|peer| {
                    status
                        .published_boottime_ns
                        .saturating_sub(peer.last_seen_boottime_ns)
                })
                .min();
            state.takeover = Some(v1::VipTakeover {
                at_boottime_ms: status.read_boottime_ns / NS_PER_MS,
                previous_id,
                silent_ms: u32::try_from(silent_ns.unwrap_or(0) / NS_PER_MS).unwrap_or(u32::MAX),
                clients: u32::try_from(self.orphans.recorded()).unwrap_or(u32::MAX),
            });
            let mut listeners = wanted.balancer.listeners.clone();
            listeners.retain(|listener| !listener.ip().is_loopback());
            for orphans in [&self.orphans, &self.services.orphans] {
                orphans.acquired(host_id, listeners.clone(), instance.spec.is_routed());
            }
        } else if state.held && !holding {
            self.orphans.lost();
            self.services.orphans.lost();
            state.clients_kept_until = Some(boottime() + Duration::from_nanos(RECLAIM));
        }
        // A host's acceptor names the host itself as soon as it tries to acquire the lease.
        let other = status.holder.filter(|holder| *holder != host_id);
        // The closed gate drops every reset, so waiting delays no client: a new holder resets them with its probes.
        let is_decided = |until: &mut Duration| holding || other.is_some() || boottime() >= *until;
        if state.clients_kept_until.take_if(is_decided).is_some() && !holding {
            self.reset_clients(instance);
        }
        if let Some(holder) = holding.then_some(host_id).or(other) {
            state.last_holder = Some((boottime(), holder));
        }
    }
}
