//! Moves a node between pools, and checks that a new spec fits the pools' nodes and tokens.

use khactl_agent_bundle as bundle;
use khactl_agent_nodes as nodes;
use khactl_agent_pki::issue;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::spec::{ClusterSpec, NodesSpec};
use khactl_model::state::{ClusterState, Placement, PoolCommand};
use khactl_plan::nodes::pools::{move_note, users};
use khactl_proto::v1;

pub const MOVE: &str = "move a node";

/// `spec.nodes`, if it has the pool.
pub fn require<'a>(
    context: &str,
    spec: &'a ClusterSpec,
    pool: Option<&str>,
) -> Result<&'a NodesSpec, AgentError> {
    let section = spec.nodes.as_ref();
    let section = section.ok_or_else(|| nodes::disabled(context))?;
    let Some(unknown) = pool.filter(|pool| !section.pools.contains_key(*pool)) else {
        return Ok(section);
    };
    Err(AgentError::new(
        codes::POOL_UNKNOWN,
        context,
        format!("spec.nodes.pools has no pool {unknown:?}"),
        "use a pool from `khactl config show`, or add it with `khactl config edit`",
    ))
}

/// Refuses a bundle that the node cannot run.
async fn require_arch(
    context: &str,
    directory: &str,
    (name, arch): (&str, &str),
) -> Result<(), AgentError> {
    let bundle = bundle::nodes::require(context, directory).await?;
    if bundle.arch == arch {
        return Ok(());
    }
    Err(AgentError::new(
        codes::POOL_WRONG_ARCHITECTURE,
        context,
        format!(
            "{name} has the architecture {arch}, and would get the bundle {directory}, which is for {}",
            bundle.arch
        ),
        format!("the node's pool needs a bundle for {arch}; nothing was changed"),
    ))
}

/// Refuses a spec that drops a pool which is in use, or gives a pool's nodes a bundle of another architecture.
pub(super) async fn check_change(
    context: &str,
    state: &ClusterState,
    present: &ClusterSpec,
    next: &ClusterSpec,
) -> Result<(), AgentError> {
    let bundle_in = |spec: &ClusterSpec, pool: &str| {
        let section = require(context, spec, Some(pool)).ok()?;
        Some(section.bundle_for(Some(pool)).to_owned())
    };
    for pool in present.pool_names() {
        if bundle_in(next, pool).is_none()
            && let Some(users) = users(state, pool, time::wall_ms())
        {
            return Err(AgentError::new(
                codes::POOL_IN_USE,
                context,
                format!("spec.nodes.pools.{pool} cannot be removed, because it has {users}"),
                "first move its nodes with `khactl node move`, and revoke its tokens with `khactl token revoke`; nothing was changed",
            ));
        }
    }
    let pools: Vec<_> = next.pool_names().collect();
    for pool in pools {
        let before = bundle_in(present, pool);
        let changed = bundle_in(next, pool).filter(|directory| Some(directory) != before.as_ref());
        // All nodes of a pool have one architecture.
        let node = state.nodes.pools.nodes_in(pool).next();
        if let Some((directory, node)) = changed.zip(node) {
            require_arch(context, &directory, node).await?;
        }
    }
    Ok(())
}

pub async fn move_node(
    cluster: &Cluster,
    actor: &str,
    request: &v1::MoveNodeRequest,
) -> Result<v1::MoveNodeResponse, AgentError> {
    cluster.barrier().await?;
    let (state, name) = (cluster.state(), request.name.as_str());
    let spec = issue::spec_of(&state)?;
    let pool = Some(request.pool.as_str()).filter(|pool| !pool.is_empty());
    let section = require(MOVE, &spec, pool)?;
    state
        .require_poolable(name)
        .map_err(|refused| AgentError::refused(MOVE, refused))?;
    if state.pool_of(name) == pool {
        return Ok(v1::MoveNodeResponse::default());
    }
    let arch = if let Some(placed) = state.nodes.pools.nodes.get(name) {
        placed.arch.clone()
    } else {
        bundle::nodes::require(MOVE, &section.bundle).await?.arch
    };
    require_arch(MOVE, section.bundle_for(pool), (name, &arch)).await?;
    let command = PoolCommand::Move {
        name: name.to_owned(),
        to: pool.map(|pool| Placement {
            pool: pool.to_owned(),
            arch,
        }),
    };
    let moved = cluster.propose(actor, command.into()).await;
    moved.map_err(|error| error.with_context(MOVE))?;
    let configs = bundle::nodes::Found::of(&spec).await.configs(&spec);
    Ok(v1::MoveNodeResponse {
        changed: true,
        drains: configs.of(&state, name) != configs.for_pool(pool),
        notes: move_note(&state).into_iter().collect(),
    })
}
