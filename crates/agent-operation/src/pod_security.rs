//! Labels the namespaces of existing workloads before a change of the spec turns Pod Security on,
//! and tells the operator which ones a restore has labeled.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::pod_security::{self, ENFORCE, Failure};
use khactl_model::spec::ValidSpec;
use khactl_plan::spec::pod_security::{Labeling, enforces};
use khactl_proto::v1::apply_config_request::Mode;

use super::progress::Progress;

const CONTEXT: &str = "turn on Pod Security";
/// Longer than the leader holds the controller managers when it cannot label.
const REPORT_MS: u64 = 60_000;
const REPORT_PAUSE: Duration = Duration::from_millis(250);

/// Returns a note for each namespace that needs the label, and in apply mode sets it.
///
/// # Errors
/// The API server does not validate the workloads, or a namespace cannot be labeled.
pub(super) async fn prepare(
    member: &Member,
    present: &ValidSpec,
    next: &ValidSpec,
    mode: Mode,
) -> Result<Vec<String>, AgentError> {
    if enforces(present) || !enforces(next) {
        return Ok(Vec::new());
    }
    let api = api(member).await?;
    let mut labeled = Vec::new();
    let prepared = async {
        let refused = pod_security::survey(&api).await?;
        // A change that is refused should leave no label behind.
        for name in refused.keys() {
            pod_security::exempt(&api, name, true).await?;
        }
        if mode == Mode::Apply {
            for name in refused.keys() {
                pod_security::exempt(&api, name, false).await?;
                labeled.push(name.clone());
            }
            pod_security::mark(&api, true).await?;
        }
        Ok(refused)
    };
    let refused = prepared.await.map_err(|failure: Failure| {
        let mut advice = "check the API servers in `khactl status`, and the admission webhooks \
                          and policies, then run the command again; the spec was not changed"
            .to_owned();
        if !labeled.is_empty() {
            let names = labeled.join(", ");
            advice = format!("{advice}, but these namespaces got {ENFORCE}=privileged: {names}");
        }
        AgentError::new(codes::NAMESPACES_NOT_LABELED, CONTEXT, failure, advice)
    })?;
    let notes = refused.iter().map(|(name, why)| {
        format!("the namespace {name} gets the label {ENFORCE}=privileged, for its {why}")
    });
    Ok(notes.collect())
}

/// Takes back the mark of [`prepare`] after a change that failed. If the change is committed after
/// all, the leader labels the namespaces again.
pub(super) async fn abandon(member: &Member, present: &ValidSpec, next: &ValidSpec) {
    // A concurrent change may have turned it on, and needs the mark.
    let active = member.cluster.state().readable_spec();
    if !enforces(present)
        && enforces(next)
        && !active.is_some_and(|spec| enforces(&spec))
        && let Ok(api) = api(member).await
        && let Err(error) = pod_security::mark(&api, false).await
    {
        tracing::warn!(%error, "the data stays marked as checked for Pod Security");
    }
}

/// After a restore or an import, waits until the leader has examined the data, and names the
/// namespaces that it has labeled.
pub(super) async fn report(member: &Member, progress: &Progress<'_>) {
    let Some(spec) = member
        .cluster
        .state()
        .readable_spec()
        .filter(|it| enforces(it))
    else {
        return;
    };
    let deadline_ms = time::boot_ms() + REPORT_MS;
    let is_awaited = || Labeling::is_awaited(&spec, &member.cluster.state());
    while is_awaited() && time::boot_ms() < deadline_ms {
        time::pause(REPORT_PAUSE).await;
    }
    let note: Labeling = member.cluster.state().note();
    let text = if is_awaited() || !note.is_enforced {
        "the leader has not labeled the namespaces for Pod Security yet, and keeps trying; see \
         `khactl status`"
            .to_owned()
    } else if note.labeled.is_empty() {
        return;
    } else {
        format!(
            "the data is from before Pod Security was enforced, so namespaces got the label \
             {ENFORCE}=privileged, such as {}; `khactl events` names each one with its workload",
            note.labeled.join(", ")
        )
    };
    progress.warn("kube-apiserver", &text).await;
}
