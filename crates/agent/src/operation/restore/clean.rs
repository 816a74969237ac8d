//! A restore on a clean host, which becomes the first host of the cluster again.

use futures::future::join_all;
use khactl_model::command::AddToken;
use khactl_model::spec::{ClusterSpec, Mode, ValidSpec};
use khactl_model::state::{ClusterState, Origin, PENDING_READ_KEYS, READ_KEYS};
use khactl_plan::argument_files::uses;
use khactl_plan::backup::reused_address;
use khactl_plan::encryption;
use khactl_proto::v1;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::MutexGuard;

use super::{DOING, VERIFY, described, require_compatible, unconfirmed, verify};
use crate::backup::contents::{self, Contents};
use crate::operation::progress::Progress;
use crate::operation::seed::{Prepared, Seed};
use crate::operation::{init, recover};
use crate::preflight::{self, argument_files};
use crate::refused::Refused;
use crate::state::agent::Agent;
use crate::state::node::Node;
use crate::time;

pub(super) async fn run(
    agent: &Arc<Agent>,
    actor: &str,
    request: &v1::RestoreRequest,
    one: MutexGuard<'_, ()>,
    progress: &Progress<'_>,
) -> Result<(), Refused> {
    let (node, restored) = match agent.node().filter(|node| node.state().cluster.is_some()) {
        Some(node) => (node, None),
        None => create(agent, actor, request, progress)
            .await
            .map(|(node, text)| (node, Some(text)))?,
    };
    init::follow(agent, &node, actor, one, progress, restored.is_none()).await?;
    let state = node.state();
    if let Some(warning) = node.host().and_then(|host| reused_address(&state, &host)) {
        progress.warn("vip", &warning).await;
    }
    let next = state
        .readable_spec()
        .map(|spec| init::what_next(&node, &spec))
        .unwrap_or_default();
    let restored = restored.unwrap_or_else(|| format!("cluster {}", node.member.cluster_name));
    progress.done(&format!("restored {restored}; {next}")).await;
    Ok(())
}

/// Up to a state in the log. Gives a description of what was restored.
async fn create(
    agent: &Arc<Agent>,
    actor: &str,
    request: &v1::RestoreRequest,
    progress: &Progress<'_>,
) -> Result<(Arc<Node>, String), Refused> {
    let verified = verify(agent, None, request, progress).await?;
    if request.signer.is_empty() {
        let text = format!(
            "no `--signer` was given, and anyone who knows the recipient can create an archive: compare its signer, {}, \
             with your records",
            verified.manifest.signer
        );
        progress.warn(VERIFY, &text).await;
    }
    let state = Arc::clone(&verified.contents.state);
    let (spec, file) = spec_of(request, &state)?;
    require_compatible(&verified, &spec)?;
    let tools = Prepared::check(agent, &spec, &verified.data).await?;
    refuse_living(&state, preflight::own_address(agent, DOING)?).await?;
    if agent.node().is_none() {
        init::check_host(agent, &spec, file, DOING).await?;
    }
    let mut files = verified.contents.files.clone();
    let used = uses(&spec);
    files.retain(|(file, _)| used.contains(file));
    contents::refuse_different_files(DOING, &files)?;
    let named = spec
        .control_plane
        .api_server
        .extra_args
        .get(encryption::FLAG);
    let live = match files.iter().find(|(file, _)| file.is_encryption_config()) {
        Some((_, content)) => content.clone(),
        None => contents::read_encryption(DOING, named.map(String::as_str))?,
    };
    let managed = contents::managed_encryption(&state, &verified.contents.sealing)?;
    if managed.is_some() {
        contents::refuse_second_encryption(DOING, &spec)?;
    }
    let seed = seed(
        &verified.contents,
        &managed.unwrap_or(live),
        &verified.manifest.description.cluster_id,
    )?;
    let restored = described(&verified);
    if !request.confirmed {
        let hosts = state.hosts.keys().cloned().collect::<Vec<_>>().join(", ");
        return Err(unconfirmed(format!(
            "this host would become the only host of {restored}. Its former hosts ({hosts}) must be permanently shut down"
        )));
    }
    progress.finish(VERIFY).await;

    let data = Prepared::of(agent, &spec, verified.data, &tools, progress).await?;
    contents::write_missing_files(DOING, &agent.config, &files).await?;
    argument_files::check_first_host(DOING, &agent.config, &spec).await?;
    let node = init::found(
        agent,
        actor,
        &spec,
        (seed, Some(data)),
        agent.node(),
        progress,
    )
    .await?;
    Ok((node, restored))
}

/// The operator's spec or else the backup's, and its name for messages.
fn spec_of<'a>(
    request: &'a v1::RestoreRequest,
    state: &ClusterState,
) -> Result<(ValidSpec, &'a str), Refused> {
    let (parsed, file) = if request.spec_yaml.is_empty() {
        (
            match state
                .spec_of_data()
                .filter(|_| state.upgrades.current.is_some())
            {
                Some(spec) => Ok(spec),
                None => ClusterSpec::parse_in_force(state.spec_yaml().unwrap_or_default()),
            },
            "the backup's spec",
        )
    } else {
        (
            preflight::parse_spec(&request.spec_yaml, Some(state)),
            request.spec_file.as_str(),
        )
    };
    let spec = parsed.map_err(|problems| preflight::spec_refused(&problems, file, DOING))?;
    if spec.control_plane.mode != Mode::Managed {
        return Err(Refused::new(
            "KHA2532",
            DOING,
            "the spec is in external mode",
            "use a spec in managed mode",
        ));
    }
    Ok((spec, file))
}

/// Nobody can tell a lost host from one that is cut off, but one that answers is not lost.
async fn refuse_living(state: &ClusterState, own: IpAddr) -> Result<(), Refused> {
    let others = state.hosts.values().filter(|host| host.address != own);
    let answers = join_all(others.map(|host| recover::answers(host, true))).await;
    let living: Vec<String> = answers.into_iter().flatten().collect();
    if living.is_empty() {
        return Ok(());
    }
    Err(Refused::new(
        "KHA2522",
        DOING,
        format!(
            "some of the cluster's former hosts are still running: {}",
            living.join(", ")
        ),
        "restore on one of them instead, or run `khactl reset --force` on them or shut them down; nothing was changed",
    ))
}

/// `live` is the encryption configuration that the API servers will be given.
fn seed(contents: &Contents, live: &[u8], cluster_id: &str) -> Result<Seed, Refused> {
    let (state, now_ms) = (&contents.state, time::wall_ms());
    let earlier = state.backups.origin.as_ref();
    let mut former_hosts = earlier
        .map(|origin| origin.former_hosts.clone())
        .unwrap_or_default();
    former_hosts.extend(
        state
            .hosts
            .values()
            .map(|host| (host.name.clone(), host.address)),
    );
    let usable = state
        .tokens
        .values()
        .filter(|token| !token.revoked && token.uses_left > 0 && token.expires_at_ms > now_ms);
    let tokens = usable.cloned().map(|token| AddToken {
        id: token.id,
        secret_hash: token.secret_hash,
        role: token.role,
        host_name: token.host_name,
        expires_at_ms: token.expires_at_ms,
        uses: token.uses_left,
    });
    let mut seed = Seed {
        source: format!("restore of {cluster_id}"),
        cluster_id: cluster_id.to_owned(),
        sealing: contents.sealing.clone(),
        authorities: state.authorities.clone(),
        secrets: state.secrets.clone(),
        origin: Some(Origin {
            // Later than an earlier restore, whatever the clock says.
            restored_at_ms: now_ms.max(earlier.map_or(1, |origin| origin.restored_at_ms + 1)),
            former_hosts,
        }),
        tokens: tokens.collect(),
        manifests: state.manifests.sets.clone(),
    };
    seed.secrets
        .retain(|name, _| name != READ_KEYS && name != PENDING_READ_KEYS);
    let restored = contents.encryption()?;
    if contents::add_read_keys(live, &restored)?.1 {
        seed.add_secret(READ_KEYS, "", &restored)?;
    }
    Ok(seed)
}
