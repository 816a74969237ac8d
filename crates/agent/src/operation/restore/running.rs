//! A restore on a running cluster: this host stages the data and begins the operation, which the leader drives.

use khactl_backup::Point;
use khactl_model::command::{Command, OperationKind};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{GENERATION, Key, OperationState, PENDING_READ_KEYS, READ_KEYS, STOP};
use khactl_plan::encryption::{self, storage_prefix};
use khactl_plan::features::requirement;
use khactl_proto::v1;
use std::collections::BTreeMap;
use tokio::sync::MutexGuard;

use super::{DOING, VERIFY, described, point, require_compatible, unconfirmed, verify};
use crate::backup::contents::{self, Contents};
use crate::backup::{create, etcd_data, managed_spec};
use crate::operation::follow::Follower;
use crate::operation::progress::Progress;
use crate::operation::seed::Prepared;
use crate::operation::{LOG_TIMEOUT, applied};
use crate::pki::issue;
use crate::refused::Refused;
use crate::state::agent::Agent;
use crate::state::features;
use crate::state::node::Node;
use crate::time;

const SOURCE: &str = "source";
const POINT: &str = "point";
/// So many Nodes are named in a warning.
const NODES_NAMED: usize = 20;

pub(super) async fn run(
    agent: &Agent,
    node: &Node,
    actor: &str,
    request: &v1::RestoreRequest,
    one: MutexGuard<'_, ()>,
    progress: &Progress<'_>,
) -> Result<(), Refused> {
    let point = match point(request) {
        Point::Latest => "latest".to_owned(),
        Point::Time(at_ms) => time::utc_text(at_ms),
        Point::Revision(revision) => format!("revision {revision}"),
    };
    let params = BTreeMap::from([
        (SOURCE.to_owned(), request.source.clone()),
        (POINT.to_owned(), point),
    ]);
    let state = node.state();
    let same = state.running(OperationKind::Restore).filter(|(_, known)| {
        params
            .iter()
            .all(|(name, value)| known.params.get(name) == Some(value))
    });
    let (id, text) = match same {
        Some((id, _)) => (id, "restored the backup".to_owned()),
        None => begin(agent, node, actor, request, params, progress).await?,
    };
    drop(one);
    let followed = Follower::new(node, progress, id, same.is_some())
        .steps_from(STOP)
        .await;
    let state = node.state();
    if let Some(failed) = state
        .operations
        .get(&id)
        .filter(|known| known.state == OperationState::Failed)
    {
        let generation = failed
            .params
            .get(GENERATION)
            .and_then(|text| text.parse().ok());
        if let Some(generation) = generation {
            etcd_data::unstage(&agent.config, generation);
        }
    }
    followed?;
    progress.done(&text).await;
    Ok(())
}

/// Gives the operation's id, and what to say when it is done.
async fn begin(
    agent: &Agent,
    node: &Node,
    actor: &str,
    request: &v1::RestoreRequest,
    mut params: BTreeMap<String, String>,
    progress: &Progress<'_>,
) -> Result<(u64, String), Refused> {
    let generation = etcd_data::new_generation();
    params.insert(GENERATION.to_owned(), generation.to_string());
    let command = Command::BeginOperation {
        kind: OperationKind::Restore,
        host_name: node.member.host_name.clone(),
        params,
    };
    features::require(node, DOING, requirement(&command)).await?;
    let spec = managed_spec(DOING, &node.state())?;
    create::require_control_plane(DOING, node)?;
    if !request.spec_yaml.is_empty() {
        let advice = "omit `--file`, and change the spec with `khactl config apply`";
        return Err(Refused::new(
            "KHA2527",
            DOING,
            "a restore on a running cluster keeps its spec",
            advice,
        ));
    }
    refuse_other_restore(node)?;
    let verified = verify(agent, Some(node), request, progress).await?;
    require_compatible(&verified, &spec)?;
    let read_keys = read_keys(node, &spec, &verified.contents)?;
    let tools = Prepared::check(agent, &spec, &verified.data).await?;
    let restored = described(&verified);
    if !request.confirmed {
        return Err(unconfirmed(format!(
            "this would restore {restored}. Every later change to Kubernetes objects is lost, and the API is unavailable meanwhile"
        )));
    }
    progress.finish(VERIFY).await;

    let data = Prepared::of(agent, &spec, verified.data, &tools, progress).await?;
    warn_of_newer_nodes(node, &spec, &data.rebuilt.nodes, progress).await;
    etcd_data::stage(&agent.config, &data.rebuilt.member, generation).await?;
    let begun = async {
        node.barrier().await?;
        refuse_other_restore(node)?;
        // One that has committed may be the very reason for this one.
        if let Some((id, _)) = node.state().running(OperationKind::Restore) {
            node.propose(actor, khactl_plan::operation::supersede_restore(id))
                .await?;
        }
        node.propose(actor, read_keys).await?;
        node.propose(actor, command).await
    };
    let id = begun.await.map_err(|refused| {
        // Where the outcome is unknown, the operation may have begun and need the data.
        if refused.kind == tonic::Code::FailedPrecondition {
            etcd_data::unstage(&agent.config, generation);
        }
        refused.while_doing(DOING)
    })?;
    applied(node, DOING, LOG_TIMEOUT, |state| {
        state.operations.contains_key(&id)
    })
    .await?;
    Ok((id, format!("restored {restored}")))
}

fn refuse_other_restore(node: &Node) -> Result<(), Refused> {
    let state = node.state();
    let (wrong, advice) = match state.uncommitted_restore() {
        Some((id, _)) => (
            format!("operation {id}, another restore, is still running"),
            format!("wait until it has finished, or run `khactl operation abort {id}`"),
        ),
        None if state.restore_needs_rollback() => (
            "another restore is being rolled back".to_owned(),
            "try again shortly".to_owned(),
        ),
        None => return Ok(()),
    };
    Err(Refused::new("KHA2352", DOING, wrong, advice))
}

/// Stores the backup's encryption keys for the commit, or that the cluster has them all.
fn read_keys(node: &Node, spec: &ValidSpec, backup: &Contents) -> Result<Command, Refused> {
    let named = spec
        .control_plane
        .api_server
        .extra_args
        .get(encryption::FLAG);
    let (state, restored) = (node.state(), backup.encryption()?);
    let live = match contents::managed_encryption(&state, &node.sealing())? {
        Some(managed) => managed,
        None => contents::read_encryption(DOING, named.map(String::as_str))?,
    };
    // A rotation may be about to drop a key that the backup needs.
    let rotates = state.second_key(Key::Encryption).is_some();
    let mut secret = issue::seal(
        &node.sealing(),
        &node.member.cluster_id,
        READ_KEYS,
        &restored,
    )?;
    PENDING_READ_KEYS.clone_into(&mut secret.name);
    if !contents::add_read_keys(&live, &restored)?.1 && !rotates {
        secret.sealed.clear();
    }
    Ok(Command::SetSecret(secret))
}

/// A kubelet registers its Node only when it starts.
async fn warn_of_newer_nodes(
    node: &Node,
    spec: &ValidSpec,
    restored: &[String],
    progress: &Progress<'_>,
) {
    let live = async {
        create::etcd(DOING, node)
            .ok()?
            .keys(&format!("{}minions/", storage_prefix(spec)?))
            .await
            .ok()
    };
    let mut newer = live.await.unwrap_or_default();
    newer.retain(|name| !restored.contains(name));
    let count = newer.len();
    newer.truncate(NODES_NAMED);
    if count > 0 {
        let text = format!(
            "{count} Nodes are not in the backup; restart their kubelets afterwards, so that they register again: {}",
            newer.join(", ")
        );
        progress.warn("prepare", &text).await;
    }
}
