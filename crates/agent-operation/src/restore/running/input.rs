//! What a running cluster is restored from: a backup, or data that this host set aside earlier.

use std::path::Path;

use khactl_agent_backup::ProgressText;
use khactl_agent_backup::etcd_data::replaced;
use khactl_agent_backup::rebuild::Data;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_backup::{Cutoffs, Origin};
use khactl_errors::codes;
use khactl_model::spec::ValidSpec;
use khactl_plan::maintenance::backup::loss_without_log;
use khactl_proto::v1;
use zeroize::Zeroizing;

use super::super::{
    CONTEXT, VERIFY, described, require_compatible, verify, warn_of_newer_data, warn_of_older_etcd,
};
use crate::progress::Progress;

/// Data that this cluster's API servers can serve.
pub(super) struct Input {
    pub data: Data,
    /// The encryption configuration that reads it.
    pub encryption: Zeroizing<Vec<u8>>,
    /// A description for the operator, including the data's time.
    pub described: String,
    pub origin: Origin,
    /// The note to store with the restore.
    pub cutoffs: Option<Cutoffs>,
    /// The fingerprint of a backup's signer.
    pub signer: Option<String>,
}

/// Reads and checks the source of a request. Only a temporary directory is written.
pub(super) async fn load(
    agent: &Agent,
    cluster: &Cluster,
    spec: &ValidSpec,
    request: &v1::RestoreRequest,
    progress: &Progress<'_>,
) -> Result<Input, AgentError> {
    if let Some(directory) = replaced::find(&agent.config, &request.source) {
        if request.point.is_some() {
            return Err(AgentError::new(
                codes::POINT_NOT_RESTORABLE,
                CONTEXT,
                "replaced data can be restored only to the time at which it was replaced",
                "omit `--to-time` and `--to-revision`",
            ));
        }
        return load_replaced(agent, cluster, spec, &directory, progress).await;
    }
    let verified = verify(agent, Some(cluster), request, progress).await?;
    require_compatible(&verified, spec)?;
    warn_of_older_etcd(&verified, spec, progress).await;
    Ok(Input {
        cutoffs: warn_of_newer_data(agent, &verified, spec, Some(cluster), request, progress)
            .await
            .cutoffs,
        encryption: verified.contents.encryption()?,
        described: described(&verified),
        origin: verified.origin,
        signer: Some(verified.manifest.signer),
        data: verified.data,
    })
}

async fn load_replaced(
    agent: &Agent,
    cluster: &Cluster,
    spec: &ValidSpec,
    directory: &Path,
    progress: &Progress<'_>,
) -> Result<Input, AgentError> {
    let open = Box::pin(replaced::open(agent, cluster, spec, directory));
    let found = progress
        .during(VERIFY, &ProgressText::default(), open)
        .await?;
    if let Some((theirs, ours)) = found.kubernetes.zip(spec.control_plane.kubernetes_version)
        && !(theirs.minor..=theirs.minor + 1).contains(&ours.minor)
    {
        return Err(AgentError::new(
            codes::RESTORE_BUNDLE_UNSUITABLE,
            CONTEXT,
            format!("the data is from Kubernetes {theirs}, and {ours} may not be able to read it"),
            "restore a backup of that time on a clean host, with a bundle of its minor version",
        ));
    }
    let unchecked = "unlike a backup, replaced data has no checksum; if a repair set it aside, it is probably damaged";
    progress.warn(VERIFY, unchecked).await;
    if let Some(fault) = &found.log_fault {
        progress
            .warn(
                VERIFY,
                &loss_without_log(found.data.snapshot_revision, fault),
            )
            .await;
    }
    if !found.has_note {
        let text = "the data was set aside without its encryption keys: Secrets under a key that the cluster no longer has \
                    will be unreadable";
        progress.warn(VERIFY, text).await;
    }
    let described = format!(
        "cluster {} as of {} (revision {})",
        cluster.record.cluster_name,
        time::utc_text(found.at_ms),
        found.data.snapshot_revision
    );
    Ok(Input {
        origin: Origin {
            timeline: 0,
            revision: found.data.snapshot_revision,
        },
        cutoffs: None,
        signer: None,
        data: found.data,
        encryption: found.encryption,
        described,
    })
}
