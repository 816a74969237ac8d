//! Runs a private etcd on a copy of a member's directory. The original is only read.

use std::io;
use std::path::Path;

use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_host::files::Owner;

use super::wal::Tail;
use super::{CONTEXT, MEMBER, copy_tree, create_dir, save_snapshot, tree_size};
use crate::private_etcd::{DATA, PrivateEtcd};
use crate::private_process::PrivateProcess;
use crate::rebuild::{Data, EtcdTools, etcd_error};
use crate::work::{self, WorkDir};
use crate::{blocking, io_error};

/// The private etcd's subdirectory.
const COPY: &str = "copy";
pub(super) const DATABASE: &str = "snap/db";

pub(super) struct RunningCopy {
    pub etcd: PrivateEtcd,
    /// The revision at the log's stored commit index. Later writes may be those of a deposed leader,
    /// and the former cluster then had other writes at their revisions. It is 0 if it is not known.
    pub committed_revision: i64,
    /// Whether the copy's log was marked as committed, and etcd has accepted that.
    pub has_tail: bool,
    /// The writes in the log that the copy lacks.
    pub dropped: Option<DroppedWrites>,
    /// Why the log could not be replayed, so that the copy has only what the database file has.
    pub log_fault: Option<String>,
    work: WorkDir,
}

/// Writes beyond the log's stored commit index, which may have been acknowledged.
pub struct DroppedWrites {
    /// `None` if it is not known.
    pub count: Option<usize>,
    pub cause: String,
}

impl RunningCopy {
    /// Uses the first of these that etcd accepts: the log with its tail committed, the unchanged log,
    /// and the database file, which lacks the newest writes.
    ///
    /// # Errors
    /// The directory cannot be copied, or etcd can use neither its log nor its database file.
    pub(super) async fn start(
        member: &Path,
        work: WorkDir,
        tools: &EtcdTools,
    ) -> Result<Self, AgentError> {
        let tail = read_tail(member).await;
        let counts = tail
            .as_ref()
            .map(|it| (it.writes(), it.committable_writes()));
        let (writes, committable) = counts.unwrap_or_default();
        let mut dropped = tail.err().or((writes > committable).then(|| DroppedWrites {
            count: Some(writes - committable),
            cause: "they follow a change of etcd's members that may not have been committed".into(),
        }));
        let mut replayed = replay(member, &work, tools, false).await?;
        let (accepts_stored, mut has_tail) = (replayed.is_ok(), false);
        let mut committed_revision = if let Ok(etcd) = &replayed {
            revision(etcd).await?
        } else {
            // The database has only committed writes.
            let database = work.path(COPY).join(DATA).join(MEMBER).join(DATABASE);
            tools.revision_of(&work, &database).await.unwrap_or(0)
        };
        if committable > 0 {
            if let Ok(etcd) = replayed {
                etcd.stop().await;
            }
            replayed = replay(member, &work, tools, true).await?;
            has_tail = replayed.is_ok();
            if accepts_stored && let Err(fault) = &replayed {
                dropped = Some(DroppedWrites {
                    count: Some(writes),
                    cause: format!("etcd does not start with them: {fault}"),
                });
                replayed = replay(member, &work, tools, false).await?;
            }
        }
        let (etcd, log_fault) = match replayed {
            Ok(etcd) => (etcd, None),
            Err(fault) => {
                let etcd = start_database(member, &work, tools).await?;
                (committed_revision, dropped) = (revision(&etcd).await?, None);
                (etcd, Some(fault))
            }
        };
        Ok(Self {
            etcd,
            committed_revision,
            has_tail,
            dropped,
            log_fault,
            work,
        })
    }

    /// Takes a snapshot, and deletes the copy.
    pub(super) async fn into_snapshot(self, tools: &EtcdTools) -> Result<Data, AgentError> {
        let Self { etcd, work, .. } = self;
        let snapshot = etcd.client.snapshot().await.map_err(etcd_error)?;
        let (snapshot_revision, highest_revision) =
            (snapshot.before.revision, snapshot.revision_after);
        save_snapshot(snapshot, &work, tools.user).await?;
        etcd.stop().await;
        work::remove(&work.path(COPY));
        Ok(Data {
            work,
            snapshot_revision,
            highest_revision,
            kept_tokens: None,
            kept_admins: None,
        })
    }
}

/// The tail of a log that cannot be read is dropped, even if etcd accepts that log.
pub(super) async fn read_tail(member: &Path) -> Result<Tail, DroppedWrites> {
    let member = member.to_owned();
    let read = blocking(move || Tail::read(&member)).await;
    read.map_err(|error| DroppedWrites {
        count: None,
        cause: format!("khactl cannot read the log: {error}"),
    })
}

pub(super) async fn revision(etcd: &PrivateEtcd) -> Result<i64, AgentError> {
    Ok(etcd.client.position().await.map_err(etcd_error)?.revision)
}

/// Starts etcd on a new copy. The inner error says why etcd rejects that data.
async fn replay(
    member: &Path,
    work: &WorkDir,
    tools: &EtcdTools,
    with_tail: bool,
) -> Result<Result<PrivateEtcd, String>, AgentError> {
    work::remove(&work.path(COPY));
    let (data, user) = (work.create_dir(COPY, tools.user)?.join(DATA), tools.user);
    let from = member.to_owned();
    let copied = blocking(move || {
        create_dir(&data, user)?;
        copy_member(&from, &data.join(MEMBER), user, with_tail)
    });
    copied
        .await
        .map_err(|error| io_error(CONTEXT, member, &error))?;
    let mut etcd = tools.launch(work, COPY, tree_size(member), "", &["--force-new-cluster"])?;
    match etcd.wait_until_ready().await {
        Ok(()) => Ok(Ok(etcd)),
        // A lack of memory or disk space is no reason to give up the last writes.
        Err(fault) if etcd.was_killed() || khactl_plan::blames_host(&fault.cause) => Err(fault),
        Err(fault) => {
            tracing::warn!(refused = %fault, with_tail, "etcd cannot replay a copy of its log");
            Ok(Err(fault.cause))
        }
    }
}

/// Copies a member's directory, and with `with_tail` marks the copy's log as committed.
pub(super) fn copy_member(from: &Path, to: &Path, user: Owner, with_tail: bool) -> io::Result<()> {
    copy_tree(from, to, user)?;
    if with_tail {
        Tail::read(to)?.commit()?;
    }
    Ok(())
}

/// The failed start may have changed the copy, so this begins again with the original's file.
async fn start_database(
    member: &Path,
    work: &WorkDir,
    tools: &EtcdTools,
) -> Result<PrivateEtcd, AgentError> {
    let unusable = |cause: String| {
        AgentError::new(
            codes::RECOVER_DATA_DAMAGED,
            CONTEXT,
            format!(
                "etcd can use neither the log nor the database file in {}: {cause}",
                member.display()
            ),
            "check this host's memory and disk space, use another host's data, or restore a backup; these files were not changed",
        )
    };
    work::remove(&work.path(COPY));
    let directory = work.create_dir(COPY, tools.user)?;
    let (database, data) = (
        member.join(DATABASE).display().to_string(),
        format!("--data-dir={DATA}"),
    );
    let arguments =
        ["snapshot", "restore", &database, &data, "--skip-hash-check"].map(str::to_owned);
    let restore = async {
        PrivateProcess::start(work, &tools.etcdutl, &arguments, tools.user, &directory)?
            .finish()
            .await?;
        // This also checks the database's pages.
        tools
            .revision_of(work, &directory.join(DATA).join(MEMBER).join(DATABASE))
            .await
    };
    // etcd replaces a missing database with an empty one.
    if restore.await.map_err(|error| unusable(error.cause))? <= 1 {
        return Err(unusable("the database is empty".to_owned()));
    }
    let started = tools.start(work, COPY, tree_size(member), "", &[]).await;
    started.map_err(|error| unusable(error.cause))
}
