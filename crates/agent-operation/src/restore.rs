//! `khactl backup restore`. The backup is verified and etcd's data is made from it before the operator confirms.
//!
//! ```text
//! verify ─ prepare ─┬─ on a clean host:      as `init`, with the backup's identity, keys and data
//!                   └─ on a running cluster: the operation of `khactl_plan::operation::restore`
//! ```

mod access;
mod clean;
mod node_changes;
mod running;

use std::path::Path;
use std::sync::Arc;

use khactl_agent_backup::source::{self, Selection, Source, Verified};
use khactl_agent_backup::{
    ProgressText, backup_error, io_error, newer, targets, with_cluster_keys,
};
use khactl_agent_lifecycle::post_removal;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_backup::key_file::{self, BUILT_IN_DIRECTORY};
use khactl_backup::{Ancestry, Directory, Keys, Point, S3Credentials, Signer};
use khactl_errors::codes;
use khactl_model::command::OperationKind;
use khactl_model::rehearsal::is_rehearsal;
use khactl_model::spec::{S3Spec, TargetSpec, ValidSpec};
use khactl_model::state::OperationState;
use khactl_plan::maintenance::backup::older_etcd;
use khactl_plan::spec::encryption::storage_prefix;
use khactl_proto::v1::{self, restore_request};

use super::progress::Progress;
use super::{ProgressSender, caught_up, init, lock_membership};

const CONTEXT: &str = "restore a backup";
const VERIFY: &str = "verify";

/// Runs a restore, or follows the one in progress. A `rehearsal` makes a copy; see [`khactl_model::rehearsal`].
///
/// # Errors
/// It is refused, not confirmed, has failed or was aborted.
pub async fn run(
    agent: &Arc<Agent>,
    actor: &str,
    request: &v1::RestoreRequest,
    rehearsal: bool,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    let guard = lock_membership(agent, &progress, CONTEXT).await?;
    post_removal::refuse(agent, CONTEXT)?;
    let Some(member) = agent.member() else {
        return Box::pin(clean::run(
            agent, actor, request, rehearsal, guard, &progress,
        ))
        .await;
    };
    init::resume_consensus(&member.cluster).await?;
    // Check this before requiring a quorum, because the advice below would suggest a recovery.
    if rehearsal && member.cluster.state().cluster.is_some() && !is_being_created(&member.cluster) {
        return Err(not_clean(&member.cluster));
    }
    caught_up(&member.cluster, CONTEXT, init::LOG_TIMEOUT).await.map_err(|error| AgentError {
        advice: "bring a majority of the hosts back, or run `khactl recover` first. If no host has usable etcd data, power them \
                 off, keep their disks, and restore on a clean host; see docs/recovering/disaster-recovery.md".to_owned(),
        ..error
    })?;
    if is_being_created(&member.cluster)
        || clean::finished_unseen(agent, &member.cluster, request, rehearsal, &progress).await?
    {
        return Box::pin(clean::run(
            agent, actor, request, rehearsal, guard, &progress,
        ))
        .await;
    }
    if rehearsal {
        return Err(not_clean(&member.cluster));
    }
    if is_rehearsal(&member.cluster.state()) {
        let text = "this host is a rehearsal copy, and remains one after this restore";
        progress.warn(VERIFY, text).await;
    }
    running::run(agent, &member, actor, request, guard, &progress).await
}

fn not_clean(cluster: &Cluster) -> AgentError {
    let name = &cluster.record.cluster_name;
    let (cause, advice) = if is_rehearsal(&cluster.state()) {
        (
            format!("this host is already a rehearsal copy of cluster {name}"),
            "use `khactl status` to see it; for another rehearsal, run `khactl reset` on this host first",
        )
    } else {
        (
            format!(
                "`--rehearsal` needs a clean host, and this host is a member of cluster {name}"
            ),
            "run the command on a host that is in no cluster, or test the backups here with `khactl backup drill`; nothing was changed",
        )
    };
    AgentError::new(codes::REHEARSAL_NEEDS_CLEAN_HOST, CONTEXT, cause, advice)
}

/// Whether a clean-host restore was interrupted on this host.
fn is_being_created(cluster: &Cluster) -> bool {
    let state = cluster.state();
    let init = state.operation_of(OperationKind::Init, &cluster.record.host_name);
    let unfinished = init.map_or(state.operations.is_empty(), |(_, init)| {
        init.state == OperationState::Running
    });
    cluster.record.is_bootstrap_host()
        && (state.cluster.is_none() || (state.backups.origin.is_some() && unfinished))
}

/// Fetches and verifies the backup that a request names. A running cluster adds its own key, and expects its own ID and signer.
/// Without `--key`, the keys and signers come from the key files that khad has kept.
async fn verify(
    agent: &Agent,
    running: Option<&Cluster>,
    request: &v1::RestoreRequest,
    progress: &Progress<'_>,
) -> Result<Verified, AgentError> {
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let (data_dir, path) = (&agent.config.data_dir, Path::new(&request.source));
    let keys = match (given(&request.identities), running) {
        (Some(text), _) => Keys::parse(&text).map_err(|error| backup_error(CONTEXT, &error))?,
        (None, None) => key_file::find(Some(data_dir), path),
        // Others may write to a target, and may have stolen a key that has been rotated since.
        (None, Some(_)) if !is_below(path, &data_dir.join(BUILT_IN_DIRECTORY)) => Keys::default(),
        (None, Some(cluster)) => {
            let text = khactl_agent_backup::key_file::text(cluster).await?;
            Keys::parse(&text).map_err(|error| backup_error(CONTEXT, &error))?
        }
    };
    let mut wanted = Selection {
        cluster_id: given(&request.cluster_id),
        history: given(&request.history),
        ancestry: Ancestry::default(),
        ancestry_complete: true,
        point: Some(point(request)),
        signers: keys.signers().to_vec(),
        keys,
    };
    if let Some(cluster) = running {
        (wanted.ancestry, wanted.ancestry_complete) =
            khactl_agent_backup::lineage::known(cluster).await;
        wanted.keys = with_cluster_keys(cluster, wanted.keys);
        let own = Signer::derive(cluster.sealing().bytes());
        wanted.signers.push(own.fingerprint());
        wanted.cluster_id = Some(cluster.record.cluster_id.clone());
    }
    if let Some(signer) = given(&request.signer) {
        wanted.signers = vec![signer];
    }
    let (source, note) = (open(running, request)?, ProgressText::default());
    let verify = Box::pin(source::verify(&agent.config, &source, wanted, &note));
    let verified = progress.during(VERIFY, &note, verify).await?;
    for warning in &verified.warnings {
        progress.warn(VERIFY, warning).await;
    }
    Ok(verified)
}

fn is_below(path: &Path, directory: &Path) -> bool {
    let real = path.canonicalize().ok().zip(directory.canonicalize().ok());
    real.is_some_and(|(path, directory)| path.starts_with(directory))
}

/// Searches for newer backups, and warns of them.
async fn warn_of_newer_data(
    agent: &Agent,
    verified: &Verified,
    spec: &ValidSpec,
    running: Option<&Cluster>,
    request: &v1::RestoreRequest,
    progress: &Progress<'_>,
) -> newer::Newer {
    let restore = newer::Restore {
        verified,
        source: &request.source,
        spec,
        running,
        data_dir: &agent.config.data_dir,
        has_point: request.point.is_some() || !request.history.is_empty(),
        is_trusted: verified.signer_checked || request.confirmed,
    };
    progress
        .waiting(VERIFY, "comparing it with the other backups")
        .await;
    let (warnings, found) = Box::pin(newer::than_backup(&restore)).await;
    for warning in &warnings {
        progress.warn(VERIFY, warning).await;
    }
    found
}

fn point(request: &v1::RestoreRequest) -> Point {
    match request.point {
        None => Point::Latest,
        Some(restore_request::Point::ToTimeMs(at_ms)) => Point::Time(at_ms),
        Some(restore_request::Point::ToRevision(revision)) => Point::Revision(revision),
    }
}

/// The requested point, as an operation records it.
fn point_text(request: &v1::RestoreRequest) -> String {
    match point(request) {
        Point::Latest => "latest".to_owned(),
        Point::Time(at_ms) if at_ms % 1000 == 0 => time::utc_text(at_ms),
        Point::Time(at_ms) => {
            time::utc_text(at_ms).replace('Z', &format!(".{:03}Z", at_ms.rem_euclid(1000)))
        }
        Point::Revision(revision) => format!("revision {revision}"),
    }
}

fn signer_digits(fingerprint: &str) -> String {
    fingerprint
        .trim_start_matches("sha256:")
        .to_ascii_lowercase()
}

fn open(running: Option<&Cluster>, request: &v1::RestoreRequest) -> Result<Source, AgentError> {
    if request.source.starts_with("s3://") {
        return bucket(running, request).map(Source::Target);
    }
    let path = Path::new("/").join(&request.source);
    let found = path
        .metadata()
        .map_err(|error| io_error(CONTEXT, &path, &error))?;
    if found.is_dir() {
        Ok(Source::Target(Arc::new(Directory::new(path))))
    } else if found.is_file() {
        Ok(Source::File(path))
    } else {
        Err(io_error(
            CONTEXT,
            &path,
            &std::io::Error::other("it is neither a regular file nor a directory"),
        ))
    }
}

fn bucket(
    running: Option<&Cluster>,
    request: &v1::RestoreRequest,
) -> Result<Arc<dyn khactl_backup::Target>, AgentError> {
    let access = request.s3.clone().unwrap_or_default();
    let spec = running.and_then(|cluster| cluster.state().readable_spec());
    let mut known = spec
        .iter()
        .flat_map(|spec| &spec.backup)
        .flat_map(|backup| &backup.targets);
    let known = known.find_map(|(name, target)| match target {
        TargetSpec::S3(bucket)
            if bucket.url.trim_end_matches('/') == request.source.trim_end_matches('/') =>
        {
            Some((name, bucket))
        }
        _ => None,
    });
    // Send the sealed credentials only to the spec's endpoint.
    let known = known.filter(|(_, bucket)| {
        access.endpoint.is_empty() || bucket.endpoint.as_ref() == Some(&access.endpoint)
    });
    let or_known = |given: String, field: fn(&S3Spec) -> &Option<String>| {
        Some(given)
            .filter(|text| !text.is_empty())
            .or_else(|| field(known?.1).clone())
    };
    let credentials = match running.zip(known) {
        _ if access.instance_credentials => S3Credentials::Instance,
        _ if !access.credentials.is_empty() => targets::parse_credentials(&access.credentials)?,
        Some((cluster, (name, bucket))) => targets::credentials(cluster, name, bucket)?,
        None => {
            let advice = "specify a credentials file with `--s3-credentials FILE`";
            return Err(AgentError::new(
                codes::TARGET_CREDENTIALS_MISSING,
                CONTEXT,
                "the bucket needs credentials",
                advice,
            ));
        }
    };
    let bucket = S3Spec {
        url: request.source.clone(),
        endpoint: or_known(access.endpoint, |bucket| &bucket.endpoint),
        region: or_known(access.region, |bucket| &bucket.region),
        virtual_hosted: access.virtual_hosted
            || known.is_some_and(|(_, bucket)| bucket.virtual_hosted),
        ca: or_known(access.ca_pem, |bucket| &bucket.ca),
        instance_credentials: access.instance_credentials,
    };
    targets::open_s3(&bucket, credentials)
}

/// Refuses data that the API servers of `spec` could not serve.
fn require_compatible(verified: &Verified, spec: &ValidSpec) -> Result<(), AgentError> {
    let Some(then) = verified.contents.state.spec_of_data() else {
        return Ok(());
    };
    if let Some((theirs, ours)) = then
        .control_plane
        .kubernetes_version
        .zip(spec.control_plane.kubernetes_version)
        && !(theirs.minor..=theirs.minor + 1).contains(&ours.minor)
    {
        let cause = format!(
            "the backup is from Kubernetes {theirs}, whose data {ours} may not be able to read"
        );
        return Err(AgentError::new(
            codes::RESTORE_BUNDLE_UNSUITABLE,
            CONTEXT,
            cause,
            "restore it on a clean host with a bundle of its minor version",
        ));
    }
    if (then.network.pod_cidr, then.network.service_cidr)
        != (spec.network.pod_cidr, spec.network.service_cidr)
    {
        let cause =
            "the backup's Nodes and Services have addresses from other networks than the spec's";
        return Err(AgentError::new(
            codes::BACKUP_SETTINGS_CONFLICT,
            CONTEXT,
            cause,
            "keep `spec.network` as it was",
        ));
    }
    if storage_prefix(&then) != storage_prefix(spec) {
        let cause = "the backup was taken with other values of --etcd-prefix or --etcd-servers";
        return Err(AgentError::new(
            codes::BACKUP_SETTINGS_CONFLICT,
            CONTEXT,
            cause,
            "restore it on a clean host with its own spec",
        ));
    }
    Ok(())
}

/// Warns if the etcd of `spec` is older than the backup's.
async fn warn_of_older_etcd(verified: &Verified, spec: &ValidSpec, progress: &Progress<'_>) {
    let ours = khactl_agent_backup::create::bundle_facts(spec).1;
    if let Some(warning) = older_etcd(&verified.manifest.description.etcd, &ours) {
        progress.warn(VERIFY, &warning).await;
    }
}

/// Describes the restored state to the operator.
fn described(verified: &Verified) -> String {
    let cluster = &verified.manifest.description.cluster_name;
    format!(
        "cluster {cluster} as of {} (revision {})",
        time::utc_text(verified.at_ms),
        verified.origin.revision
    )
}

fn unconfirmed(what: String) -> AgentError {
    AgentError::new(
        codes::RESTORE_NOT_CONFIRMED,
        CONTEXT,
        what,
        "run the command again with `--yes`; nothing was changed",
    )
}
