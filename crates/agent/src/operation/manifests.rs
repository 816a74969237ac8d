//! `khactl manifests apply` and `delete`: they change the cluster state, and the leader does the rest.

use khactl_errors::codes;
use khactl_kube::manifest::{Package, PackageError};
use khactl_model::manifests::RESERVED_PREFIX;
use khactl_plan::spec::features::Requirement;
use khactl_proto::v1;

use crate::error::AgentError;
use crate::pki::issue;
use crate::state::cluster::Cluster;
use crate::state::{features, manifests};
use crate::status::workloads::no_such_set;

pub(crate) const APPLY: &str = "apply manifests";
pub(crate) const DELETE: &str = "delete manifests";

/// Validates and stores a set.
///
/// # Errors
/// The name or the content is not valid, or the state refuses it.
pub(crate) async fn apply(
    cluster: &Cluster,
    actor: &str,
    request: v1::ApplyManifestsRequest,
) -> Result<v1::ChangeManifestsResponse, AgentError> {
    check_name(APPLY, &request.name)?;
    require_api(cluster, APPLY, "storing manifests").await?;
    let bytes = request.objects.into();
    let package = tokio::task::spawn_blocking(move || Package::verify(bytes))
        .await
        .unwrap_or_else(|error| Err(PackageError::Invalid(error.to_string())))
        .map_err(|error| package_error(APPLY, &error))?;
    let nonce = issue::entropy()?;
    let stored = manifests::store(
        cluster,
        actor,
        &request.name,
        package,
        request.prune_protected,
        nonce,
    );
    stored.await.map_err(|r| r.with_context(APPLY))
}

/// Empties a set. It disappears with its last object.
///
/// # Errors
/// There is no such set, or no quorum.
pub(crate) async fn delete(
    cluster: &Cluster,
    actor: &str,
    request: v1::DeleteManifestsRequest,
) -> Result<v1::ChangeManifestsResponse, AgentError> {
    check_name(DELETE, &request.name)?;
    require_api(cluster, DELETE, "storing manifests").await?;
    if !cluster.state().manifests.sets.contains_key(&request.name) {
        return Err(no_such_set(DELETE, &request.name));
    }
    let nonce = issue::entropy()?;
    let stored = manifests::store(
        cluster,
        actor,
        &request.name,
        Package::default(),
        request.prune_protected,
        nonce,
    );
    stored.await.map_err(|r| r.with_context(DELETE))
}

/// Reads the current state, and refuses a cluster in which khactl cannot manage Kubernetes objects.
pub(super) async fn require_api(
    cluster: &Cluster,
    context: &str,
    feature: &str,
) -> Result<(), AgentError> {
    cluster
        .barrier()
        .await
        .map_err(|r| r.with_context(context))?;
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
