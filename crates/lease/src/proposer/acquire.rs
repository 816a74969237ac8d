//! Acquires and renews the lease: query, prepare, propose, and response handling (P2 to P6).

use super::{PROPOSES_MAX, Phase, Proposer, Round, Sent, Step};
use crate::answers::Answers;
use crate::timing::RECLAIM;
use crate::{Ballot, Message, NackReason, T_MAX, Timing};

impl Proposer {
    /// Handles a response from `from`, which may be this host.
    pub(crate) fn answered(&mut self, step: &mut Step<'_>, from: u64, message: Message) {
        match message {
            Message::Promise { ballot, .. } => {
                let Phase::Prepare(mut round) = self.phase else {
                    return;
                };
                if ballot != self.ballot {
                    return;
                }
                self.measured(from, step.now, round.sent);
                round.answers.yes(from);
                self.phase = Phase::Prepare(round);
                if round.answers.won() {
                    // P4
                    self.phase = Phase::Propose(self.round(step.now));
                    self.propose(step);
                }
            }
            Message::Accepted {
                ballot,
                seq,
                fitness,
            } => {
                self.candidates.responded(from, step.now, fitness);
                self.accepted(step, from, ballot, seq);
            }
            Message::Nack {
                ballot,
                reason,
                holder,
                left,
                promised,
                ..
            } => {
                self.learn(promised);
                self.outbid |=
                    self.holding() && ballot == self.ballot && reason == NackReason::Ballot;
                let leased = (reason == NackReason::Leased).then_some((holder, left));
                self.refused(step, from, ballot, leased);
            }
            Message::State {
                seq,
                lock,
                left,
                promised,
            } => {
                self.learn(promised);
                self.learn(lock);
                if seq == self.survey.0 {
                    self.measured(from, step.now, self.survey.1);
                }
                let Phase::Probe(round) = self.phase else {
                    return;
                };
                if seq == round.seq {
                    self.measured(from, step.now, round.sent);
                    self.probed(step, from, lock.host, left);
                }
            }
            Message::Prepare { .. }
            | Message::Propose { .. }
            | Message::Query { .. }
            | Message::Release { .. } => {}
        }
    }

    /// P2: prepares once a majority reports the lease as free.
    pub(super) fn probed(&mut self, step: &mut Step<'_>, from: u64, holder: u64, left: u64) {
        let Phase::Probe(mut round) = self.phase else {
            return;
        };
        if left == 0 || holder == self.host {
            round.answers.yes(from);
        } else {
            round.answers.no(from);
            self.retry_after_lock(&mut round, step.now, holder, left);
        }
        self.phase = Phase::Probe(round);
        if round.answers.won() {
            if let Some(expiry) = self.interrupted_lock(step, round.sent) {
                self.awaited_expiry = expiry;
                self.phase = Phase::Idle;
                self.next_try = step.now + self.lease() / 2 + self.jitter;
                return;
            }
            self.query_first = false;
            self.prepare(step);
        } else if round.answers.lost() {
            self.give_up(step, round);
        }
    }

    /// P11: the expiry of another host's lock, if the lease has stayed free for much longer than a takeover needs. No quorum was in
    /// contact then, so that host is probably alive and still has its clients' connections.
    fn interrupted_lock(&self, step: &Step<'_>, asked: u64) -> Option<u64> {
        let lock = step.acceptor.lock?;
        let overdue = self.rank_delay(lock.ballot.host) + self.lease() / 4;
        (lock.ballot.host != self.host
            && lock.expiry != self.awaited_expiry
            && (overdue..RECLAIM).contains(&asked.saturating_sub(lock.expiry)))
        .then_some(lock.expiry)
    }

    pub(super) fn refused(
        &mut self,
        step: &mut Step<'_>,
        from: u64,
        ballot: Ballot,
        leased: Option<(u64, u64)>,
    ) {
        let (Phase::Prepare(mut round) | Phase::Propose(mut round)) = self.phase else {
            return;
        };
        if ballot != self.ballot {
            return;
        }
        self.measured(from, step.now, round.sent);
        round.answers.no(from);
        if let Some((holder, left)) = leased {
            self.retry_after_lock(&mut round, step.now, holder, left);
        }
        self.phase = match self.phase {
            Phase::Prepare(_) => Phase::Prepare(round),
            _ => Phase::Propose(round),
        };
        if round.answers.lost() {
            self.give_up(step, round);
        }
    }

    /// P8: schedules a retry for when the other host's lock expires, even if that is before the round's timeout.
    pub(super) fn retry_after_lock(&self, round: &mut Round, now: u64, holder: u64, left: u64) {
        let at = now + left.min(T_MAX) + self.rank_delay(holder);
        round.again_at = Some(round.again_at.map_or(at, |earlier| earlier.max(at)));
        round.limit = round.limit.min(at);
    }

    /// P5: extends the deadline once a quorum has accepted the same proposal.
    pub(super) fn accepted(&mut self, step: &mut Step<'_>, from: u64, ballot: Ballot, seq: u64) {
        if ballot != self.ballot || !matches!(self.phase, Phase::Propose(_) | Phase::Hold) {
            return;
        }
        if let Phase::Propose(round) = &mut self.phase {
            round.answers.yes(from);
        }
        let newest = self.proposes.iter().flatten().map(|sent| sent.seq).max();
        let counted = if self.rules.seq_echo() {
            Some(seq)
        } else {
            newest
        };
        let Some(sent) = self
            .proposes
            .iter_mut()
            .flatten()
            .find(|sent| Some(sent.seq) == counted)
        else {
            return;
        };
        sent.answers.yes(from);
        let sent = *sent;
        self.measured(from, step.now, sent.at);
        let needed = if self.rules.configuration_at_sending() {
            sent.answers.majority()
        } else {
            self.configuration.majority()
        };
        if sent.answers.count() < needed {
            return;
        }
        let base = if self.rules.deadline_from_sending() {
            sent.at
        } else {
            step.now
        };
        let deadline = base + Timing::safe_duration(sent.lease);
        if deadline <= step.now {
            return;
        }
        if !self.holding() {
            (self.phase, self.deadline) = (Phase::Hold, 0);
            (self.fails, self.announced) = (0, 0);
            self.next_announce = step.now;
            step.effects.add_address();
        }
        if deadline > self.deadline {
            self.deadline = deadline;
            step.effects.open(deadline);
        }
    }

    pub(super) fn probe(&mut self, step: &mut Step<'_>) {
        let round = self.round(step.now);
        self.phase = Phase::Probe(round);
        self.send_all(step, Message::Query { seq: round.seq });
        if self.answers_itself(step) {
            let own = step.acceptor.state(step.now, round.seq);
            self.answered(step, self.host, own);
        }
    }

    /// P3: picks a ballot above all seen so far, and records it before it is sent.
    fn take_ballot(&mut self, step: &mut Step<'_>) {
        self.learn(step.acceptor.highest());
        self.highest_round += 1;
        self.ballot = self.adopted().unwrap_or(Ballot {
            round: self.highest_round,
            host: self.host,
            incarnation: self.incarnation,
        });
        self.outbid = false;
        step.effects.record();
    }

    pub(super) fn prepare(&mut self, step: &mut Step<'_>) {
        self.take_ballot(step);
        self.proposes = [None; PROPOSES_MAX];
        self.phase = Phase::Prepare(self.round(step.now));
        let (ballot, epoch) = (self.ballot, self.configuration.epoch());
        self.send_all(step, Message::Prepare { ballot, epoch });
        if self.answers_itself(step) {
            let own = step.acceptor.prepare(step.now, ballot, epoch);
            self.answered(step, self.host, own);
        }
    }

    /// P4 to P6. The time was read before anything is sent.
    pub(super) fn propose(&mut self, step: &mut Step<'_>) {
        // A partitioned host may have promised itself a higher ballot, and would reject this one indefinitely. No prepare is needed,
        // because the holder's locks already exclude other hosts (A3).
        if self.holding() && self.outbid {
            self.take_ballot(step);
        }
        let lease = self.lease();
        let seq = self.take_seq();
        let sent = Sent {
            seq,
            at: step.now,
            lease,
            answers: Answers::new(self.configuration),
        };
        self.proposes.rotate_right(1);
        self.proposes[0] = Some(sent);
        self.next_renew = step.now + self.timing.map_or(lease, Timing::renew);
        let (ballot, epoch) = (self.ballot, self.configuration.epoch());
        self.send_all(
            step,
            Message::Propose {
                ballot,
                seq,
                epoch,
                lease,
            },
        );
        if self.answers_itself(step) {
            step.effects.record();
            let fitness = self.fitness();
            let own = step
                .acceptor
                .propose(step.now, ballot, seq, epoch, lease, fitness);
            self.answered(step, self.host, own);
        }
    }

    pub(super) fn round(&mut self, now: u64) -> Round {
        let limit = now + self.timing.map_or(0, |timing| self.phase_limit(timing));
        Round {
            seq: self.take_seq(),
            sent: now,
            limit,
            answers: Answers::new(self.configuration),
            again_at: None,
        }
    }

    pub(super) fn answers_itself(&self, step: &Step<'_>) -> bool {
        self.configuration.index(self.host).is_some() && step.acceptor.answers(step.now)
    }
}
