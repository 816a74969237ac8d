//! A planned move of etcd's leadership: the mover's requests, and each member's task that holds.

use khactl_plan::failover::lost_writes::{self, LostWrites};
use khactl_plan::failover::write_hold::{
    DRAIN_MS, Effect, HOLD_MS, Input, Move, REST_MS, WriteHold, may_hold,
};

use super::agent::ETCD;
use super::network::NEVER;
use super::raft::Message;
use super::world::{Control, Fault, World};
use crate::task::Task;

/// How long the API server's threads take to stop.
const STOP_MS: u64 = 10;
/// For a call between two agents.
const CALL_MS: u64 = 5;
/// For how long a khad is dead or hangs.
const ABSENT_MS: u64 = 1_500;

pub(super) struct Holder {
    pub(super) task: Task<WriteHold>,
    /// When the hold began whose read is awaited.
    began_ms: Option<u64>,
    /// Its answer to the mover.
    is_drained: bool,
}

impl Default for Holder {
    fn default() -> Self {
        Self {
            task: Task::new(WriteHold::default()),
            began_ms: None,
            is_drained: false,
        }
    }
}

impl Holder {
    pub(super) fn note_read(&mut self, read_ms: u64, term: u64) {
        if let Some(began_ms) = self.began_ms.take_if(|ms| *ms + STOP_MS == read_ms) {
            self.task.answer(began_ms, Input::Read(Some(term)));
        }
    }
}

impl World {
    /// What `khactl_agent_state::etcd_move::transfer` does on the leader's host.
    pub(super) fn move_etcd(&mut self, leader: u64, to: u64) {
        let term = self.groups[ETCD].members[&leader].term;
        let planned = Move { term, leader };
        let mut agents = self.agents.iter();
        let holds = may_hold(&self.state, &self.health)
            && agents.all(|(id, agent)| !agent.is_older && self.groups[ETCD].runs(*id))
            && !matches!(self.control, Control::NoHold | Control::NoHoldAndNoClosing);
        if holds {
            self.disturb_hold(to);
            self.request_hold(planned, to);
        } else {
            self.announce_move(term);
            self.after(10, move |world| world.groups[ETCD].transfer(leader, to));
        }
    }

    fn announce_move(&mut self, term: u64) {
        for agent in self.agents.values_mut() {
            let announcement = lost_writes::Input::MoveAnnounced { term };
            agent.lost_writes.tell(announcement);
        }
    }

    fn request_hold(&mut self, planned: Move, to: u64) {
        for agent in self.agents.values_mut() {
            agent.hold.is_drained = false;
            agent.hold.task.tell(Input::Requested(planned));
        }
        self.await_drain(planned, to, self.now_ms + DRAIN_MS);
    }

    fn disturb_hold(&mut self, to: u64) {
        let dies = matches!(self.fault, Fault::DeathDuringHold(..));
        match self.fault {
            Fault::StallDuringHold(ms) => self.stall(to, self.now_ms + ms, 1_200),
            Fault::DeathDuringHold(id, ms) | Fault::HangDuringHold(id, ms) => {
                let until_ms = self.now_ms + ms + ABSENT_MS;
                self.later(ms, id, move |agent| {
                    agent.absent_until_ms = until_ms;
                    if dies {
                        agent.hold = Holder::default();
                        agent.lost_writes = Task::new(LostWrites::default());
                    }
                });
            }
            _ => {}
        }
    }

    fn await_drain(&mut self, planned: Move, to: u64, until_ms: u64) {
        let is_absent = self.now_ms < self.agents[&planned.leader].absent_until_ms;
        if is_absent && matches!(self.fault, Fault::DeathDuringHold(..)) {
            return;
        }
        let is_drained = self.agents.values().all(|agent| agent.hold.is_drained);
        if is_absent || (!is_drained && self.now_ms < until_ms) {
            return self.after(CALL_MS, move |world| {
                world.await_drain(planned, to, until_ms);
            });
        }
        if !is_drained {
            // By then the fault is over, so the preparation would succeed.
            return self.after(ABSENT_MS + HOLD_MS + REST_MS, move |world| {
                if world.groups[ETCD].members[&planned.leader].term == planned.term {
                    world.request_hold(planned, to);
                }
            });
        }
        self.after(CALL_MS, move |world| {
            if let Fault::LateConfirmation(ms) = world.fault {
                world.after(ms, move |world| world.confirm_hold(planned));
            } else {
                world.confirm_hold(planned);
            }
            world.groups[ETCD].transfer(planned.leader, to);
        });
    }

    fn confirm_hold(&mut self, planned: Move) {
        self.announce_move(planned.term);
        for agent in self.agents.values_mut() {
            agent.hold.task.tell(Input::Confirmed(planned));
        }
    }

    pub(super) fn hold_writes(&mut self, id: u64, effect: &Effect) {
        let now_ms = self.now_ms;
        match *effect {
            Effect::Hold(_) => {
                let has_timer = self.control != Control::NoKernelTimer;
                let until_ms = if has_timer { now_ms + HOLD_MS } else { NEVER };
                self.holds.insert(id, (now_ms, until_ms));
                self.agent(id).hold.began_ms = Some(now_ms);
                self.after(STOP_MS, move |world| {
                    let etcd = &mut world.groups[ETCD];
                    if let Some(leader) = etcd.members[&id].leader.filter(|_| etcd.runs(id)) {
                        etcd.send(id, leader, Message::Read(now_ms + STOP_MS));
                    }
                });
            }
            Effect::Answer { is_drained, .. } => {
                self.later(CALL_MS, id, move |agent| agent.hold.is_drained = is_drained);
            }
            Effect::ReadLeader => {
                let etcd = &self.groups[ETCD];
                let leader = etcd.members[&id].leader.filter(|_| etcd.runs(id));
                let answer = Input::Leader(leader.unwrap_or(0));
                self.agent(id).hold.task.answer(now_ms, answer);
            }
            Effect::Release { term, is_complete } => {
                if self.holds.remove(&id).is_some() && is_complete {
                    let held = lost_writes::Input::MoveHeld { term };
                    self.agent(id).lost_writes.tell(held);
                }
            }
        }
    }
}
