//! Releases the lease, by these rules of docs/internals/lease.md: on expiry (P7), after an abandoned round (P8), and in a handover (P9).
//!
//! A release that no operator has asked for is the automatic action `release-vip`.

use super::{PROPOSES_MAX, Phase, Proposer, Round, Step};
use crate::timing::RECLAIM;
use crate::{Ballot, Message, Timing};

impl Proposer {
    /// Applies P7 to a lease that has not expired but is no longer usable.
    pub(crate) fn relinquish(&mut self, step: &mut Step<'_>) {
        if self.holding() {
            self.lose(step);
        }
    }

    /// P9: closes the packet filter, removes the address, records the ballot and notifies the peers, in the order that `Effects` enforces.
    /// The default successor is the fittest host that answered the
    /// latest proposal, or the previous one while a response may still be in flight. Without a successor, the next-ranked hosts would
    /// contend for the lease on slow machines.
    pub(crate) fn hand_over(&mut self, step: &mut Step<'_>, successor: Option<u64>) {
        match self.phase {
            Phase::Idle => return,
            Phase::Hold => {
                step.effects.close();
                let successor = successor.or_else(|| self.successor(step.now));
                self.release(step, self.ballot, successor.unwrap_or(0));
            }
            Phase::Probe(_) | Phase::Prepare(_) | Phase::Propose(_) => self.abandon(step),
        }
        self.phase = Phase::Idle;
        self.query_first = true;
        self.next_try = step.now + self.lease();
    }

    /// The fittest host that responded recently; `None` unless this host is the holder.
    pub(crate) fn successor(&self, now: u64) -> Option<u64> {
        let timing = self.timing.filter(|_| self.holding())?;
        let heartbeat = timing.renew() + timing.limit(self.round_trip());
        let since = now.saturating_sub(heartbeat);
        self.candidates.best(&self.configuration, self.host, since)
    }

    pub(crate) fn is_able(&self, host: u64) -> bool {
        self.candidates.is_able(host)
    }

    /// Handles another host's release (P9).
    pub(crate) fn released_by(
        &mut self,
        step: &Step<'_>,
        ballot: Ballot,
        cleared: bool,
        successor: u64,
    ) {
        let Phase::Idle = self.phase else { return };
        self.redraw_jitter();
        if successor == self.host {
            self.query_first = false;
            self.next_try = step.now;
        } else if successor != 0 {
            self.next_try = step.now + self.lease() / 4 + self.rank_delay(ballot.host);
        } else if cleared {
            self.next_try = step.now + self.rank_delay(ballot.host);
        }
    }

    /// Waits one phase timeout after promising another host. A competing ballot would make both attempts fail and back off.
    pub(crate) fn defer_to_proposer(&mut self, now: u64) {
        if let (Phase::Idle | Phase::Probe(_), Some(timing)) = (self.phase, self.timing) {
            let limit = self.phase_limit(timing);
            self.phase = Phase::Idle;
            self.next_try = self.next_try.max(now + limit);
        }
    }

    /// P7: closes the gate and releases the ballot.
    pub(super) fn lose(&mut self, step: &mut Step<'_>) {
        step.effects.close();
        if !self.rules.retires_expired_ballot() {
            self.deadline = step.now + self.lease();
            return;
        }
        if self.rules.releases_expired_lease() {
            self.release(step, self.ballot, 0);
        }
        self.phase = Phase::Idle;
        self.query_first = true;
        self.redraw_jitter();
        self.reclaim_until = step.now + RECLAIM;
        self.next_try = step.now + self.lease() / 2 + self.rank_delay(self.host);
    }

    /// P8: abandons the round and schedules a retry.
    pub(super) fn give_up(&mut self, step: &mut Step<'_>, round: Round) {
        self.query_first |= !round.answers.quorum_responded();
        self.abandon(step);
        self.phase = Phase::Idle;
        self.redraw_jitter();
        let slot = Timing::slot(self.round_trip());
        // P11: the former holder must notice the end of an interruption while the others wait for it.
        let reclaims = step.now < self.reclaim_until && !round.answers.quorum_responded();
        let longest = self.lease() / if reclaims { 8 } else { 1 };
        let most = slot.saturating_mul(1 << self.fails.min(20)).min(longest);
        self.fails = self.fails.saturating_add(1);
        let back_off = self.random.below(most);
        self.next_try = round.again_at.unwrap_or(step.now + back_off).max(step.now) + self.jitter;
    }

    /// Frees the locks that an abandoned round has acquired (P8).
    pub(super) fn abandon(&mut self, step: &mut Step<'_>) {
        if let Phase::Propose(_) = self.phase {
            self.release(step, self.ballot, 0);
        }
    }

    pub(super) fn release(&mut self, step: &mut Step<'_>, ballot: Ballot, successor: u64) {
        self.released = self.released.max(ballot);
        self.proposes = [None; PROPOSES_MAX];
        step.acceptor.release(ballot);
        step.effects.record();
        // Notify the successor last. If its prepare overtook the release, it would be rejected and wait for the old lock to expire.
        let members = self.configuration.members().iter();
        let others = members
            .map(|member| member.id)
            .filter(|id| *id != self.host);
        let last = others.clone().filter(|id| *id == successor);
        for to in others.filter(|id| *id != successor).chain(last) {
            step.effects
                .send(to, Message::Release { ballot, successor });
        }
    }
}
