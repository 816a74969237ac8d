//! Derives a running cluster's lineage from the last stored one and the cluster state. Every host derives the same identities, so a
//! backup never has to wait until they are stored.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use khactl_model::command::{OperationKind, RestoreStep};
use khactl_model::facts::RecoveryFact;
use khactl_model::state::{ClusterState, Key, Operation};
use serde::{Deserialize, Serialize};

use super::{Branch, Cause, Record};

/// A rotation of all keys adds three timelines.
const RECORDS_MAX: usize = 256;
/// The branches that each archive and segment repeats.
const BRANCHES_REPEATED: usize = 8;
/// The journal keeps four times as many operations.
const OPERATIONS_UNCHECKED_MAX: u64 = 50;
/// The parameter of a restore that holds its [`Origin`].
const ORIGIN: &str = "origin";

/// Names the backups of one etcd cluster ID and one set of keys. Every version computes the same.
///
/// A restore changes etcd's cluster ID, and every recovery changes the lease key. A new sealing or encryption key begins a timeline
/// too, because 0.2.0 restores a timeline with only the signer and the keys of its full backup.
pub fn timeline(state: &ClusterState, etcd_id: u64) -> u64 {
    let lease_key = state.secrets.get(Key::Lease.name());
    let names = [Key::Sealing, Key::Encryption].map(|key| {
        let active = state.active_key(key);
        active.map(|key| key.public_pem).unwrap_or_default()
    });
    let lease_key = lease_key.map_or(&[][..], |key| &key.sealed);
    etcd_id ^ hash(&[lease_key, names.concat().as_bytes()].concat())
}

/// The point that a restore takes its data from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// 0 for data that a host had set aside.
    pub timeline: u64,
    pub revision: i64,
}

impl Origin {
    /// As a parameter of the restore's operation.
    pub fn parameter(&self) -> (String, String) {
        let value = format!("{:016x}-{}", self.timeline, self.revision);
        (ORIGIN.to_owned(), value)
    }

    /// Released agents do not record it.
    fn of(params: &BTreeMap<String, String>) -> Option<Self> {
        let (timeline, revision) = params.get(ORIGIN)?.split_once('-')?;
        Some(Self {
            timeline: super::id(timeline)?,
            revision: revision.parse().ok()?,
        })
    }
}

/// A cluster's records, and the facts that were true of the last one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    /// Oldest first.
    pub records: Vec<Record>,
    facts: Facts,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Facts {
    etcd_id: u64,
    restored_at_ms: i64,
    /// No operation before this one has begun a later branch.
    next_operation: u64,
    /// A second recovery of the same host during an unfinished one gets no operation of its own. It shows only by removing hosts.
    is_recovering: bool,
    last_removal_ms: i64,
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    records: String,
    #[serde(flatten)]
    facts: Facts,
}

impl Lineage {
    /// Reads what [`Self::encode`] wrote. Anything else is an empty lineage.
    pub fn decode(bytes: &[u8]) -> Self {
        let stored: Stored = serde_json::from_slice(bytes).unwrap_or_default();
        Self {
            records: Record::parse_all(&stored.records),
            facts: stored.facts,
        }
    }

    /// The content of the secret in the cluster state.
    pub fn encode(&self) -> Vec<u8> {
        let stored = Stored {
            records: Record::join(self.records.iter()),
            facts: self.facts,
        };
        serde_json::to_vec(&stored).expect("it has only text and numbers")
    }

    /// The lineage of a cluster that is restored on a clean host: see [`crate::Catalog::inheritance`].
    pub fn inherit(mut records: Vec<Record>) -> Self {
        records.drain(..records.len().saturating_sub(RECORDS_MAX));
        Self {
            records,
            facts: Facts::default(),
        }
    }

    /// The current timeline's record.
    pub fn current(&self) -> Option<Record> {
        self.records.last().copied()
    }

    /// What an archive or a segment repeats: the current record, and one of each recent branch.
    pub fn repeated(&self) -> String {
        let branches = self.records.chunk_by(|a, b| a.branch.id() == b.branch.id());
        let newest = branches.rev().take(BRANCHES_REPEATED);
        Record::join(newest.filter_map(<[_]>::last))
    }

    /// The lineage up to the timeline that `state` and etcd's cluster ID give; `None` while etcd's data is being replaced.
    /// `recovery` is how this host's data was last recovered, and `previous` the last timeline that 0.3.0 recorded, or 0.
    pub fn advance(
        &self,
        state: &ClusterState,
        etcd_id: u64,
        recovery: Option<&RecoveryFact>,
        previous: u64,
    ) -> Option<Self> {
        if state.restore_stops_api() || state.hosts.values().any(|host| host.etcd.alone) {
            return None;
        }
        let origin = state.backups.origin.as_ref();
        let facts = Facts {
            etcd_id,
            restored_at_ms: origin.map_or(0, |origin| origin.restored_at_ms),
            next_operation: state.next_operation_id.max(1),
            is_recovering: state.running(OperationKind::Recover).is_some(),
            last_removal_ms: state
                .removed
                .values()
                .map(|host| host.at_ms)
                .max()
                .unwrap_or(0),
        };
        let (timeline, mut records) = (timeline(state, etcd_id), self.records.clone());
        let last = self.current();
        if last.is_some_and(|last| last.timeline == timeline) {
            let mut same = self.clone();
            if facts.next_operation >= self.facts.next_operation + OPERATIONS_UNCHECKED_MAX
                || facts.is_recovering != self.facts.is_recovering
            {
                same.facts = facts;
            }
            return Some(same);
        }
        let branch = match last {
            Some(last) => self.branch_after(last, state, facts, recovery),
            None => first_branch(state, facts, previous, timeline),
        };
        records.retain(|record| record.timeline != timeline);
        records.drain(..records.len().saturating_sub(RECORDS_MAX - 1));
        records.push(Record { timeline, branch });
        Some(Self { records, facts })
    }

    fn branch_after(
        &self,
        last: Record,
        state: &ClusterState,
        facts: Facts,
        recovery: Option<&RecoveryFact>,
    ) -> Branch {
        let new_writer = |cause, origin: Origin| Branch {
            sequence: last.branch.sequence + 1,
            writer: writer(last.branch.writer, state, facts),
            former_writer: last.branch.writer,
            cause,
            parent: origin.timeline,
            fork_revision: origin.revision,
        };
        if facts.restored_at_ms != self.facts.restored_at_ms {
            return new_writer(Cause::CleanRestore, restored_from(state));
        }
        let since = self.facts.next_operation;
        let operations = || state.operations.range(since..);
        let same_etcd = facts.etcd_id == self.facts.etcd_id;
        let from_last = |revision| Origin {
            timeline: last.timeline,
            revision,
        };
        let is_journaled =
            operations().count() as u64 >= facts.next_operation.saturating_sub(since);
        let may_have_repeated =
            self.facts.is_recovering && facts.last_removal_ms != self.facts.last_removal_ms;
        let is_journaled = is_journaled && !may_have_repeated;
        let mut recoveries = operations().filter(|(_, o)| o.kind == OperationKind::Recover);
        if let Some((id, _)) = recoveries.next() {
            // The fork of a second recovery says nothing about the data from before the first.
            let only = is_journaled && recoveries.next().is_none();
            let known = recovery.filter(|found| only && found.operation == *id);
            let cause = match known {
                Some(found) if found.not_bumped.is_some() && same_etcd => Cause::RecoveryInPlace,
                _ => Cause::Recovery,
            };
            return new_writer(cause, from_last(known.map_or(0, |found| found.revision)));
        }
        if !is_journaled {
            return new_writer(Cause::Unknown, from_last(0));
        }
        if same_etcd {
            return last.branch;
        }
        let origin = restored_from(state);
        Branch {
            sequence: last.branch.sequence + 1,
            cause: Cause::Restore,
            parent: origin.timeline,
            fork_revision: origin.revision,
            ..last.branch
        }
    }
}

/// After a recovery, the timelines without a record may hold discarded data, so a range must not extend from them.
fn first_branch(state: &ClusterState, facts: Facts, previous: u64, timeline: u64) -> Branch {
    let recovered = last_of(state, OperationKind::Recover).is_some();
    let origin = restored_from(state);
    let (cause, parent, fork_revision) = match origin.revision {
        _ if recovered => (Cause::Recovery, previous, 0),
        0 => (Cause::Start, previous, 0),
        revision if last_of(state, OperationKind::Restore).is_some() => {
            (Cause::Restore, origin.timeline, revision)
        }
        revision => (Cause::CleanRestore, origin.timeline, revision),
    };
    Branch {
        sequence: 1,
        writer: writer(0, state, facts),
        former_writer: 0,
        cause,
        parent: if parent == timeline { 0 } else { parent },
        fork_revision,
    }
}

/// The origin of the newest restore that was not rolled back. One on a clean host is an init.
fn restored_from(state: &ClusterState) -> Origin {
    let mut operations = state.operations.values();
    let newest = operations.rfind(|operation| match operation.kind {
        OperationKind::Restore => operation.finished(RestoreStep::Commit.as_str()),
        kind => kind == OperationKind::Init,
    });
    let origin = newest.and_then(|operation| Origin::of(&operation.params));
    origin.unwrap_or_default()
}

fn last_of(state: &ClusterState, kind: OperationKind) -> Option<&Operation> {
    let mut operations = state.operations.values();
    operations.rfind(|operation| operation.kind == kind)
}

/// Differs between any two clusters that took over from `former`: they have other etcd cluster IDs or other recoveries.
fn writer(former: u64, state: &ClusterState, facts: Facts) -> u64 {
    let recovery = last_of(state, OperationKind::Recover);
    let (host, at_ms) = recovery.map_or(("", 0), |found| (&found.host_name, found.started_at_ms));
    let (etcd_id, restored_at_ms) = (facts.etcd_id, facts.restored_at_ms);
    hash(format!("{former} {etcd_id} {restored_at_ms} {host} {at_ms}").as_bytes())
}

fn hash(bytes: &[u8]) -> u64 {
    let hash = digest(&SHA256, bytes);
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}
