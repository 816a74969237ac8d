//! Which nodes one member probes next, and what it has found. Times are milliseconds of its CLOCK_BOOTTIME.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use khactl_model::nodes::{NodeProbes, Silence};
use khactl_model::spec::{ClusterSpec, Profile};
use khactl_model::state::ClusterState;

use crate::nodes::has_kubelet;

const ROUND_MS: u64 = 500;
/// How many times longer everything takes with the `wan` profile.
const WAN_SLOWDOWN: u32 = 3;
/// The most nodes in one round. It bounds the cost, so a larger cluster takes more rounds to visit every node.
const BATCH: usize = 256;
/// A result may be this many rounds overdue before it is stale.
const OVERDUE_ROUNDS: u64 = 6;
/// Nodes that fall silent together have this long to return: 5 s, and the time to resolve their addresses again.
const INTERRUPTION_MS: u64 = 7_000;
pub const KUBELET_PORT: u16 = 10_250;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub address: IpAddr,
    /// The TCP ports to try if it does not answer a ping. A member also has the agents' port, which even a witness must reach.
    pub ports: Vec<u16>,
}

#[derive(Debug, Default)]
struct Node {
    key_pin: String,
    ports: Vec<u16>,
    answered_ms: Option<u64>,
    /// When the first and the last of an unbroken series of probes failed.
    failed_ms: Option<(u64, u64)>,
    in_service: bool,
    answers_pings: bool,
    /// The first sign of its silence, which may be a single missed ping.
    suspect_ms: Option<u64>,
    /// When its silence turned out to be shared by half of the nodes.
    interrupted_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Probes {
    nodes: BTreeMap<IpAddr, Node>,
    is_wan: bool,
    /// The number of the last round in its cycle.
    position: usize,
    /// Until then there is no report.
    held_until_ms: u64,
}

impl Probes {
    /// Sets the nodes to probe. Another machine at a known address starts without results.
    pub fn follow(&mut self, spec: &ClusterSpec, state: &ClusterState) {
        self.is_wan = spec.vip.lease_ms() >= Profile::Wan.lease_ms();
        let mut known = std::mem::take(&mut self.nodes);
        for (name, record) in &state.nodes.records {
            if !has_kubelet(spec, state, name) {
                continue;
            }
            let mut node = known
                .remove(&record.address)
                .filter(|node| node.key_pin == record.key_pin)
                .unwrap_or_default();
            let member = state.hosts.get(name);
            node.key_pin.clone_from(&record.key_pin);
            node.in_service = super::is_in_service(state, name);
            node.ports = vec![KUBELET_PORT];
            node.ports
                .extend(member.map(|host| host.agent_address().port()));
            self.nodes.insert(record.address, node);
        }
    }

    /// The factor for the probes' timeouts.
    pub fn slowdown(&self) -> u32 {
        if self.is_wan { WAN_SLOWDOWN } else { 1 }
    }

    pub fn round_ms(&self) -> u64 {
        ROUND_MS * u64::from(self.slowdown())
    }

    /// In how many rounds every node is probed once.
    fn rounds(&self) -> usize {
        self.nodes.len().div_ceil(BATCH).max(1)
    }

    fn cycle_ms(&self) -> u64 {
        self.round_ms() * self.rounds() as u64
    }

    fn stale_ms(&self) -> u64 {
        self.cycle_ms() + OVERDUE_ROUNDS * self.round_ms()
    }

    /// Each round is spread over all addresses, so that it is a fair sample when a rack or a subnet is lost.
    pub fn next_round(&mut self) -> Vec<Target> {
        let rounds = self.rounds();
        self.position = (self.position + 1) % rounds;
        let nodes = self.nodes.iter().skip(self.position).step_by(rounds);
        let targets = nodes.map(|(address, node)| Target {
            address: *address,
            ports: node.ports.clone(),
        });
        targets.collect()
    }

    /// Records an answer. Returns whether the node was silent.
    pub fn answered(&mut self, address: IpAddr, at_ms: u64) -> bool {
        self.nodes.get_mut(&address).is_some_and(|node| {
            node.answered_ms = node.answered_ms.max(Some(at_ms));
            (node.suspect_ms, node.interrupted_ms) = (None, None);
            node.failed_ms.take().is_some()
        })
    }

    /// Records which nodes of a round have stopped answering pings. A short interruption may leave no other trace.
    pub fn pinged(&mut self, round: &[Target], replies: &BTreeSet<IpAddr>, now_ms: u64) {
        for target in round {
            let answers = replies.contains(&target.address);
            if let Some(node) = self.nodes.get_mut(&target.address)
                && std::mem::replace(&mut node.answers_pings, answers)
                && !answers
            {
                node.suspect_ms.get_or_insert(now_ms);
            }
        }
        self.note_interruption(now_ms);
    }

    /// Marks the nodes that have just fallen silent together, if half of all are now silent.
    fn note_interruption(&mut self, now_ms: u64) {
        let stale_ms = self.stale_ms();
        let (mut total, mut silent, mut recent) = (0_usize, 0_usize, Vec::new());
        for node in self.nodes.values_mut().filter(|node| node.in_service) {
            total += 1;
            if let Some(since_ms) = node.answered_ms.and(node.suspect_ms) {
                silent += 1;
                if now_ms <= since_ms + stale_ms {
                    recent.push(node);
                }
            }
        }
        if recent.len() >= 2 && silent * 2 >= total {
            // They share one time, so that the end of the wait does not look like the loss of a few.
            let began_ms = recent.iter().filter_map(|node| node.interrupted_ms).min();
            for node in recent {
                node.interrupted_ms = began_ms.or(Some(now_ms));
            }
        }
    }

    /// Records the nodes of one round that have answered nothing since `began_ms`. Returns whether any of them was not silent before.
    pub fn failed(&mut self, addresses: &[IpAddr], began_ms: u64, now_ms: u64) -> bool {
        let (stale_ms, mut new) = (self.stale_ms(), 0);
        for address in addresses {
            // Rounds overlap, and a later one may have been answered.
            let node = self.nodes.get_mut(address);
            let Some(node) = node.filter(|node| node.answered_ms <= Some(began_ms)) else {
                continue;
            };
            // The node may have been up while this agent did not run.
            let unbroken = node
                .failed_ms
                .filter(|(_, last_ms)| now_ms <= last_ms + stale_ms);
            node.suspect_ms.get_or_insert(now_ms);
            new += usize::from(unbroken.is_none());
            node.failed_ms = Some((unbroken.map_or(now_ms, |(first_ms, _)| first_ms), now_ms));
        }
        self.note_interruption(now_ms);
        // The first rounds of a mass loss would look like the loss of a minority.
        let mass_loss = NodeProbes::LISTED_MAX.min(self.nodes.len() / 2);
        let rounds = self.rounds();
        if rounds > 1 && new * rounds >= mass_loss / 2 && now_ms >= self.held_until_ms {
            self.held_until_ms = now_ms + self.cycle_ms();
        }
        new > 0
    }

    /// `None` without nodes, and while the results are too incomplete to report.
    pub fn report(&self, now_ms: u64) -> Option<NodeProbes> {
        if self.nodes.is_empty() || now_ms < self.held_until_ms {
            return None;
        }
        let (mut report, stale_ms) = (NodeProbes::default(), self.stale_ms());
        let is_recent = |at_ms: u64| now_ms <= at_ms + stale_ms;
        let wait_ms = INTERRUPTION_MS + 2 * self.cycle_ms();
        for (address, node) in &self.nodes {
            // It counts as reached, so the last node to return from an interruption is not lost.
            if node
                .interrupted_ms
                .is_some_and(|at_ms| now_ms < at_ms + wait_ms)
            {
                continue;
            }
            match node.failed_ms {
                Some((first_ms, last_ms)) if is_recent(last_ms) => {
                    let silence = Silence {
                        for_ms: now_ms.saturating_sub(first_ms),
                        answered_before: node.answered_ms.is_some(),
                    };
                    if report.silent.len() < NodeProbes::LISTED_MAX {
                        report.silent.insert(*address, silence);
                    } else {
                        report.truncated = true;
                    }
                }
                None if node.answered_ms.is_some_and(is_recent) => {}
                _ => {
                    report.untested.insert(*address);
                }
            }
        }
        if report.truncated {
            report.untested.clear();
        }
        (report.silent.len() + report.untested.len() <= NodeProbes::LISTED_MAX).then_some(report)
    }
}
