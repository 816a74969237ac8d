//! Read-only checks that validate an upgrade.

use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_backup::{create, work};
use khactl_agent_pki::api_client::{api, api_at};
use khactl_agent_preflight::{self as preflight, flags};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::features;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_status::cluster_status;
use khactl_errors::{chain, codes};
use khactl_host::bundle::{Bundle, Manifest};
use khactl_kube::builtin::imported;
use khactl_model::command::{Command, UpgradeCommand};
use khactl_model::spec::{KubernetesVersion, ValidSpec};
use khactl_model::state::{Host, Release};
use khactl_model::upgrade_plan::UpgradePlan;
use khactl_plan::maintenance::upgrade::{self, Evidence};
use khactl_plan::spec::features::requirement;
use khactl_proto::v1::{self, finding::Level};

use super::CONTEXT;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

fn unusable(cause: impl std::fmt::Display) -> AgentError {
    let advice = "import the bundle on this host with `khactl bundle import`, and specify the directory that it prints";
    AgentError::new(codes::UPGRADE_BUNDLE_INVALID, CONTEXT, cause, advice)
}

/// The active spec, and the requested bundle's directory in its normal form.
pub(super) async fn prepare(
    cluster: &Cluster,
    request: &v1::UpgradeRequest,
) -> Result<(ValidSpec, String), AgentError> {
    cluster.barrier_for(CONTEXT).await?;
    let state = cluster.state();
    let spec = state
        .readable_spec()
        .filter(|_| state.runs_etcd())
        .ok_or_else(|| {
            AgentError::new(
                codes::UPGRADE_BUNDLE_INVALID,
                CONTEXT,
                "the cluster is in external mode",
                "use the tool that runs its control plane",
            )
        })?;
    features::require(
        cluster,
        CONTEXT,
        requirement(&Command::Upgrade(UpgradeCommand::Finalize)),
    )
    .await?;
    create::require_control_plane(CONTEXT, cluster)?;
    Ok((spec, normalized(&request.bundle)?))
}

pub(super) fn normalized(directory: &str) -> Result<String, AgentError> {
    let path = Path::new(directory);
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        return Err(unusable(format!(
            "{directory:?} is not an absolute path without `..`"
        )));
    }
    Ok(path.components().collect::<PathBuf>().display().to_string())
}

/// Plans the steps to the requested bundle, with any blockers. There are no steps if the cluster already runs it.
///
/// # Errors
/// A bundle cannot be read, or the cluster is one that khactl does not upgrade.
pub async fn plan(
    agent: &Agent,
    member: &Member,
    request: &v1::UpgradeRequest,
) -> Result<UpgradePlan, AgentError> {
    let mut plan = Box::pin(plan_control_plane(agent, member, request)).await?;
    if let Some(to) = KubernetesVersion::parse(&plan.to.kubernetes)
        && plan.from.kubernetes != plan.to.kubernetes
    {
        let unmoved = Box::pin(unmoved_addons(member, to)).await;
        plan.warnings.extend(unmoved.unwrap_or_else(|| {
            vec!["the add-ons cannot be checked, because the API does not answer".to_owned()]
        }));
    }
    if let Some(spec) = member.cluster.state().readable_spec() {
        plan.warnings
            .extend(upgrade::patches::warnings(&plan.to, &spec));
    }
    let state = member.cluster.state();
    let node_bundle = Box::pin(super::nodes::extend(&state, request, &mut plan)).await?;
    if request.skip_rehearsal {
        plan.steps
            .retain(|step| step.name != upgrade::rehearsal::STEP);
    }
    Box::pin(super::rehearsal::check_arguments(
        agent,
        member,
        node_bundle.as_deref(),
        &mut plan,
    ))
    .await;
    Ok(plan)
}

async fn unmoved_addons(member: &Member, to: KubernetesVersion) -> Option<Vec<String>> {
    let api = api(member).await.ok()?;
    let state = member.cluster.state();
    imported::unmoved_addons(&api, &state.manifests, to)
        .await
        .ok()
}

async fn plan_control_plane(
    agent: &Agent,
    member: &Member,
    request: &v1::UpgradeRequest,
) -> Result<UpgradePlan, AgentError> {
    let (spec, directory) = prepare(&member.cluster, request).await?;
    let present = spec.control_plane.bundle.clone().unwrap_or_default();
    let (to, manifest) = open(agent, &directory).await?;
    if let Some(mut plan) = upgrade::replacement::plan(&member.cluster.state(), &to) {
        plan.blockers
            .extend(other_hosts(&member.cluster, &to, &manifest, true).await);
        check_binaries(agent, &spec, &mut plan).await;
        return Ok(plan);
    }
    let (from, _) = open(agent, &present).await?;
    let unfinished = member.cluster.state().upgrade_target();
    if Path::new(&present) == Path::new(&directory) && unfinished.is_none() {
        let warnings = vec![format!("the cluster already runs {directory}")];
        return Ok(UpgradePlan {
            from,
            to,
            warnings,
            ..UpgradePlan::default()
        });
    }
    let status = cluster_status::of_cluster(member).await;
    let (kubelets, metrics, elsewhere) = tokio::join!(
        kubelets(member),
        metrics(&member.cluster, &spec),
        other_hosts(&member.cluster, &to, &manifest, false)
    );
    let evidence = Evidence {
        spec: &spec,
        status: &status,
        kubelets: kubelets.as_deref().unwrap_or_default(),
        metrics: metrics.as_deref().unwrap_or_default(),
        no_emulation: request.no_emulation,
        allow_removed_apis: request.allow_removed_apis,
    };
    let mut plan = upgrade::plan(from, to, &evidence);
    plan.blockers.extend(unfinished.map(|target| {
        format!(
            "the upgrade to {} is neither finalized nor rolled back",
            target.bundle
        )
    }));
    plan.blockers.extend(
        [kubelets.err(), metrics.err()]
            .into_iter()
            .flatten()
            .chain(elsewhere),
    );
    let sizes = status
        .etcd
        .iter()
        .flat_map(|etcd| &etcd.health)
        .map(|health| health.db_bytes);
    let space_check = work::require_space(
        CONTEXT,
        &member.cluster.config.data_dir,
        sizes.max().unwrap_or(0),
    );
    plan.blockers.extend(
        space_check
            .err()
            .map(|error| format!("for the backup, {}", error.cause)),
    );
    check_binaries(agent, &spec, &mut plan).await;
    Ok(plan)
}

async fn open(agent: &Agent, directory: &str) -> Result<(Release, Manifest), AgentError> {
    let bundle = Bundle::open(directory, &agent.digests)
        .await
        .map_err(|error| unusable(chain(&error)))?;
    let manifest = bundle.manifest().clone();
    let release = Release {
        bundle: directory.to_owned(),
        kubernetes: manifest.kubernetes.clone(),
        etcd: manifest.etcd.clone(),
    };
    Ok((release, manifest))
}

async fn check_binaries(agent: &Agent, spec: &ValidSpec, plan: &mut UpgradePlan) {
    let Some(version) = KubernetesVersion::parse(&plan.to.kubernetes) else {
        return;
    };
    let next = &spec.clone().with_bundle(&plan.to.bundle, version);
    if let Err(problems) = next.revalidate() {
        plan.blockers
            .push(preflight::spec_error(&problems, "the spec after the upgrade", CONTEXT).cause);
    }
    for finding in preflight::bundle::findings(agent, next).await {
        match finding.level() {
            Level::Blocking => plan
                .blockers
                .push(format!("{}; {}", finding.finding, finding.cure)),
            Level::Warning => plan.warnings.push(finding.finding),
            _ if finding.code == codes::KUBERNETES_UNTESTED => plan.warnings.push(finding.finding),
            _ => {}
        }
    }
    if let Err(error) =
        flags::refuse_unknown(CONTEXT, next, &flags::all_of(next), &agent.digests).await
    {
        plan.blockers.extend(
            error
                .cause
                .lines()
                .map(|line| format!("the new version rejects {line}")),
        );
    }
}

/// Each Node's name and kubelet version.
pub(super) async fn kubelets(member: &Member) -> Result<Vec<(String, String)>, String> {
    let failed = |why: String| format!("the kubelets' versions cannot be checked: {why}");
    let api = api(member).await.map_err(|error| failed(error.cause))?;
    let nodes = khactl_kube::node::list(&api)
        .await
        .map_err(|error| failed(error.to_string()))?;
    Ok(nodes
        .iter()
        .map(|found| (found.name().to_owned(), found.kubelet_version().to_owned()))
        .collect())
}

/// The metrics of all API servers, because each counts only its own clients.
pub(super) async fn metrics(cluster: &Cluster, spec: &ValidSpec) -> Result<String, String> {
    let read = async |host: &Host| {
        let failed = |why: String| {
            format!(
                "the APIs that clients use cannot be checked on {}: {why}",
                host.name
            )
        };
        let api = api_at(
            cluster,
            SocketAddr::new(host.address, spec.control_plane.api_server.port),
        );
        let api = api.map_err(|error| failed(error.cause))?;
        api.text("/metrics")
            .await
            .map_err(|error| failed(error.to_string()))
    };
    let (state, mut all) = (cluster.state(), String::new());
    let servers: Vec<_> = state.control_planes().collect();
    for host in servers {
        all += &read(host).await?;
    }
    Ok(all)
}

/// `replaces`: the bundle is to replace that of the upgrade in progress.
async fn other_hosts(
    cluster: &Cluster,
    to: &Release,
    manifest: &Manifest,
    replaces: bool,
) -> Vec<String> {
    let request = v1::CheckBundleRequest {
        bundle: to.bundle.clone(),
        kubernetes: to.kubernetes.clone(),
        etcd: to.etcd.clone(),
        arch: manifest.arch.clone(),
        bytes: manifest.programs.values().map(|binary| binary.size).sum(),
    };
    let (state, mut calls) = (cluster.state(), Vec::new());
    for host in state.hosts_except(cluster.record.host_id) {
        let request = time::within(ANSWER_TIMEOUT, request.clone());
        calls.push(async move {
            let fault = match cluster
                .peer(host.agent_address())
                .check_bundle(request)
                .await
            {
                Ok(answer) if replaces && !answer.get_ref().follows_replacement => {
                    "its khad cannot replace the bundle of an upgrade; upgrade khactl there first"
                        .to_owned()
                }
                Ok(answer) => answer.into_inner().fault,
                Err(status) => AgentError::from_status(CONTEXT, &status).cause,
            };
            (!fault.is_empty()).then(|| format!("host {}: {fault}", host.name))
        });
    }
    join_all(calls).await.into_iter().flatten().collect()
}
