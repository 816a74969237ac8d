//! `khactl manifests`: the commands change the cluster state, and the leader does the rest.

pub mod preview;

use khactl_agent_pki::issue;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::{features, manifests};
use khactl_agent_status::workloads::no_such_set;
use khactl_errors::codes;
use khactl_kube::manifest::{Package, PackageError};
use khactl_model::command::Command;
use khactl_model::manifests::{ManifestCommand, ManifestSet, ObjectRef, RESERVED_PREFIX};
use khactl_plan::maintenance::room;
use khactl_plan::spec::features::Requirement;
use khactl_proto::v1;

pub const APPLY: &str = "apply manifests";
pub const DELETE: &str = "delete manifests";
pub const GET: &str = "show a manifest set";
pub const PAUSE: &str = "pause or resume a manifest set";

/// Validates and stores a set.
///
/// # Errors
/// The name or the content is not valid, etcd has no room for the objects, or the state refuses the set.
pub async fn apply(
    member: &Member,
    actor: &str,
    request: v1::ApplyManifestsRequest,
) -> Result<v1::ChangeManifestsResponse, AgentError> {
    let cluster = &member.cluster;
    check_name(APPLY, &request.name)?;
    require_api(cluster, APPLY, "storing manifests").await?;
    let package = verify(APPLY, request.objects.into()).await?;
    let health = member.views.etcd.borrow().health.clone();
    if let Some(why) = health.and_then(|it| room::refusal(&it, package.plain_bytes as u64))
        && !manifests::is_stored(cluster, &request.name, &package, request.prune_protected)
    {
        let advice = "split the set, delete objects, or raise quota-backend-bytes in spec.controlPlane.etcd.extraArgs; nothing was changed";
        return Err(AgentError::new(codes::SET_TOO_LARGE, APPLY, why, advice));
    }
    let nonce = issue::entropy()?;
    let stored = manifests::store(
        cluster,
        actor,
        &request.name,
        package,
        request.prune_protected,
        request.expected_revision,
        nonce,
    );
    stored.await.map_err(|r| r.with_context(APPLY))
}

/// Empties a set. It disappears with its last object.
///
/// # Errors
/// There is no such set, or no quorum.
pub async fn delete(
    cluster: &Cluster,
    actor: &str,
    request: v1::DeleteManifestsRequest,
) -> Result<v1::ChangeManifestsResponse, AgentError> {
    check_name(DELETE, &request.name)?;
    find(cluster, DELETE, &request.name).await?;
    let nonce = issue::entropy()?;
    let stored = manifests::store(
        cluster,
        actor,
        &request.name,
        Package::default(),
        request.prune_protected,
        None,
        nonce,
    );
    stored.await.map_err(|r| r.with_context(DELETE))
}

/// A set's compressed objects.
pub async fn get(cluster: &Cluster, name: &str) -> Result<v1::GetManifestsResponse, AgentError> {
    let set = find(cluster, GET, name).await?;
    let objects = manifests::open(cluster, name, &set)
        .map_err(|why| AgentError::new(codes::PKI_ERROR, GET, why, "apply the set again"))?;
    Ok(v1::GetManifestsResponse {
        objects: objects.into(),
    })
}

/// Pauses or resumes a set, which may be one of khactl's own.
pub async fn pause(
    cluster: &Cluster,
    actor: &str,
    request: v1::PauseManifestsRequest,
) -> Result<v1::ChangeManifestsResponse, AgentError> {
    let v1::PauseManifestsRequest { name, paused } = request;
    let set = find(cluster, PAUSE, &name).await?;
    let changed = set.paused != paused;
    let revision = if changed {
        let command = Command::Manifests(ManifestCommand::SetPaused { name, paused });
        let proposed = cluster.propose(actor, command).await;
        proposed.map_err(|error| error.with_context(PAUSE))?
    } else {
        set.revision
    };
    Ok(v1::ChangeManifestsResponse { revision, changed })
}

/// Deletes a set and leaves its objects in the cluster.
pub async fn release(
    cluster: &Cluster,
    actor: &str,
    request: v1::ReleaseManifestsRequest,
) -> Result<v1::ReleaseManifestsResponse, AgentError> {
    let v1::ReleaseManifestsRequest { name, dry_run } = request;
    check_name(DELETE, &name)?;
    let set = find(cluster, DELETE, &name).await?;
    let command = Command::Manifests(ManifestCommand::Release { name });
    if dry_run {
        features::check(cluster, DELETE, &command).await?;
    } else if let Err(error) = cluster.propose(actor, command).await {
        // A proposal that is repeated after a leader change finds the set gone.
        if error.code != codes::SET_NOT_FOUND {
            return Err(error.with_context(DELETE));
        }
    }
    let objects = set.objects.into_iter().chain(set.retired);
    Ok(v1::ReleaseManifestsResponse {
        objects: objects
            .map(|object| object_change(object, "release"))
            .collect(),
    })
}

fn object_change(object: ObjectRef, action: &str) -> v1::ObjectChange {
    v1::ObjectChange {
        api_version: object.api_version,
        kind: object.kind,
        namespace: object.namespace,
        name: object.name,
        action: action.to_owned(),
        ..v1::ObjectChange::default()
    }
}

async fn find(cluster: &Cluster, context: &str, name: &str) -> Result<ManifestSet, AgentError> {
    require_api(cluster, context, "storing manifests").await?;
    let set = cluster.state().manifests.sets.get(name).cloned();
    set.ok_or_else(|| no_such_set(context, name))
}

async fn verify(context: &str, bytes: Vec<u8>) -> Result<Package, AgentError> {
    tokio::task::spawn_blocking(move || Package::verify(bytes))
        .await
        .unwrap_or_else(|error| Err(PackageError::Invalid(error.to_string())))
        .map_err(|error| package_error(context, &error))
}

/// Reads the current state, and refuses a cluster in which khactl cannot manage Kubernetes objects.
pub(super) async fn require_api(
    cluster: &Cluster,
    context: &str,
    feature: &str,
) -> Result<(), AgentError> {
    cluster.barrier_for(context).await?;
    if !cluster.state().runs_etcd() {
        return Err(AgentError::new(
            codes::MANIFESTS_EXTERNAL_MODE,
            context,
            "the cluster is in external mode, so khactl has no access to its API",
            "use kubectl, or the tool that runs the control plane",
        ));
    }
    let feature = feature.to_owned();
    features::require(cluster, context, Some(Requirement { level: 1, feature })).await
}

fn package_error(context: &str, error: &PackageError) -> AgentError {
    match error {
        PackageError::TooLarge(_) => AgentError::new(
            codes::SET_TOO_LARGE,
            context,
            error,
            "split it into several sets",
        ),
        _ => AgentError::new(
            codes::SET_OBJECTS_UNREADABLE,
            context,
            error,
            "use the same version of khactl as khad; nothing was changed",
        ),
    }
}

fn check_name(context: &str, name: &str) -> Result<(), AgentError> {
    let allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    let (cause, advice) = if name.starts_with(RESERVED_PREFIX) {
        (
            format!("names that begin with {RESERVED_PREFIX} are reserved for khactl's own sets"),
            "choose another name; add-ons are configured and disabled under spec.addons",
        )
    } else if name.len() > 63
        || !name.starts_with(|c: char| c.is_ascii_alphanumeric())
        || !name.bytes().all(allowed)
    {
        (
            "the name of the set is not valid".to_owned(),
            "use 1 to 63 lowercase letters, digits, dashes and dots, for example metrics-server",
        )
    } else {
        return Ok(());
    };
    Err(AgentError::new(
        codes::SET_NAME_INVALID,
        context,
        cause,
        advice,
    ))
}
