//! `khactl upgrade apply`, `rollback` and `finalize`: this host checks, takes the backup and begins the operation, which the leader
//! drives.

mod checks;
mod etcd;
mod nodes;
mod pools;
mod rehearsal;

use khactl_backup::FullKind;
use khactl_errors::codes;
use khactl_host::files::{self, Attributes};
use khactl_model::command::{Command, OperationKind, UpgradeCommand};
use khactl_model::spec::{KubernetesVersion, ValidSpec};
use khactl_model::state::{Release, Stage, Upgrade, minor_of};
use khactl_plan::maintenance::upgrade::{check_finalize, kubelet_skew, replacement, unhealthy};
use khactl_proto::v1;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;

use super::ProgressSender;
use super::follow::propose_and_follow;
use super::progress::Progress;
use crate::backup::targets::open_targets;
use crate::backup::{ProgressText, blocking, create, full, io_error};
use crate::error::{AgentError, host_error};
use crate::pki::issue;
use crate::state::agent::Agent;
use crate::state::cluster::Cluster;
use crate::state::local_store::SAFETY_BACKUP;
use crate::state::member::Member;
use crate::status::cluster_status;

pub(crate) use checks::plan;

pub(crate) const CONTEXT: &str = "upgrade the cluster";
const CHECK: &str = "check";
const BACKUP: &str = "backup";
const SAFETY_FILE: &str = "before-upgrade.tar.zst";

/// Runs an upgrade, or follows the same one.
///
/// # Errors
/// It is refused, was rolled back, or is paused after a failure.
pub(crate) async fn apply(
    agent: &Agent,
    member: &Member,
    actor: &str,
    request: &v1::UpgradeRequest,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    progress.begin(CHECK).await;
    let (spec, bundle) = checks::prepare(&member.cluster, request).await?;
    let state = member.cluster.state();
    let resume = |upgrade: &Upgrade| UpgradeCommand::Begin {
        from: upgrade.from.clone(),
        to: upgrade.to.clone(),
        emulate: upgrade.goal == Stage::Emulated,
    };
    let is_target = state.upgrade_target().is_some_and(|to| to.bundle == bundle);
    let begin = match &state.upgrades.current {
        Some(upgrade) if is_target => {
            if !request.node_bundle.is_empty() || !request.pool_bundles.is_empty() {
                nodes::record(&member.cluster, actor, request, &upgrade.to).await?;
            }
            progress.finished(CHECK, true).await;
            resume(upgrade)
        }
        unfinished => {
            let plan = plan(agent, member, request).await?;
            refuse(&plan.blockers)?;
            for warning in &plan.warnings {
                progress.warn(CHECK, warning).await;
            }
            progress.finish(CHECK).await;
            if plan.steps.is_empty() {
                let resumed = nodes::resume(member, actor, &progress).await?;
                progress
                    .done(if resumed {
                        "the node rollout has finished"
                    } else {
                        "nothing was changed"
                    })
                    .await;
                return Ok(());
            }
            if let Some(upgrade) = unfinished {
                nodes::record(&member.cluster, actor, request, &plan.to).await?;
                replace_bundle(&member.cluster, actor, &plan.to).await?;
                resume(upgrade)
            } else {
                Box::pin(etcd::prepare(agent, member, &spec, &plan, &progress)).await?;
                Box::pin(rehearsal::run(agent, member, &spec, &plan, &progress)).await?;
                Box::pin(back_up(member, &spec, &progress)).await?;
                nodes::record(&member.cluster, actor, request, &plan.to).await?;
                UpgradeCommand::Begin {
                    from: plan.from,
                    to: plan.to,
                    emulate: plan.emulate,
                }
            }
        }
    };
    follow(member, actor, begin, &bundle, &progress).await
}

/// Begins an operation that completes the unfinished upgrade with another bundle.
async fn replace_bundle(cluster: &Cluster, actor: &str, to: &Release) -> Result<(), AgentError> {
    // The upgrade may have been resumed or completed during the checks.
    let state = cluster.state();
    refuse(&replacement::plan(&state, to).map_or_else(
        || vec!["the upgrade in progress has changed during the checks".to_owned()],
        |plan| plan.blockers,
    ))?;
    for command in replacement::commands(&state, to) {
        let proposed = cluster.propose(actor, command).await;
        proposed.map_err(|r| r.with_context(CONTEXT))?;
    }
    Ok(())
}

/// Returns to the old binaries.
///
/// # Errors
/// That is no longer possible, or it fails.
pub(crate) async fn roll_back(
    member: &Member,
    actor: &str,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let (context, progress) = ("roll back the upgrade", Progress::new(sender));
    member.cluster.barrier_for(context).await?;
    let state = member.cluster.state();
    let upgrade = state.upgrades.current.as_ref();
    if let Some(warning) = refuse_newer_kubelets(member, context).await? {
        progress.warn(CHECK, &warning).await;
    }
    let command = Command::Upgrade(UpgradeCommand::RollBack { why: String::new() });
    let outcome = propose_and_follow(member, context, actor, command, &progress).await;
    // A rollback that the leader began ends as a failed upgrade.
    if upgrade.is_none() || member.cluster.state().upgrades.current.is_some() {
        outcome?;
    }
    let from = upgrade
        .map(|upgrade| upgrade.from.clone())
        .unwrap_or_default();
    progress
        .done(&format!(
            "the cluster runs Kubernetes {} and etcd {} again",
            from.kubernetes, from.etcd
        ))
        .await;
    Ok(())
}

/// Returns only a warning if the API is unavailable: the new version may be the cause, and that must not block a rollback.
///
/// # Errors
/// A kubelet is newer than the version that a rollback leads to.
pub(crate) async fn refuse_newer_kubelets(
    member: &Member,
    context: &str,
) -> Result<Option<String>, AgentError> {
    let state = member.cluster.state();
    let upgrade = state.upgrades.current.as_ref();
    let upgrade = upgrade
        .filter(|upgrade| upgrade.changes_kubernetes_minor() && state.upgrade_is_reversible());
    let Some(old) = upgrade.and_then(|upgrade| KubernetesVersion::parse(&upgrade.from.kubernetes))
    else {
        return Ok(None);
    };
    match checks::kubelets(member)
        .await
        .map(|kubelets| kubelet_skew(&kubelets, old))
    {
        Ok(Some(skew)) => Err(AgentError::new(
            codes::UPGRADE_IRREVERSIBLE,
            context,
            skew,
            "downgrade or delete those Nodes, or finalize the upgrade",
        )),
        outcome => Ok(outcome.err()),
    }
}

/// Ends the emulation.
///
/// # Errors
/// No upgrade awaits that, the cluster is unhealthy, clients use an API that would be removed, or it fails.
pub(crate) async fn finalize(
    member: &Member,
    actor: &str,
    allow_removed_apis: bool,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    member.cluster.barrier_for(CONTEXT).await?;
    let state = member.cluster.state();
    if let Some(upgrade) = &state.upgrades.current
        && upgrade.goal == Stage::Emulated
    {
        refuse(&unhealthy(
            &cluster_status::of_cluster(member).await,
            OperationKind::Upgrade,
        ))?;
        let spec = issue::spec_of(&state)?;
        let metrics = checks::metrics(&member.cluster, &spec).await;
        let checked = check_finalize(&upgrade.from, &upgrade.to, metrics, allow_removed_apis);
        refuse(&checked.blockers)?;
        for warning in &checked.warnings {
            progress.warn(CHECK, warning).await;
        }
    }
    let bundle = member
        .cluster
        .state()
        .upgrade_target()
        .unwrap_or_default()
        .bundle;
    follow(member, actor, UpgradeCommand::Finalize, &bundle, &progress).await
}

fn refuse(blockers: &[String]) -> Result<(), AgentError> {
    if blockers.is_empty() {
        return Ok(());
    }
    Err(AgentError::new(
        codes::UPGRADE_CHECKS_FAILED,
        CONTEXT,
        blockers.join("\n"),
        "fix that first; nothing was changed",
    ))
}

async fn follow(
    member: &Member,
    actor: &str,
    command: UpgradeCommand,
    bundle: &str,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    let before = member.cluster.state();
    let outcome =
        propose_and_follow(member, CONTEXT, actor, Command::Upgrade(command), progress).await;
    let state = member.cluster.state();
    let rolled_back = |why: &str| {
        let advice =
            "the cluster runs the previous binaries; fix the cause, then run the command again";
        AgentError::new(
            codes::UPGRADE_ROLLED_BACK,
            CONTEXT,
            format!("it was rolled back {why}"),
            advice,
        )
    };
    outcome.map_err(|error| match &state.upgrades.last_failure {
        why if error.code == codes::OPERATION_FAILED && !why.is_empty() => {
            rolled_back(&format!("because {why}"))
        }
        _ => error,
    })?;
    let plane = state.readable_spec().map(|spec| spec.control_plane.clone());
    let reached = plane.filter(|plane| plane.bundle.as_deref() == Some(bundle));
    let text = match (
        &state.upgrades.current,
        reached.and_then(|plane| plane.kubernetes_version),
    ) {
        (Some(upgrade), _) => format!(
            "Kubernetes {} is emulating {}; commit with `khactl upgrade finalize`, or roll back with `khactl upgrade \
             rollback`",
            upgrade.to.kubernetes,
            minor_of(&upgrade.from.kubernetes)
        ),
        (None, Some(version)) => {
            let rest = Box::pin(nodes::follow(member, &before, progress)).await?;
            format!(
                "the cluster runs Kubernetes {version} from {bundle}; set both in your spec file, and {rest}"
            )
        }
        (None, None) => return Err(rolled_back("by an operator")),
    };
    progress.done(&text).await;
    Ok(())
}

async fn back_up(
    member: &Member,
    spec: &ValidSpec,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    let detail = ProgressText::default();
    let on_progress = |done: u64, total: u64| {
        drop(detail.send_replace(format!("{} of {} MiB", done >> 20, total >> 20)));
    };
    let take = async {
        match &member.cluster.state().backups_under(spec) {
            Some(backup) => Ok(full::store(
                member,
                backup,
                &open_targets(&member.cluster, backup),
                FullKind::Milestone,
                &on_progress,
            )
            .await?
            .warnings),
            None => safety_backup(member, &on_progress).await,
        }
    };
    for warning in progress.during(BACKUP, &detail, Box::pin(take)).await? {
        progress.warn(BACKUP, &warning).await;
    }
    progress.finish(BACKUP).await;
    Ok(())
}

/// Takes a local backup that replaces the previous upgrade's, and returns warnings.
async fn safety_backup(
    member: &Member,
    on_progress: &(dyn Fn(u64, u64) + Send + Sync),
) -> Result<Vec<String>, AgentError> {
    let _guard = member.backup.full.lock().await;
    let directory = member.cluster.config.data(SAFETY_BACKUP);
    let (partial, path) = (directory.join("partial"), directory.join(SAFETY_FILE));
    let failed = |error| host_error(create::CONTEXT, &error);
    files::ensure_dir(&directory, Attributes::mode(0o700))
        .await
        .map_err(failed)?;
    let written = async {
        let failed = |error| io_error(create::CONTEXT, &partial, &error);
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&partial);
        let taken = create::take(
            member,
            FullKind::Milestone,
            None,
            file.map_err(failed)?,
            on_progress,
        )
        .await?;
        blocking(move || taken.out.sync_all())
            .await
            .map_err(failed)?;
        Ok(taken.warnings)
    };
    let mut warnings: Vec<String> = written
        .await
        .inspect_err(|_: &AgentError| drop(std::fs::remove_file(&partial)))?;
    files::rename(&partial, &path).await.map_err(failed)?;
    warnings.push(format!(
        "the cluster has no backup target, so the backup is {}, unencrypted",
        path.display()
    ));
    Ok(warnings)
}
