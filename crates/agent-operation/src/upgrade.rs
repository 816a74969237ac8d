//! `khactl upgrade apply`, `rollback` and `finalize`: this host checks, takes the backup and begins the operation, which the leader
//! drives.

mod checks;
mod etcd;
mod nodes;
mod pools;
mod rehearsal;
mod safety_backup;

use khactl_agent_backup::targets::open_targets;
use khactl_agent_backup::{ProgressText, full};
use khactl_agent_pki::issue;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cancellation;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_status::cluster_status;
use khactl_backup::FullKind;
use khactl_errors::codes;
use khactl_model::command::{Command, OperationKind, UpgradeCommand};
use khactl_model::spec::{KubernetesVersion, ValidSpec};
use khactl_model::state::{Release, Stage, Upgrade, minor_of};
use khactl_plan::maintenance::upgrade::{check_finalize, kubelet_skew, replacement, unhealthy};
use khactl_proto::v1;
use safety_backup::SafetyBackup;

use super::ProgressSender;
use super::follow::{follow_proposed, propose_and_follow};
use super::progress::Progress;

pub use checks::plan;

pub const CONTEXT: &str = "upgrade the cluster";
const CHECK: &str = "check";
const BACKUP: &str = "backup";

/// Runs an upgrade, or follows the same one.
///
/// # Errors
/// It is refused, was rolled back, or is paused after a failure.
pub async fn apply(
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
    let resume = |upgrade: &Upgrade| {
        Command::Upgrade(UpgradeCommand::Begin {
            from: upgrade.from.clone(),
            to: upgrade.to.clone(),
            emulate: upgrade.goal == Stage::Emulated,
        })
    };
    let is_target = state.upgrade_target().is_some_and(|to| to.bundle == bundle);
    let mut safety_backup = None;
    // The node bundles follow the command that begins the upgrade, so a refused one records none.
    let (mut commands, node_bundles) = match &state.upgrades.current {
        Some(upgrade) if is_target => {
            let node_bundles = if request.node_bundle.is_empty() && request.pool_bundles.is_empty()
            {
                Vec::new()
            } else {
                nodes::record(&member.cluster, request, &upgrade.to).await?
            };
            progress.finished(CHECK, true).await;
            (vec![resume(upgrade)], node_bundles)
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
                let node_bundles = nodes::record(&member.cluster, request, &plan.to).await?;
                let mut commands = replace_bundle(&member.cluster, &plan.to)?;
                commands.push(resume(upgrade));
                (commands, node_bundles)
            } else {
                Box::pin(etcd::prepare(agent, member, &spec, &plan, &progress)).await?;
                Box::pin(rehearsal::run(agent, member, &spec, &plan, &progress)).await?;
                // A backup that is dropped halfway would leave its parts in the targets.
                let backup = Box::pin(back_up(member, &spec, &progress));
                safety_backup = cancellation::preparing(backup).await?;
                let node_bundles = nodes::record(&member.cluster, request, &plan.to).await?;
                let begin = UpgradeCommand::Begin {
                    from: plan.from,
                    to: plan.to,
                    emulate: plan.emulate,
                };
                (vec![Command::Upgrade(begin)], node_bundles)
            }
        }
    };
    commands.extend(node_bundles);
    follow(member, actor, commands, safety_backup, &bundle, &progress).await
}

/// The commands that begin an operation which completes the unfinished upgrade with another bundle.
fn replace_bundle(cluster: &Cluster, to: &Release) -> Result<Vec<Command>, AgentError> {
    // The upgrade may have been resumed or completed during the checks.
    let state = cluster.state();
    refuse(&replacement::plan(&state, to).map_or_else(
        || vec!["the upgrade in progress has changed during the checks".to_owned()],
        |plan| plan.blockers,
    ))?;
    Ok(replacement::commands(&state, to))
}

/// Returns to the old binaries.
///
/// # Errors
/// That is no longer possible, or it fails.
pub async fn roll_back(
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
    let outcome = propose_and_follow(member, context, actor, vec![command], &progress).await;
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
pub async fn refuse_newer_kubelets(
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
pub async fn finalize(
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
    let commands = vec![Command::Upgrade(UpgradeCommand::Finalize)];
    follow(member, actor, commands, None, &bundle, &progress).await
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
    commands: Vec<Command>,
    safety_backup: Option<SafetyBackup<'_>>,
    bundle: &str,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    let before = member.cluster.state();
    let propose = Box::pin(member.cluster.propose_all(actor, commands));
    // If another command has begun an upgrade meanwhile, this backup is not from before it.
    let proposed = match safety_backup.filter(|_| before.upgrades.current.is_none()) {
        Some(backup) => backup.keep_unless_refused(propose).await,
        None => propose.await,
    };
    let id = proposed.map_err(|r| r.with_context(CONTEXT))?;
    let outcome = follow_proposed(member, CONTEXT, id, &before, progress).await;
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

/// Returns the local backup, if the cluster has no backup target.
async fn back_up<'a>(
    member: &'a Member,
    spec: &ValidSpec,
    progress: &Progress<'_>,
) -> Result<Option<SafetyBackup<'a>>, AgentError> {
    let detail = ProgressText::default();
    let on_progress = |done: u64, total: u64| {
        drop(detail.send_replace(format!("{} of {} MiB", done >> 20, total >> 20)));
    };
    let take = async {
        let Some(backup) = &member.cluster.state().backups_under(spec) else {
            let (local, warnings) = SafetyBackup::take(member, &on_progress).await?;
            return Ok((Some(local), warnings));
        };
        let targets = open_targets(&member.cluster, backup);
        let stored = full::store(member, backup, &targets, FullKind::Milestone, &on_progress);
        stored.await.map(|stored| (None, stored.warnings))
    };
    let (local, warnings) = progress.during(BACKUP, &detail, Box::pin(take)).await?;
    for warning in warnings {
        progress.warn(BACKUP, &warning).await;
    }
    progress.finish(BACKUP).await;
    Ok(local)
}
