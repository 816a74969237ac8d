//! The lease thread's statistics: wakeup latency, peer round-trip times, and when each peer was last seen. They do not affect lease
//! decisions; operators and `khad` use them to choose a profile.

use khactl_lease::{Configuration, MEMBERS_MAX, Message};

use super::distribution::Distribution;

const SECOND: u64 = 1_000_000_000;

/// How long a proposer counts as active. A holder renews many times within this.
const PROPOSER_TTL: u64 = 2 * SECOND;

/// After this a distribution begins a new window.
const WINDOW: u64 = 60 * SECOND;

/// The number of outstanding requests to track: a proposal every T/5, plus occasional queries.
const REQUESTS_MAX: usize = 16;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeerSummary {
    /// 0 marks an unused entry.
    pub host: u64,
    /// The median round-trip time over the last one to two minutes, in microseconds; 0 without samples.
    pub rtt_us_p50: u32,
    /// The longest of them.
    pub rtt_us_max: u32,
    /// `CLOCK_BOOTTIME` of its last authenticated datagram, in nanoseconds; 0 if there was none.
    pub last_seen_boottime_ns: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// The 99th percentile of the timer's wakeup latency, in microseconds.
    pub lateness_us_p99: u32,
    pub lateness_us_max: u32,
    /// The other members.
    pub peers: [PeerSummary; MEMBERS_MAX],
    /// The member that proposed last, and `CLOCK_BOOTTIME` of that in nanoseconds; 0 while none has.
    proposed: (u64, u64),
}

impl Summary {
    /// The member that proposed recently, which is usually the holder. Known even before the local acceptor has accepted anything.
    pub fn proposer(&self, now: u64) -> Option<u64> {
        let (host, at) = self.proposed;
        (host > 0 && now.saturating_sub(at) < PROPOSER_TTL).then_some(host)
    }
}

#[derive(Clone, Copy)]
struct Peer {
    host: u64,
    heard: u64,
    round_trips: Distribution,
}

impl Peer {
    const NONE: Self = Self {
        host: 0,
        heard: 0,
        round_trips: Distribution::EMPTY,
    };
}

/// Fixed size: the thread that fills it does not allocate.
pub(super) struct Observation {
    lateness: Distribution,
    peers: [Peer; MEMBERS_MAX],
    /// Sequence numbers and send times of the latest requests.
    asked: [(u64, u64); REQUESTS_MAX],
    asked_next: usize,
    turned: u64,
    summed_up: u64,
    summary: Summary,
}

impl Observation {
    pub(super) fn new(now: u64) -> Self {
        Self {
            lateness: Distribution::EMPTY,
            peers: [Peer::NONE; MEMBERS_MAX],
            asked: [(0, 0); REQUESTS_MAX],
            asked_next: 0,
            turned: now,
            summed_up: 0,
            summary: Summary::default(),
        }
    }

    /// Sets the peers to observe. Remaining members keep their statistics.
    pub(super) fn watch(&mut self, configuration: &Configuration, own: u64) {
        let before = self.peers;
        self.peers = [Peer::NONE; MEMBERS_MAX];
        let others = configuration.members().iter().filter(|m| m.id != own);
        for (entry, member) in self.peers.iter_mut().zip(others) {
            let known = before.iter().find(|peer| peer.host == member.id);
            *entry = known.copied().unwrap_or(Peer {
                host: member.id,
                ..Peer::NONE
            });
        }
        self.summed_up = 0;
    }

    /// The timer went off that had been set to `wanted`.
    pub(super) fn woke(&mut self, wanted: u64, now: u64) {
        self.lateness.add(microseconds(now.saturating_sub(wanted)));
    }

    /// Records a request's send time. The same request goes to every member, and only the first send counts.
    pub(super) fn sent(&mut self, message: &Message, now: u64) {
        let (Message::Query { seq } | Message::Propose { seq, .. }) = *message else {
            return;
        };
        if self.asked.iter().all(|(asked, _)| *asked != seq) {
            self.asked[self.asked_next] = (seq, now);
            self.asked_next = (self.asked_next + 1) % REQUESTS_MAX;
        }
    }

    /// Records an authenticated message. Returns the time since the sender's previous one, or `u64::MAX` for its first.
    pub(super) fn heard(&mut self, sender: u64, message: &Message, now: u64) -> u64 {
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.host == sender) else {
            return 0;
        };
        let silence = match peer.heard {
            0 => u64::MAX,
            heard => now.saturating_sub(heard),
        };
        peer.heard = now;
        if let Message::Propose { .. } = *message {
            self.summary.proposed = (sender, now);
        }
        if let Message::Accepted { seq, .. } | Message::State { seq, .. } = *message {
            let asked = self.asked.iter().find(|(asked, _)| *asked == seq);
            if let Some((_, at)) = asked.filter(|_| seq != 0) {
                peer.round_trips.add(microseconds(now.saturating_sub(*at)));
            }
        }
        silence
    }

    /// Statistics may be up to a second old; the peers' last-seen times are current.
    pub(super) fn summary(&mut self, now: u64) -> Summary {
        if now >= self.turned.saturating_add(WINDOW) {
            self.turned = now;
            self.lateness.turn();
            for peer in &mut self.peers {
                peer.round_trips.turn();
            }
        }
        if self.summed_up == 0 || now >= self.summed_up.saturating_add(SECOND) {
            self.summed_up = now;
            self.summary.lateness_us_p99 = self.lateness.percentile(99);
            self.summary.lateness_us_max = self.lateness.longest();
            for (entry, peer) in self.summary.peers.iter_mut().zip(&self.peers) {
                entry.host = peer.host;
                entry.rtt_us_p50 = peer.round_trips.percentile(50);
                entry.rtt_us_max = peer.round_trips.longest();
            }
        }
        for (entry, peer) in self.summary.peers.iter_mut().zip(&self.peers) {
            entry.last_seen_boottime_ns = peer.heard;
        }
        self.summary
    }
}

fn microseconds(nanoseconds: u64) -> u32 {
    u32::try_from(nanoseconds / 1_000).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use khactl_lease::{Ballot, Member};

    use super::*;

    const MS: u64 = 1_000_000;

    fn members(epoch: u64, ids: &[u64]) -> Configuration {
        let members: Vec<Member> = ids
            .iter()
            .map(|id| Member {
                id: *id,
                preference: 0,
                proposer: true,
            })
            .collect();
        Configuration::new(epoch, &members).expect("valid")
    }

    fn accepted(seq: u64) -> Message {
        Message::Accepted {
            ballot: Ballot::NONE,
            seq,
            fitness: 255,
        }
    }

    #[test]
    fn a_round_trip_counts_from_the_first_send() {
        let mut observed = Observation::new(0);
        observed.watch(&members(1, &[1, 2, 3]), 1);
        let query = Message::Query { seq: 7 };
        observed.sent(&query, 10 * MS);
        observed.sent(&query, 11 * MS);
        assert_eq!(observed.heard(2, &accepted(7), 12 * MS), u64::MAX);
        assert_eq!(observed.heard(2, &accepted(99), 15 * MS), 3 * MS);
        assert_eq!(observed.heard(9, &accepted(7), 15 * MS), 0, "a stranger");
        let summary = observed.summary(2_000 * MS);
        assert_eq!(summary.peers[0].host, 2);
        assert_eq!(summary.peers[0].rtt_us_max, 2_000);
        assert_eq!(summary.peers[0].last_seen_boottime_ns, 15 * MS);
        assert_eq!(summary.peers[1].rtt_us_max, 0);
    }

    #[test]
    fn the_proposer_is_reported_until_it_goes_silent() {
        let mut observed = Observation::new(0);
        observed.watch(&members(1, &[1, 2, 3]), 1);
        observed.heard(3, &accepted(1), MS);
        assert_eq!(observed.summary(2 * MS).proposer(2 * MS), None);
        let propose = Message::Propose {
            ballot: Ballot::NONE,
            seq: 1,
            epoch: 1,
            lease: 250 * MS,
        };
        observed.heard(3, &propose, 5 * MS);
        let summary = observed.summary(6 * MS);
        assert_eq!(summary.proposer(PROPOSER_TTL), Some(3));
        assert_eq!(summary.proposer(PROPOSER_TTL + 5 * MS), None);
    }

    #[test]
    fn statistics_are_kept_only_for_remaining_members() {
        let mut observed = Observation::new(0);
        observed.watch(&members(1, &[1, 2, 3]), 1);
        observed.heard(3, &accepted(1), 5 * MS);
        observed.watch(&members(2, &[1, 3]), 1);
        let summary = observed.summary(6 * MS);
        assert_eq!(summary.peers[0].host, 3);
        assert_eq!(summary.peers[0].last_seen_boottime_ns, 5 * MS);
        assert_eq!(summary.peers[1].host, 0);
    }

    #[test]
    fn lateness_is_summed_up_and_forgotten_after_two_windows() {
        let mut observed = Observation::new(0);
        observed.woke(10 * MS, 13 * MS);
        assert_eq!(observed.summary(MS).lateness_us_max, 3_000);
        let mut now = MS;
        for _ in 0..3 {
            now += WINDOW;
            observed.summary(now);
        }
        assert_eq!(observed.summary(now).lateness_us_max, 0);
    }
}
