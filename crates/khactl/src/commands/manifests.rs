//! `khactl manifests`.

mod files;
mod follow;
mod preview;
mod render;
mod review;

use khactl_errors::{chain, codes};
use khactl_kube::manifest;
use khactl_model::manifests::SetStatus;
use khactl_proto::v1::{
    ApplyManifestsRequest, DeleteManifestsRequest, GetManifestsRequest, ListManifestsRequest,
    PauseManifestsRequest, PreviewManifestsRequest,
};
use serde_json::json;

use crate::cli::{Format, ManifestsCommand};
use crate::connection::Agent;
use crate::failure::{Exit, Failure};
use crate::output::Output;
use crate::refusal::failure;

const APPLY: &str = "apply manifests";
const DELETE: &str = "delete manifests";
const GET: &str = "show a manifest set";
const LIST: &str = "list the manifests";
const PAUSE: &str = "pause or resume a manifest set";
const PREVIEW: &str = "preview manifests";

pub(super) async fn run(
    agent: &Agent,
    command: &ManifestsCommand,
    output: Output,
) -> Result<(), Failure> {
    match command {
        ManifestsCommand::Apply {
            name,
            input,
            yes,
            options,
        } => {
            let (package, hooks) = files::read(APPLY, input)?;
            let change = preview::request(name, package.bytes, options.prune_protected);
            if options.dry_run {
                return preview::run(agent, change, &hooks, output).await;
            }
            let expected_revision = if *yes {
                None
            } else {
                Some(review::apply(agent, name, &package.objects, output).await?)
            };
            let request = ApplyManifestsRequest {
                name: name.clone(),
                objects: change.objects.clone(),
                prune_protected: options.prune_protected,
                expected_revision,
            };
            let answer = agent.connect().await?.apply_manifests(request).await;
            let stored = answer.map_err(|status| failure(agent, APPLY, &status))?;
            follow::run(
                agent,
                APPLY,
                &change,
                stored.into_inner(),
                &hooks,
                options,
                output,
            )
            .await
        }
        ManifestsCommand::Diff {
            name,
            input,
            prune_protected,
        } => {
            let (package, hooks) = files::read(PREVIEW, input)?;
            let request = PreviewManifestsRequest {
                diff: true,
                ..preview::request(name, package.bytes, *prune_protected)
            };
            preview::run(agent, request, &hooks, output).await
        }
        ManifestsCommand::Delete {
            name,
            keep_objects,
            yes,
            options,
        } => {
            if *keep_objects {
                return preview::release(agent, name, options.dry_run, output).await;
            }
            let change = preview::request(name, Vec::new(), options.prune_protected);
            if options.dry_run {
                return preview::run(agent, change, &[], output).await;
            }
            if !yes {
                review::delete(agent, name, output).await?;
            }
            let request = DeleteManifestsRequest {
                name: name.clone(),
                prune_protected: options.prune_protected,
            };
            let answer = agent.connect().await?.delete_manifests(request).await;
            let stored = answer.map_err(|status| failure(agent, DELETE, &status))?;
            follow::run(
                agent,
                DELETE,
                &change,
                stored.into_inner(),
                &[],
                options,
                output,
            )
            .await
        }
        ManifestsCommand::List { name } => {
            let sets = list(agent, name.as_deref().unwrap_or_default()).await?;
            output.show(&json!({"sets": sets}), || match (name, sets.as_slice()) {
                (Some(_), [set]) => render::set(set, None),
                _ => render::sets(&sets),
            })
        }
        ManifestsCommand::Get { name } => get(agent, name, output).await,
        ManifestsCommand::Pause { name } => pause(agent, name, true, output).await,
        ManifestsCommand::Resume { name } => pause(agent, name, false, output).await,
    }
}

async fn list(agent: &Agent, name: &str) -> Result<Vec<SetStatus>, Failure> {
    let request = ListManifestsRequest {
        name: name.to_owned(),
    };
    let answer = agent.connect().await?.list_manifests(request).await;
    let answer = answer.map_err(|status| failure(agent, LIST, &status))?;
    serde_json::from_str(&answer.get_ref().json).map_err(|error| unreadable(LIST, &error))
}

async fn get(agent: &Agent, name: &str, output: Output) -> Result<(), Failure> {
    let request = GetManifestsRequest {
        name: name.to_owned(),
    };
    let answer = agent.manifest_sets().await?.get(request).await;
    let answer = answer.map_err(|status| failure(agent, GET, &status))?;
    let objects = manifest::unpack(answer.into_inner().objects.into())
        .map_err(|error| unreadable(GET, &error))?;
    if output.format == Format::Json {
        return output.show(
            &json!({"apiVersion": "v1", "kind": "List", "items": objects}),
            String::new,
        );
    }
    let documents: Vec<_> = objects.iter().map(manifest::to_yaml).collect();
    crate::output::bytes(documents.join("---\n").as_bytes())
}

async fn pause(agent: &Agent, name: &str, paused: bool, output: Output) -> Result<(), Failure> {
    let request = PauseManifestsRequest {
        name: name.to_owned(),
        paused,
    };
    let answer = agent.manifest_sets().await?.pause(request).await;
    let stored = answer
        .map_err(|status| failure(agent, PAUSE, &status))?
        .into_inner();
    let shown = json!({"name": name, "revision": stored.revision, "changed": stored.changed, "paused": paused});
    output.show(&shown, || match (paused, stored.changed) {
        (true, _) => format!(
            "{name}: paused; nothing is applied or pruned until `khactl manifests resume {name}`"
        ),
        (false, true) => {
            format!("{name}: resumed; `khactl manifests list {name}` shows its progress")
        }
        (false, false) => format!("{name}: not paused"),
    })
}

fn unreadable(context: &str, error: &dyn std::error::Error) -> Failure {
    Failure::new(
        codes::CLIENT_VERSION_MISMATCH,
        context,
        chain(error),
        "install the same version of khactl and khad",
    )
}

/// Keeps the exit code meaningful when stdout is closed early, as by `| head`.
fn conclude(printed: Result<(), Failure>, verdict: Option<Failure>) -> Result<(), Failure> {
    match printed {
        Err(failure) if Exit::of(&failure) != Exit::OutputClosed => Err(failure),
        _ => verdict.map_or(Ok(()), Err),
    }
}
