//! A majority that is gone for good: one survivor goes on alone.
//!
//! openraft changes members by majority only. So this member is told what a leader would tell it: two entries more, of which
//! the first makes it the only voter, committed with all before them. From then on it is an ordinary group of one.

use std::collections::{BTreeMap, BTreeSet};

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::vote::RaftLeaderId as _;
use openraft::{BasicNode, EntryPayload};

use crate::codec;
use crate::convert::{log_id_from, vote_from};
use crate::raft::stopped;
use crate::types::{Command, Entry, Membership};
use crate::{Error, Peer, Raft};

impl Raft {
    /// Term and index of the last entry in this member's log; zeros if there is none. Of several members the one with the greater
    /// pair knows all that was ever acknowledged to a majority of them.
    pub async fn last_entry(&self) -> Result<(u64, u64), Error> {
        let raft = &self.inner.member.raft;
        let last = raft
            .with_raft_state(|state| state.log_ids.last().copied())
            .await
            .map_err(|error| stopped(&error))?;
        Ok(last.map_or((0, 0), |last| (last.leader_id.term, last.index)))
    }

    /// Makes this host the group's only member, and applies `command` in the same write. All that its log holds counts from then on,
    /// committed or not: the majority that is gone may have acknowledged it. Returns when it leads. Does nothing if it is
    /// alone already.
    ///
    /// Consensus promises nothing any more if another member ever runs again as one: the caller has to see to that, and
    /// `command` has to make it impossible.
    pub async fn go_on_alone(&self, me: &Peer, command: Vec<u8>) -> Result<(), Error> {
        // What holds it asks a majority that is gone, and gives up soon.
        let _one = self.inner.changing.lock().await;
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
        // As if one of the others had been elected once more: nobody ever votes in that term.
        let term = term + 1;
        let at = |index: u64| log_id_from(khactl_proto::v1::RaftLogId { term, index });
        let next = last.map_or(0, |last| last.index + 1);
        let alone = Membership::new(
            vec![BTreeSet::from([id])],
            BTreeMap::from([(id, BasicNode::new(&me.address))]),
        )
        .map_err(|error| Error::Change {
            reason: codec::chain(&error),
        })?;
        let told = raft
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
                reason: codec::chain(&error),
            })?;
        if !matches!(told, AppendEntriesResponse::Success) {
            return Err(Error::Change {
                reason: "another host is the leader, or is becoming the leader".to_owned(),
            });
        }
        tracing::warn!(id, term, "recovering with this host as the only voter");
        let leads = |status: &crate::Status| status.is_leader && status.voters == [me.clone()];
        match self.wait(self.patience(), leads).await? {
            Some(_) => Ok(()),
            None => Err(Error::NoQuorum {
                waited: self.patience(),
            }),
        }
    }
}
