//! A Raft group with etcd's treatment of proposals. A follower forwards a proposal once, and nobody reports its loss: at a member that
//! knows no leader, at a leader that is handing over, or in a log that the next leader overwrites.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::network::{NEVER, Network};

/// Each entry's term and the ID of its write; 0 for a new leader's first entry.
type Log = Rc<Vec<(u64, u64)>>;

#[derive(Debug, Clone)]
pub(super) enum Message {
    Append(Log, usize),
    Appended(usize),
    AskVote((u64, usize)),
    Vote,
    TimeoutNow,
    Propose(u64),
    /// A read through the quorum, with the time at which it began.
    Read(u64),
    ReadDone(u64),
    /// The first data on a new connection.
    Hello,
}

#[derive(Default)]
pub(super) struct Member {
    /// `None` while the process is down.
    pub(super) pid: Option<u32>,
    /// The process does not run until then, but its kernel still receives.
    pub(super) frozen_until_ms: u64,
    pub(super) term: u64,
    pub(super) leader: Option<u64>,
    pub(super) vote: Option<u64>,
    pub(super) log: Log,
    /// When the kernel last received data from each peer.
    pub(super) received_ms: BTreeMap<u64, u64>,
    /// When the process last heard a leader.
    pub(super) led_ms: u64,
    /// The term of the last applied entry, and when the first one of that term was applied.
    pub(super) applied_term: (u64, u64),
    /// The writes that have completed, until the world takes them.
    pub(super) applied: Vec<u64>,
    /// Likewise the reads, each with its start and the leader's term: etcd answers only after it has applied an entry of that term.
    pub(super) reads: Vec<(u64, u64)>,
    commit: usize,
    votes: usize,
    timeout_at_ms: u64,
    is_starting: bool,
    /// As the leader: the length of each follower's log, and when it said so.
    matched: BTreeMap<u64, (usize, u64)>,
    /// As the leader: the successor, and when the transfer is given up.
    transfer: Option<(u64, u64)>,
    /// Its own proposals, which wait until it knows a leader.
    blocked: Vec<u64>,
    inbox: Vec<(u64, u64, Message)>,
}

pub(super) struct Group {
    index: usize,
    heartbeat_ms: u64,
    election_ms: u64,
    pub(super) voters: BTreeSet<u64>,
    pub(super) members: BTreeMap<u64, Member>,
    /// The time of arrival, the sender, the recipient and the term of each.
    messages: Vec<(u64, u64, u64, u64, Message)>,
    outbox: Vec<(u64, u64, u64, Message)>,
    now_ms: u64,
}

impl Group {
    pub(super) fn new(
        index: usize,
        (heartbeat_ms, election_ms): (u64, u64),
        hosts: &[u64],
        voters: BTreeSet<u64>,
        leader: u64,
        now_ms: u64,
    ) -> Self {
        let member = || Member {
            pid: Some(1),
            term: 1,
            leader: Some(leader),
            log: Rc::new(vec![(1, 0)]),
            commit: 1,
            applied_term: (1, 0),
            led_ms: now_ms,
            timeout_at_ms: now_ms + election_ms,
            ..Member::default()
        };
        Self {
            index,
            heartbeat_ms,
            election_ms,
            voters,
            members: hosts.iter().map(|id| (*id, member())).collect(),
            messages: Vec::new(),
            outbox: Vec::new(),
            now_ms,
        }
    }

    pub(super) fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).unwrap()
    }

    pub(super) fn runs(&self, id: u64) -> bool {
        self.members[&id].pid.is_some() && self.now_ms >= self.members[&id].frozen_until_ms
    }

    fn is_majority(&self, counts: impl Fn(u64, &Member) -> bool) -> bool {
        let voters = self
            .voters
            .iter()
            .filter(|id| counts(**id, &self.members[id]));
        2 * voters.count() > self.voters.len()
    }

    /// Whether this member's leader could commit an entry for it now.
    pub(super) fn serves(&self, id: u64, network: &Network) -> bool {
        self.members[&id].leader.is_some_and(|leader| {
            let follows = |id, member: &Member| {
                member.leader == Some(leader)
                    && self.runs(id)
                    && network.connects(id, leader, self.now_ms)
            };
            [id, leader]
                .iter()
                .all(|id| follows(*id, &self.members[id]))
                && self.is_majority(follows)
        })
    }

    pub(super) fn send(&mut self, from: u64, to: u64, message: Message) {
        self.outbox
            .push((from, to, self.members[&from].term, message));
    }

    fn broadcast(&mut self, from: u64, message: &Message) {
        let (term, others) = (self.members[&from].term, self.members.keys());
        let others = others.filter(|to| **to != from);
        self.outbox
            .extend(others.map(|to| (from, *to, term, message.clone())));
    }

    pub(super) fn propose(&mut self, id: u64, write: u64) {
        self.member(id).blocked.push(write);
    }

    /// What `khactl_host::etcd::campaign::start` sends.
    pub(super) fn start_election(&mut self, id: u64, term: u64) {
        self.member(id).inbox.push((id, term, Message::TimeoutNow));
    }

    pub(super) fn transfer(&mut self, id: u64, to: u64) {
        self.member(id).transfer = Some((to, self.now_ms + self.election_ms));
        self.replicate(id);
    }

    /// The kernel closes the process's connections, with the data in them.
    pub(super) fn crash(&mut self, id: u64) {
        self.messages
            .retain(|(_, from, to, ..)| ![*from, *to].contains(&id));
        let member = self.member(id);
        (member.pid, member.leader) = (None, None);
        member.inbox.clear();
        member.blocked.clear();
    }

    pub(super) fn restart(&mut self, id: u64) {
        let member = self.member(id);
        (member.pid, member.is_starting, member.timeout_at_ms) = (Some(2), true, 0);
        self.broadcast(id, &Message::Hello);
    }

    fn last(member: &Member) -> (u64, usize) {
        (member.log.last().unwrap().0, member.log.len())
    }

    fn restart_timer(&mut self, id: u64, network: &mut Network) {
        // A member that has just started skips most of its timeout.
        let wait_ms = if self.members[&id].is_starting {
            self.heartbeat_ms
        } else {
            self.election_ms + network.below(self.election_ms)
        };
        self.member(id).timeout_at_ms = self.now_ms + wait_ms;
    }

    fn campaign(&mut self, id: u64, network: &mut Network) {
        let member = self.member(id);
        (member.term, member.leader, member.vote, member.votes) =
            (member.term + 1, None, Some(id), 1);
        member.is_starting = false;
        self.broadcast(id, &Message::AskVote(Self::last(&self.members[&id])));
        self.restart_timer(id, network);
    }

    /// The pre-vote of an ordinary election succeeds if a majority has no current leader and no longer log.
    fn would_win(&self, id: u64, network: &Network) -> bool {
        self.voters.contains(&id)
            && self.is_majority(|other, member| {
                let is_free =
                    member.leader.is_none() || self.now_ms >= member.led_ms + self.election_ms;
                is_free
                    && self.runs(other)
                    && network.connects(id, other, self.now_ms)
                    && Self::last(member) <= Self::last(&self.members[&id])
            })
    }

    fn replicate(&mut self, id: u64) {
        let member = &self.members[&id];
        self.broadcast(id, &Message::Append(Rc::clone(&member.log), member.commit));
    }

    fn append(&mut self, id: u64, write: u64) {
        let member = self.member(id);
        Rc::make_mut(&mut member.log).push((member.term, write));
        self.replicate(id);
    }

    fn apply(&mut self, id: u64, commit: usize) {
        let now_ms = self.now_ms;
        let member = self.member(id);
        for &(term, write) in &member.log[member.commit.min(commit)..commit] {
            member.applied.push(write);
            if term > member.applied_term.0 {
                member.applied_term = (term, now_ms);
            }
        }
        member.commit = member.commit.max(commit);
    }

    fn note_appended(&mut self, id: u64, from: u64, length: usize) {
        let now_ms = self.now_ms;
        self.member(id).matched.insert(from, (length, now_ms));
        let leader = &self.members[&id];
        let has_it = |other, _: &Member| {
            other == id || leader.matched.get(&other).is_some_and(|it| it.0 >= length)
        };
        let is_committed = length > leader.commit
            && leader.log[length - 1].0 == leader.term
            && self.is_majority(has_it);
        if leader
            .transfer
            .is_some_and(|(to, _)| to == from && length == leader.log.len())
        {
            self.send(id, from, Message::TimeoutNow);
        }
        if is_committed {
            self.apply(id, length);
            self.replicate(id);
        }
    }

    fn receive(&mut self, from: u64, id: u64, term: u64, message: Message, network: &mut Network) {
        let has_term = !matches!(
            message,
            Message::Propose(_) | Message::Read(_) | Message::Hello
        );
        if has_term && term > self.members[&id].term {
            let member = self.member(id);
            (member.term, member.leader, member.vote, member.transfer) = (term, None, None, None);
            self.restart_timer(id, network);
        }
        let (now_ms, voters, is_voter) =
            (self.now_ms, self.voters.len(), self.voters.contains(&id));
        let member = self.member(id);
        let leads = member.leader == Some(id);
        match message {
            Message::Append(..) if term < member.term => self.send(id, from, Message::Appended(0)),
            _ if has_term && term < member.term => {}
            Message::Append(log, commit) => {
                let length = log.len();
                (member.leader, member.led_ms, member.log, member.is_starting) =
                    (Some(from), now_ms, log, false);
                self.apply(id, commit);
                self.send(id, from, Message::Appended(length));
                self.restart_timer(id, network);
            }
            Message::Appended(length) if leads => self.note_appended(id, from, length),
            Message::AskVote(last)
                if is_voter && member.vote.is_none() && last >= Self::last(member) =>
            {
                member.vote = Some(from);
                self.send(id, from, Message::Vote);
            }
            Message::Vote if member.leader.is_none() && member.vote == Some(id) => {
                member.votes += 1;
                if 2 * member.votes > voters {
                    (member.leader, member.led_ms) = (Some(id), now_ms);
                    member.matched.clear();
                    self.restart_timer(id, network);
                    self.append(id, 0);
                }
            }
            Message::TimeoutNow
                if is_voter && !leads && (member.leader.is_some() || member.vote != Some(id)) =>
            {
                self.campaign(id, network);
            }
            Message::Propose(_) if leads && member.transfer.is_some() => {}
            Message::Propose(write) if leads => self.append(id, write),
            Message::Propose(_) => {
                if let Some(leader) = member.leader {
                    self.send(id, leader, message);
                }
            }
            Message::ReadDone(began_ms) => member.reads.push((began_ms, term)),
            Message::Read(began_ms) if leads && self.serves(id, network) => {
                self.send(id, from, Message::ReadDone(began_ms));
            }
            _ => {}
        }
    }

    fn run_timers(&mut self, id: u64, network: &mut Network) {
        let (now_ms, election_ms) = (self.now_ms, self.election_ms);
        let member = &self.members[&id];
        if member.leader == Some(id) {
            let has_answered = |other, _: &Member| {
                other == id
                    || member
                        .matched
                        .get(&other)
                        .is_some_and(|it| now_ms < it.1 + election_ms)
            };
            let steps_down = now_ms >= member.timeout_at_ms && !self.is_majority(has_answered);
            let member = self.member(id);
            member.led_ms = now_ms;
            member.transfer.take_if(|(_, until_ms)| now_ms >= *until_ms);
            if now_ms >= member.timeout_at_ms {
                member.timeout_at_ms = now_ms + election_ms;
            }
            if steps_down {
                member.leader = None;
            } else if now_ms.is_multiple_of(self.heartbeat_ms) {
                self.replicate(id);
            }
        } else if now_ms >= member.timeout_at_ms {
            self.member(id).leader = None;
            self.restart_timer(id, network);
            if self.would_win(id, network) {
                self.campaign(id, network);
            }
        }
    }

    pub(super) fn step(&mut self, network: &mut Network, now_ms: u64) {
        self.now_ms = now_ms;
        for (_, from, to, term, message) in self.messages.extract_if(.., |it| it.0 <= now_ms) {
            let member = self.members.get_mut(&to).unwrap();
            member.received_ms.insert(from, now_ms);
            member
                .inbox
                .extend(member.pid.map(|_| (from, term, message)));
        }
        let running: Vec<u64> = self
            .members
            .keys()
            .copied()
            .filter(|id| self.runs(*id))
            .collect();
        for id in running {
            // After a stall, the member takes its clients' proposals before it reads the news from its peers.
            if self.members[&id].leader.is_some() {
                for write in std::mem::take(&mut self.member(id).blocked) {
                    self.receive(id, id, 0, Message::Propose(write), network);
                }
            }
            for (from, term, message) in std::mem::take(&mut self.member(id).inbox) {
                self.receive(from, id, term, message, network);
            }
            self.run_timers(id, network);
        }
        for (from, to, term, message) in self.outbox.drain(..) {
            let at_ms = network.arrival_ms(self.index, from, to, now_ms);
            self.messages
                .extend((at_ms < NEVER).then_some((at_ms, from, to, term, message)));
        }
    }
}
