//! `--dry-run` and `khactl manifests diff`. The result holds manifest text, so it is only returned, never logged.

use khactl_agent_pki::api_client::api;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_errors::codes;
use khactl_kube::manifest::Package;
use khactl_kube::reconcile::preview::{ObjectPreview, preview};
use khactl_model::command::{Command, Entry};
use khactl_model::manifests::{Activate, ManifestCommand};
use khactl_model::state::ClusterState;
use khactl_proto::v1;

use super::{check_name, find, object_change, require_api, verify};

pub const CONTEXT: &str = "preview manifests";

/// Returns the messages of the response.
///
/// # Errors
/// The set would not be stored, or the API does not answer.
pub async fn run(
    member: &Member,
    request: v1::PreviewManifestsRequest,
) -> Result<Vec<v1::PreviewManifestsResponse>, AgentError> {
    let name = request.name;
    check_name(CONTEXT, &name)?;
    let package = if request.objects.is_empty() {
        find(&member.cluster, CONTEXT, &name).await?;
        Package::default()
    } else {
        require_api(&member.cluster, CONTEXT, "storing manifests").await?;
        verify(CONTEXT, request.objects.into()).await?
    };
    let state = member.cluster.state();
    check_storable(&state, &name, &package)?;
    let api = api(member).await?;
    let found = preview(
        &api,
        &state.manifests,
        &name,
        &package,
        request.prune_protected,
        request.diff,
    )
    .await;
    let found = found.map_err(|error| unavailable(&error))?;
    let first = v1::PreviewManifestsResponse {
        blocked: found.blockers.join("\n"),
        paused: state
            .manifests
            .sets
            .get(&name)
            .is_some_and(|set| set.paused),
        change: None,
    };
    let rest = found.objects.into_iter().map(message);
    Ok(std::iter::once(first).chain(rest).collect())
}

/// Tries the entry on a copy of the state, which checks the limits and the other sets' objects.
fn check_storable(state: &ClusterState, name: &str, package: &Package) -> Result<(), AgentError> {
    let activate = Activate {
        name: name.to_owned(),
        // Only the length of the base64 payload matters.
        last_chunk: "AAAA"
            .repeat(package.bytes.len().div_ceil(3))
            .as_str()
            .into(),
        objects: package.objects.clone(),
        ..Activate::default()
    };
    let outcome = state.clone().apply(&Entry {
        actor: String::new(),
        at_ms: 0,
        command: Command::Manifests(ManifestCommand::Activate(activate)),
    });
    outcome
        .map(drop)
        .map_err(|refused| AgentError::refused(CONTEXT, refused))
}

fn message(found: ObjectPreview) -> v1::PreviewManifestsResponse {
    let mut object = found.object;
    if !found.effective_namespace.is_empty() {
        object.namespace = found.effective_namespace;
    }
    v1::PreviewManifestsResponse {
        change: Some(v1::ObjectChange {
            detail: found.detail,
            diff: found.diff,
            ..object_change(object, found.action.as_str())
        }),
        ..v1::PreviewManifestsResponse::default()
    }
}

fn unavailable(error: &dyn std::error::Error) -> AgentError {
    AgentError::new(
        codes::PREVIEW_UNAVAILABLE,
        CONTEXT,
        error,
        "see `khactl status`, then run the command again; nothing was changed",
    )
}
