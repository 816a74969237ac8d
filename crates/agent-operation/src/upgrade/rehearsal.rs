//! Tries the binaries of a new minor version before any host runs them. The real arguments name live files, so they are only
//! parsed, with `--version`. The data is read with the arguments and the isolation of a drill.

use khactl_agent_backup::ProgressText;
use khactl_agent_backup::drill::{lacks_resources, snapshot::FreshSnapshot};
use khactl_agent_preflight::flags;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_errors::{chain, codes};
use khactl_host::bundle::Bundle;
use khactl_model::component::ComponentName;
use khactl_model::spec::{KubernetesVersion, ValidSpec};
use khactl_model::upgrade_plan::UpgradePlan;
use khactl_plan::maintenance::upgrade::rehearsal::{self, STEP, Verdict};

use crate::progress::Progress;

const OVERRIDE: &str = "to upgrade regardless, pass --skip-rehearsal";

/// The spec after the upgrade; `None` if the plan has no rehearsal, or is refused already.
fn next_spec(spec: &ValidSpec, plan: &UpgradePlan) -> Option<ValidSpec> {
    let version = KubernetesVersion::parse(&plan.to.kubernetes)?;
    (rehearsal::is_planned(plan) && plan.blockers.is_empty())
        .then(|| spec.clone().with_bundle(&plan.to.bundle, version))
}

/// Adds the arguments that the new binaries reject to the plan. `node_bundle` is the one that replaces `spec.nodes.bundle`.
pub(super) async fn check_arguments(
    agent: &Agent,
    member: &Member,
    node_bundle: Option<&str>,
    plan: &mut UpgradePlan,
) {
    let state = member.cluster.state();
    let Some((spec, host)) = state.readable_spec().zip(member.cluster.host()) else {
        return;
    };
    let Some(next) = next_spec(&spec, plan) else {
        return;
    };
    let before = rehearsal::arguments(&spec, &plan.from.etcd, &state, &host);
    let after = rehearsal::arguments(&next, &plan.to.etcd, &state, &host);
    let mut verdicts = Vec::new();
    for ((component, old), (_, mut new)) in before.into_iter().zip(after) {
        let binary = component.as_str();
        let mut parsed = parse(agent, &plan.to.bundle, binary, &new).await;
        if parsed.is_ok() && plan.emulate && component != ComponentName::Etcd {
            new.extend(rehearsal::emulation(plan));
            parsed = parse(agent, &plan.to.bundle, binary, &new).await;
        }
        if let Err(cause) = parsed {
            let control = parse(agent, &plan.from.bundle, binary, &old).await;
            let failure = format!("the new {binary} rejects its arguments: {cause}");
            verdicts.push(rehearsal::verdict(failure, control));
        }
    }
    if let Some((nodes, directory)) = spec.nodes.as_ref().zip(node_bundle) {
        // The shared kubelet also stands in for a pool's own, which may be for another architecture.
        for (whose, arguments) in moving_kubelets(&spec, plan) {
            if let Err(cause) = parse(agent, directory, "kubelet", &arguments).await {
                let control = parse(agent, &nodes.bundle, "kubelet", &arguments).await;
                let failure = format!("the new kubelet rejects the arguments of {whose}: {cause}");
                verdicts.push(rehearsal::verdict(failure, control));
            }
        }
    }
    for verdict in verdicts {
        match verdict {
            Verdict::Block(text) => plan.blockers.push(format!("{text}; {OVERRIDE}")),
            Verdict::Warn(text) => plan.warnings.push(text),
        }
    }
}

/// The distinct arguments of the kubelets that the plan upgrades, each with its place in the spec.
fn moving_kubelets(spec: &ValidSpec, plan: &UpgradePlan) -> Vec<(String, Vec<String>)> {
    let shared = rehearsal::kubelet_arguments(spec, None);
    let mut all = vec![("spec.nodes".to_owned(), shared)];
    for (name, pool) in spec.nodes.iter().flat_map(|nodes| &nodes.pools) {
        let own_step = format!("nodes/{name}");
        let moves = pool.bundle.is_none() || plan.steps.iter().any(|step| step.name == own_step);
        let arguments = rehearsal::kubelet_arguments(spec, Some(name.as_str()));
        if moves && all.iter().all(|(_, known)| *known != arguments) {
            all.push((format!("spec.nodes.pools.{name}"), arguments));
        }
    }
    all
}

async fn parse(
    agent: &Agent,
    directory: &str,
    binary: &str,
    arguments: &[String],
) -> Result<(), String> {
    let opened = Bundle::open(directory, &agent.digests).await;
    let bundle = opened.map_err(|error| chain(&error))?;
    let verified = bundle.verify(binary).await.map_err(|error| chain(&error))?;
    flags::try_command_line(&verified.path, arguments).await
}

/// Runs the new etcd and API server on a fresh snapshot, if the plan says so.
///
/// # Errors
/// They fail, and the old ones pass.
pub(super) async fn run(
    agent: &Agent,
    member: &Member,
    spec: &ValidSpec,
    plan: &UpgradePlan,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    let Some(next) = next_spec(spec, plan) else {
        return Ok(());
    };
    let detail = ProgressText::default();
    let skipped = |error: AgentError| Verdict::Warn(rehearsal::inconclusive(&error.cause));
    let work = async {
        let _guard = member.backup.drill.lock().await;
        let _load = member.cluster.own_load.begin();
        let snapshot = match FreshSnapshot::take(member, spec).await {
            Ok(snapshot) => snapshot,
            Err(error) => return Some(skipped(error)),
        };
        let emulation = rehearsal::emulation(plan);
        let new = snapshot.drill(agent, &next, emulation, &detail).await;
        let error = new.err()?;
        if lacks_resources(&error) {
            return Some(skipped(error));
        }
        let old = snapshot.drill(agent, spec, None, &detail).await;
        let failure = format!(
            "Kubernetes {} and etcd {} fail on a snapshot of this cluster: {}",
            plan.to.kubernetes, plan.to.etcd, error.cause
        );
        Some(rehearsal::verdict(
            failure,
            old.map_err(|error| error.cause),
        ))
    };
    match progress.during(STEP, &detail, Box::pin(work)).await {
        Some(Verdict::Block(cause)) => {
            let advice = format!(
                "nothing was changed, and the current binaries pass the same test, so fix the cause or use another release; {OVERRIDE}"
            );
            return Err(AgentError::new(
                codes::UPGRADE_REHEARSAL_FAILED,
                super::CONTEXT,
                cause,
                advice,
            ));
        }
        Some(Verdict::Warn(text)) => progress.warn(STEP, &text).await,
        None => {}
    }
    progress.finish(STEP).await;
    Ok(())
}
