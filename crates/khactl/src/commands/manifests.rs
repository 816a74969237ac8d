//! `khactl manifests`.

mod files;

use std::time::Duration;

use khactl_errors::{chain, codes};
use khactl_model::manifests::{ObjectState, SetStatus};
use khactl_proto::v1::{
    ApplyManifestsRequest, ChangeManifestsResponse, DeleteManifestsRequest, ListManifestsRequest,
};
use serde::Serialize;
use serde_json::json;

use crate::cli::{ManifestsCommand, ManifestsOptions};
use crate::connection::Agent;
use crate::failure::{Exit, Failure};
use crate::output::{Output, table};
use crate::refusal::failure;
use crate::timespan;

const APPLY: &str = "apply manifests";
const DELETE: &str = "delete manifests";
const LIST: &str = "list the manifests";
const POLL: Duration = Duration::from_millis(250);
/// A failure of an unchanged set may predate its fix: the leader retries within this time.
const RETRIED_WITHIN: Duration = Duration::from_secs(17);

#[derive(Serialize)]
struct Outcome {
    changed: bool,
    #[serde(flatten)]
    set: SetStatus,
}

pub(super) async fn run(
    agent: &Agent,
    command: &ManifestsCommand,
    output: Output,
) -> Result<(), Failure> {
    match command {
        ManifestsCommand::Apply {
            name,
            files,
            options,
        } => {
            let request = ApplyManifestsRequest {
                name: name.clone(),
                objects: files::read(files)?.bytes.into(),
                prune_protected: options.prune_protected,
            };
            let answer = agent.connect().await?.apply_manifests(request).await;
            let stored = answer.map_err(|status| failure(agent, APPLY, &status))?;
            follow(agent, APPLY, name, stored.into_inner(), options, output).await
        }
        ManifestsCommand::Delete { name, options } => {
            let request = DeleteManifestsRequest {
                name: name.clone(),
                prune_protected: options.prune_protected,
            };
            let answer = agent.connect().await?.delete_manifests(request).await;
            let stored = answer.map_err(|status| failure(agent, DELETE, &status))?;
            follow(agent, DELETE, name, stored.into_inner(), options, output).await
        }
        ManifestsCommand::List { name } => {
            let sets = list(agent, name.as_deref().unwrap_or_default()).await?;
            output.show(&json!({"sets": sets}), || match (name, sets.as_slice()) {
                (Some(_), [set]) => render_set(set),
                _ => render_sets(&sets),
            })
        }
    }
}

async fn list(agent: &Agent, name: &str) -> Result<Vec<SetStatus>, Failure> {
    let request = ListManifestsRequest {
        name: name.to_owned(),
    };
    let answer = agent.connect().await?.list_manifests(request).await;
    let json = answer
        .map_err(|status| failure(agent, LIST, &status))?
        .into_inner()
        .json;
    serde_json::from_str(&json).map_err(|error| {
        Failure::new(
            codes::CLIENT_VERSION_MISMATCH,
            LIST,
            chain(&error),
            "install the same version of khactl and khad",
        )
    })
}

/// Waits until no object is pending, and prints the objects. Keeps waiting across a leader change.
async fn follow(
    agent: &Agent,
    context: &str,
    name: &str,
    stored: ChangeManifestsResponse,
    options: &ManifestsOptions,
    output: Output,
) -> Result<(), Failure> {
    let ChangeManifestsResponse { revision, changed } = stored;
    let bare = |state: &str| SetStatus {
        name: name.to_owned(),
        revision,
        state: state.to_owned(),
        bytes: 0,
        desired: 0,
        applied: 0,
        objects: Vec::new(),
    };
    if options.no_wait {
        let shown = json!({"name": name, "revision": revision, "changed": changed});
        return output.show(&shown, || format!("{name}: revision {revision} is stored; `khactl manifests list {name}` shows its progress"));
    }
    let mut set = bare("pending");
    let wait = async {
        let mut waited = Duration::ZERO;
        loop {
            match list(agent, name).await.map(|mut sets| sets.pop()) {
                Ok(Some(seen)) if seen.revision >= revision => {
                    set = seen;
                    // Objects that depend on a failed one may stay pending, so a failure ends the wait too.
                    match set.state.as_str() {
                        "applied" | "deleted" => return,
                        "failed" if changed || waited >= RETRIED_WITHIN => return,
                        _ => {}
                    }
                }
                Err(failure) if failure.code == codes::SET_NOT_FOUND => {
                    set = bare("deleted");
                    return;
                }
                _ => {}
            }
            tokio::time::sleep(POLL).await;
            waited += POLL;
        }
    };
    let in_time = tokio::time::timeout(options.timeout, wait).await.is_ok();
    let verdict = verdict(
        context,
        &set,
        (!in_time && set.state != "failed").then_some(options.timeout),
    );
    let outcome = Outcome { changed, set };
    match output.show(&outcome, || render_set(&outcome.set)) {
        // Keep the exit code meaningful when stdout is closed early, as by `| head`.
        Err(failure) if failure.exit != Exit::OutputClosed => Err(failure),
        _ => verdict,
    }
}

fn verdict(context: &str, set: &SetStatus, timed_out: Option<Duration>) -> Result<(), Failure> {
    let name = &set.name;
    if let Some(timeout) = timed_out {
        let cause = format!(
            "the set {name} is still {} after {}",
            set.state,
            timespan::show(timeout)
        );
        let advice = format!(
            "the leader keeps trying; see `khactl manifests list {name}` and `khactl status`"
        );
        return Err(Failure::new(codes::MANIFESTS_TIMED_OUT, context, cause, advice).not_ready());
    }
    let failed = set
        .objects
        .iter()
        .filter(|object| object.state == ObjectState::Failed);
    let failed: Vec<_> = failed
        .map(|object| format!("{}: {}", object.object, object.detail))
        .collect();
    if failed.is_empty() {
        return Ok(());
    }
    let advice = "the set is stored, and the leader keeps trying; correct the manifest, or delete an object whose immutable field has changed";
    Err(Failure::new(
        codes::MANIFESTS_REJECTED,
        context,
        failed.join("\n"),
        advice,
    ))
}

fn render_sets(sets: &[SetStatus]) -> String {
    if sets.is_empty() {
        return "no manifest sets".to_owned();
    }
    let rows = sets.iter().map(|set| {
        vec![
            set.name.clone(),
            set.revision.to_string(),
            set.state.clone(),
            format!("{}/{}", set.applied, set.desired),
            format!("{} KiB", set.bytes.div_ceil(1024)),
        ]
    });
    table(&["NAME", "REVISION", "STATE", "APPLIED", "SIZE"], rows)
}

fn render_set(set: &SetStatus) -> String {
    let summary = format!("{}: {}, revision {}", set.name, set.state, set.revision);
    if set.objects.is_empty() {
        return summary;
    }
    let rows = set.objects.iter().map(|status| {
        let object = &status.object;
        let namespace = if object.namespace.is_empty() {
            "-"
        } else {
            &object.namespace
        };
        [
            &object.kind,
            namespace,
            &object.name,
            status.state.as_str(),
            &status.detail,
        ]
        .map(str::to_owned)
        .into()
    });
    format!(
        "{}\n{summary}",
        table(&["KIND", "NAMESPACE", "NAME", "STATE", ""], rows)
    )
}
