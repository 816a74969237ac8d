//! The part of an upgrade for the pools that have a bundle of their own.

use std::collections::BTreeMap;

use khactl_agent_bundle as bundle;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_host::bundle::host_arch;
use khactl_model::command::Command;
use khactl_model::state::{ClusterState, PoolCommand, Release};
use khactl_model::upgrade_plan::{PlannedStep, UpgradePlan};
use khactl_proto::v1;

use super::nodes::{beside, first_fitting};
use super::{CONTEXT, checks};

struct Choice {
    pool: String,
    present: String,
    /// `None` if the pool has no nodes, and this member lacks its bundle.
    arch: Option<String>,
    /// `None` if there is no bundle of the new version.
    next: Option<String>,
}

/// For each pool the requested bundle, or else one of the new version: the one chosen earlier, the present one, or one beside the
/// new bundle. The last applies only to another architecture: any other pool has its own bundle for a reason that khactl does not know.
async fn choose(
    state: &ClusterState,
    request: &v1::UpgradeRequest,
    to: &Release,
) -> Result<Vec<Choice>, AgentError> {
    let section = state.readable_spec().and_then(|spec| spec.nodes.clone());
    let own: BTreeMap<_, _> = section
        .as_ref()
        .map(|section| section.pool_bundles().collect())
        .unwrap_or_default();
    let requested = &request.pool_bundles;
    if let Some(pool) = requested
        .keys()
        .find(|pool| !own.contains_key(pool.as_str()))
    {
        return Err(AgentError::new(
            codes::POOL_WITHOUT_BUNDLE,
            CONTEXT,
            format!("spec.nodes.pools has no pool {pool:?} with a bundle of its own"),
            "leave out `--pool-bundle` for it; a pool without its own bundle follows `--node-bundle`",
        ));
    }
    let mut choices = Vec::new();
    for (pool, present) in own {
        let node = state.nodes.pools.nodes_in(pool).next();
        let arch = if let Some((_, arch)) = node {
            Some(arch.to_owned())
        } else {
            let found = bundle::nodes::digest(present).await;
            found.map(|(_, manifest)| manifest.arch)
        };
        let next = if let Some(directory) = requested.get(pool) {
            Some(checks::normalized(directory)?)
        } else {
            let mut candidates = Vec::from_iter(state.nodes.pools.next_bundles.get(pool).cloned());
            candidates.push(present.to_owned());
            if arch.as_deref().is_some_and(|arch| arch != host_arch()) {
                candidates.extend(beside(to).await);
            }
            first_fitting(candidates, to, arch.as_deref()).await
        };
        choices.push(Choice {
            pool: pool.to_owned(),
            present: present.to_owned(),
            arch,
            next,
        });
    }
    Ok(choices)
}

/// Adds a step for each pool to a plan, or says why there is none.
pub(super) async fn extend(
    state: &ClusterState,
    request: &v1::UpgradeRequest,
    plan: &mut UpgradePlan,
) -> Result<(), AgentError> {
    for choice in choose(state, request, &plan.to).await? {
        super::nodes::warn_of_patches(choice.next.as_ref().unwrap_or(&choice.present), plan).await;
        let (pool, present, version) = (choice.pool, choice.present, &plan.to.kubernetes);
        match choice.next {
            Some(directory) if directory == present => {}
            Some(directory) if plan.from.bundle == plan.to.bundle => {
                let requested = request.pool_bundles.contains_key(&pool);
                let list = if requested { &mut plan.blockers } else { &mut plan.warnings };
                list.push(format!(
                    "to upgrade only pool {pool}, set spec.nodes.pools.{pool}.bundle to {directory} with `khactl config edit`"
                ));
            }
            Some(directory) => match bundle::nodes::check(&directory, version, choice.arch.as_deref()).await {
                Ok(manifest) => plan.steps.push(PlannedStep {
                    name: format!("nodes/{pool}"),
                    text: format!("drain each node of pool {pool}, and move it to the kubelet {} from {directory}", manifest.kubernetes),
                    reversible: false,
                }),
                Err(error) => plan.blockers.push(format!("pool {pool}: {}; {}", error.cause, error.advice)),
            },
            None => {
                let found = bundle::nodes::digest(&present).await;
                let advice = format!("name a node bundle of {version} with `--pool-bundle {pool}=DIR`");
                // The check of the running kubelets does not cover the nodes that join later.
                match found.and_then(|(_, manifest)| bundle::nodes::check_skew(&present, &manifest, version).err()) {
                    Some(error) => plan.blockers.push(format!("pool {pool}: {}; {advice}", error.cause)),
                    None => plan.warnings.push(format!("pool {pool} stays on {present}; {advice}")),
                }
            }
        }
    }
    Ok(())
}

/// The command that records the pools' bundles of the upgrade, which the other members then fetch.
pub(super) async fn record(
    cluster: &Cluster,
    request: &v1::UpgradeRequest,
    to: &Release,
) -> Result<Option<Command>, AgentError> {
    let (state, mut directories) = (cluster.state(), BTreeMap::new());
    for choice in choose(&state, request, to).await? {
        if let Some(directory) = choice.next.filter(|next| *next != choice.present) {
            bundle::nodes::check(&directory, &to.kubernetes, choice.arch.as_deref()).await?;
            directories.insert(choice.pool, directory);
        }
    }
    let changes = directories != state.nodes.pools.next_bundles;
    Ok(changes.then(|| PoolCommand::SetNextBundles { directories }.into()))
}
