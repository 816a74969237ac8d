//! A fresh snapshot of the cluster, on which a drill can run with several bundles in turn.

use khactl_agent_state::agent::Agent;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::member::Member;
use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::spec::ValidSpec;
use khactl_plan::maintenance::upgrade::rehearsal::names_live_service;
use zeroize::Zeroizing;

use super::{CONTEXT, available_memory, read_back, require_memory};
use crate::contents::Contents;
use crate::etcd_data::save_snapshot;
use crate::rebuild::{Data, SNAPSHOT};
use crate::work::{self, WorkDir};
use crate::{ProgressText, create, io_error};

/// Its file is deleted when it is dropped.
pub struct FreshSnapshot {
    work: WorkDir,
    revision: i64,
    encryption: Zeroizing<Vec<u8>>,
}

impl FreshSnapshot {
    /// Reads a snapshot from the cluster's etcd.
    ///
    /// # Errors
    /// etcd does not answer, this host lacks memory or disk space, or the data cannot be read in isolation.
    pub async fn take(member: &Member, spec: &ValidSpec) -> Result<Self, AgentError> {
        let (contents, _) = Contents::gather(CONTEXT, &member.cluster, spec).await?;
        let encryption = contents.encryption()?;
        if names_live_service(&encryption) {
            let cause = "reading the snapshot would need the cluster's live KMS plug-in";
            return Err(AgentError::new(codes::DRILL_SKIPPED, CONTEXT, cause, ""));
        }
        let work = WorkDir::new(&member.cluster.config)?;
        let user = work::owner_of(ComponentName::Etcd).await?;
        let failed = |error| host_error(CONTEXT, &error);
        let etcd = create::trusted_etcd(CONTEXT, member)?;
        let (source, _) = etcd.current_member().await.map_err(failed)?;
        let snapshot = source.snapshot().await.map_err(failed)?;
        require_memory(available_memory(), snapshot.size)?;
        // The snapshot stays beside the data directory that is made from it.
        work::require_space(CONTEXT, &work.path(""), 2 * snapshot.size)?;
        let revision = snapshot.before.revision;
        save_snapshot(snapshot, &work, user).await?;
        Ok(Self {
            work,
            revision,
            encryption,
        })
    }

    /// Runs a drill with the bundle of `spec`, and records nothing. `emulation` is an argument for the API server.
    ///
    /// # Errors
    /// The drill fails, or this host lacks the resources for it.
    pub async fn drill(
        &self,
        agent: &Agent,
        spec: &ValidSpec,
        emulation: Option<String>,
        detail: &ProgressText,
    ) -> Result<(), AgentError> {
        let work = WorkDir::new(&agent.config)?;
        let link = work.path(SNAPSHOT);
        std::fs::hard_link(self.work.path(SNAPSHOT), &link)
            .map_err(|error| io_error(CONTEXT, &link, &error))?;
        let data = Data {
            work,
            snapshot_revision: self.revision,
            highest_revision: self.revision,
            kept_tokens: None,
            kept_admins: None,
        };
        let counted = read_back(agent, data, spec, &self.encryption, emulation, detail);
        Box::pin(counted).await?;
        Ok(())
    }
}
