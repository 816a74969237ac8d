//! Adapts any [`Machine`] to openraft's state machine. The type is erased, so that openraft is compiled only once, in this crate.
//!
//! The machine lives in memory under a short lock. Only snapshots are stored; at start
//! openraft restores the last one and applies the committed log after it again.

use std::io;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use khactl_proto::v1;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use rocksdb::WriteBatch;
use tokio::sync::{Mutex, watch};

use crate::machine::DynReplica;
use crate::store::{SNAPSHOT, Store};
use crate::types::{Answer, Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, Types};
use crate::writer::Writer;
use crate::{Machine, codec, convert};

/// The state machine with its last applied entry and membership.
#[derive(Debug)]
struct State<M> {
    machine: M,
    applied: Option<LogId>,
    membership: StoredMembership,
}

/// This host's copy of the machine, which consensus drives and the caller reads.
#[derive(Debug)]
pub struct Replica<M> {
    state: RwLock<State<M>>,
    applied: watch::Sender<u64>,
}

impl<M: Machine> Replica<M> {
    /// `machine` is the state before the first command.
    pub fn new(machine: M) -> Self {
        let state = State {
            machine,
            applied: None,
            membership: StoredMembership::default(),
        };
        Self {
            state: RwLock::new(state),
            applied: watch::Sender::new(0),
        }
    }

    /// Reads the local state, which may be stale: call [`Raft::linearizable`](crate::Raft::linearizable) first where that matters. The
    /// closure blocks the applying of entries, so it should only copy what it needs.
    pub fn read<T>(&self, reader: impl FnOnce(&M) -> T) -> T {
        reader(&self.reading().machine)
    }

    // Poisoning can be ignored: the state machine never panics, and a reader's panic leaves the state intact.
    fn reading(&self) -> RwLockReadGuard<'_, State<M>> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn writing(&self) -> RwLockWriteGuard<'_, State<M>> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn announce(&self, applied: Option<&LogId>) {
        self.applied.send_replace(applied.map_or(0, |id| id.index));
    }
}

impl<M: Machine> DynReplica for Replica<M> {
    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn position(&self) -> (Option<LogId>, StoredMembership) {
        let state = self.reading();
        (state.applied, state.membership.clone())
    }

    fn apply(&self, entry: Entry) -> Vec<u8> {
        let answer = {
            let mut state = self.writing();
            state.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => Vec::new(),
                EntryPayload::Normal(command) => {
                    state.machine.apply(entry.log_id.index, &command.0)
                }
                EntryPayload::Membership(membership) => {
                    state.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Vec::new()
                }
            }
        };
        self.announce(Some(&entry.log_id));
        answer
    }

    fn view(&self) -> Snapshot {
        let state = self.reading();
        Snapshot {
            meta: SnapshotMeta {
                last_log_id: state.applied,
                last_membership: state.membership.clone(),
            },
            snapshot: state.machine.snapshot().into(),
        }
    }

    fn install(&self, meta: &SnapshotMeta, bytes: &[u8]) -> Result<(), String> {
        {
            let mut state = self.writing();
            state.machine.restore(bytes)?;
            state.applied = meta.last_log_id;
            state.membership = meta.last_membership.clone();
        }
        self.announce(meta.last_log_id.as_ref());
        Ok(())
    }

    fn check_command(&self, command: &[u8]) -> Result<(), String> {
        M::check_command(command)
    }

    fn check_snapshot(&self, bytes: &[u8]) -> Result<(), String> {
        M::check_snapshot(bytes)
    }
}

pub(crate) struct StateMachine {
    replica: Arc<dyn DynReplica>,
    snapshots: Arc<Snapshots>,
}

/// Where snapshots are kept; one at a time is stored.
#[derive(Debug)]
struct Snapshots {
    store: Arc<Store>,
    writer: Writer,
    /// Held from reading the stored snapshot until the new one is written, so that a slowly built snapshot cannot replace a newer one
    /// that was installed meanwhile.
    storing: Mutex<()>,
}

impl Snapshots {
    fn stored(&self) -> io::Result<Option<Snapshot>> {
        self.store
            .read_snapshot()
            .map_err(|e| e.into_io("reading the snapshot"))
    }

    /// Stores the snapshot unless a newer one exists. Returns the stored one.
    async fn keep(&self, snapshot: Snapshot) -> io::Result<Snapshot> {
        let _storing = self.storing.lock().await;
        if let Some(stored) = self.stored()?
            && stored.meta.last_log_id >= snapshot.meta.last_log_id
        {
            return Ok(stored);
        }
        let record = v1::RaftSnapshot {
            meta: Some(convert::meta_to(&snapshot.meta)),
            data: snapshot.snapshot.clone(),
        };
        let mut batch = WriteBatch::default();
        batch.put(SNAPSHOT, codec::encode(&record));
        self.writer.durable(batch).await?;
        Ok(snapshot)
    }
}

impl StateMachine {
    pub(crate) fn new(replica: Arc<dyn DynReplica>, store: Arc<Store>, writer: Writer) -> Self {
        let snapshots = Snapshots {
            store,
            writer,
            storing: Mutex::new(()),
        };
        Self {
            replica,
            snapshots: Arc::new(snapshots),
        }
    }
}

/// A view of the machine, ready to be stored.
#[derive(Debug)]
pub(crate) struct Builder {
    view: Snapshot,
    snapshots: Arc<Snapshots>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        self.snapshots.keep(self.view.clone()).await
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok(self.replica.position())
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let answer = self.replica.apply(entry);
            if let Some(responder) = responder {
                responder.send(Answer(answer));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            view: self.replica.view(),
            snapshots: self.snapshots.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Bytes,
    ) -> Result<(), io::Error> {
        self.snapshots
            .keep(Snapshot {
                meta: meta.clone(),
                snapshot: snapshot.clone(),
            })
            .await?;
        self.replica
            .install(meta, &snapshot)
            .map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        self.snapshots.stored()
    }
}
