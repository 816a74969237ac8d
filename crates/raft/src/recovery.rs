//! Recovery after the permanent loss of a quorum: one survivor becomes the only member.
//!
//! openraft needs a quorum to change the membership. This module therefore simulates an append from a leader. It has two entries, the
//! first of which makes this member the only voter, and commits them with all earlier ones. The result is an ordinary single-member
//! group.

use std::collections::{BTreeMap, BTreeSet};

use khactl_errors::chain;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::vote::RaftLeaderId as _;
use openraft::{BasicNode, EntryPayload};

use crate::convert::{log_id_from, vote_from};
use crate::raft::stopped;
use crate::types::{Command, Entry, Membership};
use crate::{Error, Peer, Raft};

impl Raft {
    /// Term and index of the last entry in this member's log; zeros if there is none. Among several members, the one with the greatest
    /// pair has every entry that a majority of them has acknowledged.
    pub async fn last_entry(&self) -> Result<(u64, u64), Error> {
        let raft = &self.inner.member.raft;
        let last = raft
            .with_raft_state(|state| state.log_ids.last().copied())
            .await
            .map_err(|error| stopped(&error))?;
        Ok(last.map_or((0, 0), |last| (last.leader_id.term, last.index)))
    }

    /// Makes this host the group's only member, and applies `command` in the same write. Its whole log becomes committed, because the
    /// lost majority may have acknowledged any entry. Returns once it is the leader. Does nothing if it is already the only voter.
    ///
    /// Raft's guarantees are void if a former member ever runs as a member again. The caller must prevent that, and `command` must make
    /// it impossible.
    pub async fn force_single_member(&self, me: &Peer, command: Vec<u8>) -> Result<(), Error> {
        // A holder of this lock is waiting for the lost quorum, and times out soon.
        let _guard = self.inner.changing.lock().await;
        let machine = &self.inner.member.machine;
        machine
            .check_command(&command)
            .map_err(|reason| Error::Refused { reason })?;
        let raft = &self.inner.member.raft;
        let id = me.id;
        let (last, term, other) = raft
            .with_raft_state(move |state| {
                let mut voters = state.membership_state.effective().voter_ids();
                let term = state.vote_ref().leader_id.term();
                (
                    state.log_ids.last().copied(),
                    term,
                    voters.find(|voter| *voter != id),
                )
            })
            .await
            .map_err(|error| stopped(&error))?;
        let Some(other) = other else {
            return Ok(());
        };
        // Pretend that another member won the next term. No real vote takes place in that term.
        let term = term + 1;
        let at = |index: u64| log_id_from(khactl_proto::v1::RaftLogId { term, index });
        let next = last.map_or(0, |last| last.index + 1);
        let alone = Membership::new(
            vec![BTreeSet::from([id])],
            BTreeMap::from([(id, BasicNode::new(&me.address))]),
        )
        .map_err(|error| Error::Change {
            reason: chain(&error),
        })?;
        let response = raft
            .append_entries(AppendEntriesRequest {
                vote: vote_from(khactl_proto::v1::RaftBallot {
                    term,
                    voted_for: other,
                    committed: true,
                }),
                prev_log_id: last,
                entries: vec![
                    Entry {
                        log_id: at(next),
                        payload: EntryPayload::Membership(alone),
                    },
                    Entry {
                        log_id: at(next + 1),
                        payload: EntryPayload::Normal(Command(command)),
                    },
                ],
                leader_commit: Some(at(next + 1)),
            })
            .await
            .map_err(|error| Error::Change {
                reason: chain(&error),
            })?;
        if !matches!(response, AppendEntriesResponse::Success) {
            return Err(Error::Change {
                reason: "another host is the leader, or is becoming the leader".to_owned(),
            });
        }
        tracing::warn!(id, term, "recovering with this host as the only voter");
        let leads = |status: &crate::Status| status.is_leader && status.voters == [me.clone()];
        match self.wait(self.proposal_timeout(), leads).await? {
            Some(_) => Ok(()),
            None => Err(Error::NoQuorum {
                waited: self.proposal_timeout(),
            }),
        }
    }
}
