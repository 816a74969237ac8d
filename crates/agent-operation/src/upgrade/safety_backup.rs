//! The local backup of a cluster without backup targets. It replaces the previous upgrade's only if
//! its own upgrade begins.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use khactl_agent_backup::{blocking, create, io_error, work};
use khactl_agent_state::cancellation;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::local_store::SAFETY_BACKUP;
use khactl_agent_state::member::Member;
use khactl_backup::FullKind;
use khactl_host::files::{self, Attributes};
use tokio::sync::MutexGuard;

const FILE: &str = "before-upgrade.tar.zst";
const PARTIAL: &str = "partial";
/// The previous upgrade's backup, while the new upgrade may still be refused.
const PREVIOUS: &str = "before-previous-upgrade.tar.zst";

/// A backup that is deleted when this is dropped, unless it has been kept.
pub(super) struct SafetyBackup<'a> {
    directory: PathBuf,
    _one_at_a_time: MutexGuard<'a, ()>,
}

impl<'a> SafetyBackup<'a> {
    /// Also returns warnings.
    pub(super) async fn take(
        member: &'a Member,
        on_progress: &(dyn Fn(u64, u64) + Send + Sync),
    ) -> Result<(Self, Vec<String>), AgentError> {
        let backup = Self {
            _one_at_a_time: member.backup.full.lock().await,
            directory: member.cluster.config.data(SAFETY_BACKUP),
        };
        let made = files::ensure_dir(&backup.directory, Attributes::mode(0o700)).await;
        made.map_err(|error| host_error(create::CONTEXT, &error))?;
        let partial = backup.directory.join(PARTIAL);
        let failed = |error| io_error(create::CONTEXT, &partial, &error);
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&partial)
            .map_err(failed)?;
        let taken = create::take(member, FullKind::Milestone, None, file, on_progress).await?;
        let (out, mut warnings) = (taken.out, taken.warnings);
        blocking(move || out.sync_all()).await.map_err(failed)?;
        warnings.push(format!(
            "the cluster has no backup target, so the backup is {}, unencrypted",
            backup.directory.join(FILE).display()
        ));
        Ok((backup, warnings))
    }

    /// Puts the backup in place before the upgrade can begin, and the previous one back if `begin`
    /// is refused.
    pub(super) async fn keep_unless_refused(
        self,
        begin: impl Future<Output = Result<u64, AgentError>>,
    ) -> Result<u64, AgentError> {
        cancellation::begin().await;
        let [partial, file, previous] = [PARTIAL, FILE, PREVIOUS].map(|n| self.directory.join(n));
        let failed = |error| host_error(create::CONTEXT, &error);
        let has_previous = file.exists();
        if has_previous {
            files::rename(&file, &previous).await.map_err(failed)?;
        }
        let outcome = match files::rename(&partial, &file).await {
            Ok(()) => begin.await,
            Err(error) => Err(failed(error)),
        };
        match &outcome {
            Ok(_) => work::remove(&previous),
            // The upgrade may have begun, so both stay.
            Err(error) if error.kind != tonic::Code::FailedPrecondition => {}
            Err(_) if has_previous => files::rename(&previous, &file).await.map_err(failed)?,
            Err(_) => work::remove(&file),
        }
        outcome
    }
}

impl Drop for SafetyBackup<'_> {
    fn drop(&mut self) {
        work::remove(&self.directory.join(PARTIAL));
    }
}
