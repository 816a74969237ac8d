//! Decides when a member holds its API server's writes, so that a planned move of etcd's leadership
//! drops none of them.
//!
//! The agent that moves the leadership asks every member whether it can hold, and then to do so. A
//! member stops its API server and reads through the quorum. That read follows the earlier writes
//! to the leader, which hands over only once its successor has them. The mover then confirms the
//! hold and starts the transfer, and each member resumes its server when it knows the new leader.
//!
//! If a member is late, the mover starts no transfer, and tries again after the holds have expired.
//! A hold that expires during the transfer proves nothing, and [`super::lost_writes`] applies.

use khactl_model::automation::{Kind as _, Permit, kind};
use khactl_model::command::OperationKind;
use khactl_model::state::{ClusterState, EtcdStage, Host};

use super::machine::{Cx, Machine};
use crate::health::{Health, MovableRole, Need, Succession, Traffic, successor};

/// The kernel ends a hold after this time. It is below the 250 ms after which a balancer checks a
/// silent server. A new connection may be tried at another server sooner, which cuts nothing.
pub const HOLD_MS: u64 = 240;
/// How long the mover waits for the members' writes to reach the leader. The transfer, which takes
/// about as long as they did, must fit into the rest of the hold.
pub const DRAIN_MS: u64 = 110;
/// A hold lasts for more than two reads through the quorum. One that expires during the transfer
/// would release all waiting writes at the worst time.
pub const READ_MS_MAX: u64 = 80;
/// How often a member is asked for its leader during a hold.
const POLL_MS: u64 = 5;
/// After a hold that was not complete, the next attempts in the same term have none for this long.
pub const REST_MS: u64 = 1_000;

/// Whether nothing that this host knows speaks against a hold. A member that is down or runs an
/// older version shows that by not agreeing to one.
pub fn may_hold(state: &ClusterState, health: &Health) -> bool {
    let is_healthy = health.overloaded.is_empty()
        && health.impaired.is_empty()
        && health.slow.is_empty()
        && !health
            .links
            .values()
            .any(|it| it.is_active && it.fault.affects(Traffic::Etcd));
    let replaces_data =
        state.restore_stops_api() || state.running(OperationKind::Recover).is_some();
    let spec = state.readable_spec();
    let checks_outlast =
        spec.is_some_and(|spec| u64::from(spec.balancer.health.timeout_ms) >= 2 * HOLD_MS);
    is_healthy && !replaces_data && checks_outlast
}

/// Whether a mover should ask for a hold. It does not wait for a host that is known to be lost.
pub fn may_ask(state: &ClusterState, health: &Health) -> bool {
    may_hold(state, health) && members(state).all(|host| health.is_heard(host.id))
}

/// The hosts that must agree to a hold.
pub fn members(state: &ClusterState) -> impl Iterator<Item = &Host> {
    let hosts = state.hosts.values();
    hosts.filter(|host| host.etcd.stage == EtcdStage::Voter)
}

/// The member that takes over from a leader that is about to be stopped.
pub fn heir<'a>(state: &'a ClusterState, health: &'a Health, leader: u64) -> Option<&'a Host> {
    let facts = Succession::new(state, health, leader, Need::Any, members(state).collect());
    successor(MovableRole::Leader(Traffic::Etcd), &facts)
}

/// A planned move: the term that it ends, and the etcd member that leads in it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Move {
    pub term: u64,
    pub leader: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// The mover asks for a hold.
    Requested(Move),
    /// Every member has answered in time, and the transfer starts only now.
    Confirmed(Move),
    /// The answer to [`Effect::Hold`]: the term of the read, unless a step has failed.
    Read(Option<u64>),
    /// The answer to [`Effect::ReadLeader`]; 0 if the member knows none or does not answer.
    Leader(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Stop the API server for at most [`HOLD_MS`], and then read through the quorum.
    Hold(Permit<kind::HoldWrites>),
    /// Tell the mover whether the leader has all of this member's writes.
    Answer {
        term: u64,
        is_drained: bool,
    },
    ReadLeader,
    /// Resume the API server. After a complete hold, the move has dropped none of its writes.
    Release {
        term: u64,
        is_complete: bool,
    },
}

/// The state machine of one host.
#[derive(Debug, Clone, Default)]
pub struct WriteHold {
    hold: Option<Hold>,
    /// The term of the last hold, and the end of the rest after it.
    rest: (u64, u64),
}

#[derive(Debug, Clone, Copy)]
struct Hold {
    planned: Move,
    began_ms: u64,
    is_drained: bool,
    is_confirmed: bool,
    /// `None` while an answer is awaited.
    poll_at_ms: Option<u64>,
}

impl Machine for WriteHold {
    type Input = Input;
    type Effect = Effect;

    fn deadline_ms(&self) -> Option<u64> {
        let hold = self.hold?;
        let until_ms = hold.began_ms + HOLD_MS;
        Some(hold.poll_at_ms.unwrap_or(until_ms).min(until_ms))
    }

    fn step(&mut self, input: Option<Input>, cx: &Cx<'_>) -> Vec<Effect> {
        let mut effects = Vec::new();
        if self
            .hold
            .is_some_and(|it| cx.now_ms >= it.began_ms + HOLD_MS)
        {
            effects = self.release(false, cx);
        }
        let Some(hold) = &mut self.hold else {
            if let Some(Input::Requested(planned)) = input {
                effects.push(self.begin(planned, cx));
            }
            return effects;
        };
        // Each answer belongs to the hold during which it was asked for.
        if cx.asked_ms < hold.began_ms {
            return effects;
        }
        let Move { term, leader } = hold.planned;
        match input {
            // A second mover would transfer without waiting for this member.
            Some(Input::Requested(other)) => {
                effects = self.release(false, cx);
                effects.push(refusal(other.term));
            }
            Some(Input::Confirmed(planned)) => {
                hold.is_confirmed |= hold.is_drained && planned == hold.planned;
            }
            Some(Input::Read(read)) if read == Some(term) => {
                (hold.is_drained, hold.poll_at_ms) = (true, Some(cx.now_ms + POLL_MS));
                let is_drained = true;
                effects.push(Effect::Answer { term, is_drained });
            }
            Some(Input::Read(_)) => effects = self.release(false, cx),
            // On a busy host, the transfer can overtake its confirmation.
            Some(Input::Leader(known)) if known == 0 || known == leader || !hold.is_confirmed => {
                hold.poll_at_ms = Some(cx.now_ms + POLL_MS);
            }
            Some(Input::Leader(_)) => effects = self.release(true, cx),
            None => {
                let due = hold.poll_at_ms.take_if(|at_ms| *at_ms <= cx.now_ms);
                effects.extend(due.map(|_| Effect::ReadLeader));
            }
        }
        effects
    }
}

fn refusal(term: u64) -> Effect {
    let is_drained = false;
    Effect::Answer { term, is_drained }
}

impl WriteHold {
    fn begin(&mut self, planned: Move, cx: &Cx<'_>) -> Effect {
        let rests = planned.term <= self.rest.0 && cx.now_ms < self.rest.1;
        if rests || !may_hold(cx.state, cx.health) {
            return refusal(planned.term);
        }
        let evidence = "etcd's leadership is about to move";
        let Some(permit) = kind::HoldWrites.ask(cx.gate, cx.name(cx.own_id), evidence) else {
            return refusal(planned.term);
        };
        self.hold = Some(Hold {
            planned,
            began_ms: cx.now_ms,
            is_drained: false,
            is_confirmed: false,
            poll_at_ms: None,
        });
        Effect::Hold(permit)
    }

    fn release(&mut self, is_complete: bool, cx: &Cx<'_>) -> Vec<Effect> {
        let Some(hold) = self.hold.take() else {
            return Vec::new();
        };
        let term = hold.planned.term;
        self.rest = (term, cx.now_ms + REST_MS);
        let mut effects = vec![Effect::Release { term, is_complete }];
        effects.extend((!hold.is_drained).then(|| refusal(term)));
        effects
    }
}
