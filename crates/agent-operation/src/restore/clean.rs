//! A restore on a clean host, which becomes the first host of the cluster again.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use khactl_agent_backup::contents::{self, ArgumentFile, Contents};
use khactl_agent_backup::lineage;
use khactl_agent_backup::source::Verified;
use khactl_agent_backup::targets::credentials_name;
use khactl_agent_pki::{company, notes};
use khactl_agent_preflight::{self as preflight, argument_files};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cancellation;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::automation::Pause;
use khactl_model::carried_keys::InterruptedRotation;
use khactl_model::command::{AddToken, OperationKind};
use khactl_model::component::ComponentName;
use khactl_model::rehearsal::{self, LIMITS};
use khactl_model::spec::{ClusterSpec, Mode, TargetSpec, ValidSpec};
use khactl_model::state::Note;
use khactl_model::state::{
    ClusterState, FENCING_LEVEL, Key, Origin, PENDING_READ_KEYS, READ_KEYS, Role,
};
use khactl_pki::San;
use khactl_plan::maintenance::backup::restore::{ENDPOINT, SIGNER};
use khactl_plan::maintenance::backup::reused_address;
use khactl_plan::maintenance::keys::requested;
use khactl_plan::spec::{encryption, spec_files};
use khactl_proto::v1;
use tokio::sync::MutexGuard;
use zeroize::Zeroizing;

use super::{
    CONTEXT, VERIFY, described, point_text, require_compatible, signer_digits, unconfirmed, verify,
    warn_of_newer_data, warn_of_older_etcd,
};
use crate::progress::Progress;
use crate::rerun::{self, Params};
use crate::seed::{Prepared, Seed};
use crate::{expired_ca, init, pod_forecast, responders};

const CLUSTER: &str = "cluster";
/// The parameter that records the restored time and revision.
const RESTORED: &str = "restored";

pub(super) async fn run(
    agent: &Arc<Agent>,
    actor: &str,
    request: &v1::RestoreRequest,
    rehearsal: bool,
    guard: MutexGuard<'_, ()>,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    let requested = params(request, rehearsal).await;
    if let Some(member) = agent.member() {
        rerun::refuse_different(&member.cluster, CONTEXT, &requested)?;
    }
    let recorded = agent
        .member()
        .filter(|member| member.cluster.state().cluster.is_some());
    let resumed = recorded.is_some();
    let member = match recorded {
        Some(member) => member,
        None => create(agent, actor, request, rehearsal, requested, progress).await?,
    };
    init::follow(agent, &member, actor, guard, progress, resumed).await?;
    crate::pod_security::report(&member, progress).await;
    let state = member.cluster.state();
    let init = state.operation_of(OperationKind::Init, &member.cluster.record.host_name);
    let restored = init.and_then(|(_, init)| init.params.get(RESTORED).cloned());
    let restored =
        restored.unwrap_or_else(|| format!("cluster {}", member.cluster.record.cluster_name));
    let spec = state.readable_spec();
    let text = if rehearsal {
        format!(
            "restored a rehearsal copy of {restored}; it {LIMITS}. The API is available at https://{}. Next: \
             `(umask 077; khactl kubeconfig --ttl 12h > rehearsal.conf)`, and `khactl reset` on this host when you are done",
            spec.map(|spec| spec.api_endpoint()).unwrap_or_default()
        )
    } else {
        if let Some(warning) = member
            .cluster
            .host()
            .and_then(|host| reused_address(&state, &host))
        {
            progress.warn("vip", &warning).await;
        }
        Box::pin(super::access::bind_admins(&member.cluster, progress)).await;
        Box::pin(super::access::list_valid_tokens(&member, progress)).await;
        if let Some(spec) = &spec {
            init::warn_about_vip(progress, spec).await;
        }
        let next = spec.map(|spec| init::what_next(&member.cluster.record, &spec));
        format!("restored {restored}; {}", next.unwrap_or_default())
    };
    progress.done(&text).await;
    Ok(())
}

/// Whether the request is the rerun of an interrupted command whose restore has finished meanwhile. A second restore would discard
/// what clients have written since.
pub(super) async fn finished_unseen(
    agent: &Agent,
    cluster: &Cluster,
    request: &v1::RestoreRequest,
    rehearsal: bool,
    progress: &Progress<'_>,
) -> Result<bool, AgentError> {
    if !agent.store.is_unreported(OperationKind::Init).await? {
        return Ok(false);
    }
    let repeats = rerun::repeats(cluster, &params(request, rehearsal).await, time::wall_ms());
    if repeats {
        let text = "an interrupted command began this restore, and it has finished; nothing is restored again. \
                    To restore the backup a second time, run the command once more";
        progress.warn(VERIFY, text).await;
    } else {
        agent.store.set_unreported(None).await?;
    }
    Ok(repeats)
}

/// What a request asks for. The cluster, the signer and the content are included only if it names them.
async fn params(request: &v1::RestoreRequest, rehearsal: bool) -> Params {
    // Comments and the layout make no difference.
    let text = &request.spec_yaml;
    let spec = match preflight::parse_spec(text, None) {
        _ if text.is_empty() => "the backup's".to_owned(),
        Ok(spec) => rerun::short_digest(spec.to_yaml().as_bytes()),
        Err(_) => rerun::short_digest(text.as_bytes()),
    };
    let endpoint = request.s3.as_ref().map(|s3| s3.endpoint.clone());
    let content = rerun::fingerprint(&Path::new("/").join(&request.source)).await;
    let always = [
        (
            rerun::SOURCE,
            request.source.trim_end_matches('/').to_owned(),
        ),
        (ENDPOINT, endpoint.unwrap_or_default()),
        ("point", point_text(request)),
        ("history", request.history.clone()),
        ("spec", spec),
        (
            "self-signed",
            if request.self_signed { "yes" } else { "" }.to_owned(),
        ),
        ("rehearsal", if rehearsal { "yes" } else { "no" }.to_owned()),
    ];
    let if_named = [
        (rerun::CONTENT, content.unwrap_or_default()),
        (CLUSTER, request.cluster_id.clone()),
        (SIGNER, signer_digits(&request.signer)),
    ];
    let named = if_named.into_iter().filter(|(_, value)| !value.is_empty());
    let all = always.into_iter().chain(named);
    all.map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Verifies the backup, prepares etcd's data, and creates the cluster in the Raft log.
async fn create(
    agent: &Arc<Agent>,
    actor: &str,
    request: &v1::RestoreRequest,
    rehearsal: bool,
    mut params: Params,
    progress: &Progress<'_>,
) -> Result<Arc<Member>, AgentError> {
    let mut verified = verify(agent, None, request, progress).await?;
    if !verified.signer_checked {
        let text = format!(
            "no `--signer` was given, and anyone who knows the recipient can create an archive: compare its signer, {}, \
             with your records",
            verified.manifest.signer
        );
        progress.warn(VERIFY, &text).await;
    }
    let (backup, manifest) = (&verified.contents, &verified.manifest);
    let own_address = preflight::own_address(agent, CONTEXT)?;
    let (mut spec, file) = spec_of(request, &backup.state)?;
    for warning in preflight::spec_warnings(&spec, file) {
        progress.warn(VERIFY, &warning).await;
    }
    if rehearsal {
        spec = spec.for_rehearsal(own_address);
    }
    require_compatible(&verified, &spec)?;
    warn_of_older_etcd(&verified, &spec, progress).await;
    if !request.spec_yaml.is_empty() {
        let stored = khactl_agent_nodes::node_files::Stored::of(&backup.state, &backup.sealing);
        let replaces = " and replaces it; to keep the backup's content, move the file away";
        let mut notes;
        (spec, notes) = khactl_agent_nodes::node_files::for_new_cluster(
            CONTEXT,
            spec,
            stored.as_ref(),
            replaces,
        )?;
        notes.extend(super::node_changes::warning(&backup.state, &spec));
        for note in notes {
            progress.warn(VERIFY, &note).await;
        }
        preflight::spec_files::refuse_in_restore(CONTEXT, &agent.config, &files_in(backup), &spec)?;
    }
    let tools = Prepared::check(agent, &spec, &verified.data).await?;
    refuse_if_reachable(&backup.state, own_address, rehearsal).await?;
    if agent.member().is_none() {
        refuse_node(agent, &verified, &spec).await?;
        let checked = init::check_host(agent, &spec, file, preflight::Arrival::Resumes, CONTEXT);
        for warning in Box::pin(checked).await? {
            progress.warn(VERIFY, &warning).await;
        }
    }
    let files = backup.files_for(&spec);
    contents::refuse_different_files(CONTEXT, &files)?;
    let cluster_id = &manifest.description.cluster_id;
    params.extend([
        (CLUSTER.to_owned(), cluster_id.clone()),
        (SIGNER.to_owned(), signer_digits(&manifest.signer)),
        (RESTORED.to_owned(), described(&verified)),
        verified.origin.parameter(),
    ]);
    let live = live_encryption(backup, &spec, &files)?;
    let mut seed = seed(backup, &live, cluster_id, params)?;
    for (name, content) in lineage::inherited(&verified) {
        seed.add_secret(name, "", &content)?;
    }
    if rehearsal {
        let credentials = credentials_name("");
        seed.secrets
            .retain(|name, _| !name.starts_with(&credentials));
        seed.add_secret(rehearsal::MARKER, "", b"yes")?;
    }
    if spec.nodes.is_none() {
        seed.nodes.clear();
        seed.tokens.retain(|token| token.role != Role::Node);
    }
    if let Some(then) = backup
        .state
        .readable_spec()
        .filter(|_| spec.nodes.is_some())
    {
        let members = backup
            .state
            .hosts
            .keys()
            .filter(|name| **name != agent.config.host_name);
        let with_kubelet =
            members.filter(|name| khactl_plan::nodes::has_kubelet(&then, &backup.state, name));
        seed.removed_nodes = with_kubelet.cloned().collect();
    }
    if let Some(warning) =
        node_warning(&backup.state, &spec, &seed.removed_nodes).filter(|_| !rehearsal)
    {
        progress.warn(VERIFY, &warning).await;
    }
    for (_, warning) in khactl_plan::nodes::pools::undefined(&spec, &backup.state) {
        if spec.nodes.is_some() {
            progress.warn(VERIFY, &warning).await;
        }
    }
    if let Some(text) = khactl_plan::nodes::fencing::restore::warning(&spec, FENCING_LEVEL) {
        progress.warn(VERIFY, text).await;
        let text = "a node that joined after the backup and cannot reach this host is removed unfenced, so its stateful Pods may run \
                    twice unless it is powered off";
        progress.warn(VERIFY, text).await;
    }
    for warning in interrupted(&backup.state, &spec, seed.rotation.as_ref()) {
        progress.warn(VERIFY, &warning).await;
    }
    let names = company::host_names(&spec, (&agent.config.host_name, own_address));
    for warning in choose_cas(&mut seed, &backup.state, request.self_signed, &names)? {
        progress.warn(VERIFY, &warning).await;
    }
    if !rehearsal {
        progress.warn(VERIFY, super::access::PERMISSIONS).await;
        if let Err(error) = khactl_agent_bundle::nodes::check_spec(&spec).await {
            let text = format!(
                "the backup does not contain the node bundle, and this host needs it: {}. Until you import it, no host can become a \
                 node, and the StatefulSet Pods of a former member on this host are not kept",
                error.cause
            );
            progress.warn(VERIFY, &text).await;
        }
        let newer = warn_of_newer_data(agent, &verified, &spec, None, request, progress).await;
        verified.has_last_admins &= !newer.is_found;
        if let Some(cutoffs) = newer.cutoffs {
            let note = notes::seal(&seed.sealing, cluster_id, &cutoffs)?;
            seed.secrets.insert(note.name.clone(), note);
        }
    }
    let is_current = verified.has_last_admins;
    seed.people = super::access::restored_people(&seed.people, is_current, progress).await;
    verified.data.kept_admins = Some(seed.people.groups());
    let consequences = consequences(&verified, &spec, rehearsal);
    progress.finish(VERIFY).await;

    let data = Prepared::of(agent, &spec, verified.data, &tools, progress).await?;
    let known =
        pod_forecast::as_sole_member(&agent.config, &backup.state, &agent.config.host_name).await;
    for warning in pod_forecast::warnings(&spec, &backup.state, &data.rebuilt.pods, known).await {
        progress.warn("prepare", &warning).await;
    }
    if !request.confirmed {
        return Err(unconfirmed(consequences));
    }
    cancellation::begin().await;
    contents::write_missing_files(CONTEXT, &agent.config, &files).await?;
    argument_files::check_first_host(CONTEXT, &agent.config, &spec).await?;
    let (seed, running) = ((seed, Some(data)), agent.member());
    init::create_cluster(agent, actor, &spec, seed, running, progress).await
}

/// Removes the CAs that must be created anew, with a warning for each. A Kubernetes CA that stays must permit `names`.
fn choose_cas(
    seed: &mut Seed,
    backup: &ClusterState,
    self_signed: bool,
    names: &[San],
) -> Result<Vec<String>, AgentError> {
    let mut warnings = Vec::new();
    for key in Key::SUPPLIED {
        let asked = (self_signed && key == Key::Kubernetes)
            .then(|| "`--self-signed` leaves out the backup's Kubernetes CA".to_owned());
        if let Some(reason) = expired_ca::expiry(backup, key).or(asked) {
            seed.authorities.remove(key.name());
            warnings.push(format!(
                "{reason}, so the restored cluster gets a self-signed one; update its clients (docs/operating/company-ca.md)"
            ));
        }
    }
    // The components verify only up to the intermediate, so its issuers' constraints must not prevent a restore.
    if let Some(ca) = seed.authorities.get(Key::Kubernetes.name()) {
        company::refuse_excluded(CONTEXT, ca.own_pem(), names).map_err(|mut error| {
            "use names and addresses that the CA permits, or add `--self-signed` for a new CA; nothing was changed".clone_into(&mut error.advice);
            error
        })?;
    }
    Ok(warnings)
}

/// A member that has lost only its data still has a node agent, which the restored cluster takes over. Another node's Pods may run
/// beside the control plane only if the spec allows it.
async fn refuse_node(
    agent: &Agent,
    verified: &Verified,
    spec: &ValidSpec,
) -> Result<(), AgentError> {
    let name = agent.config.host_name.as_str();
    let allowed = verified.contents.state.hosts.contains_key(name)
        || khactl_plan::nodes::members_run_kubelets(spec);
    let own = (verified.manifest.description.cluster_id.as_str(), name);
    let checked =
        khactl_agent_nodes::local::refuse_node(CONTEXT, &agent.config, allowed.then_some(own))
            .await;
    checked.map_err(|mut error| {
        "restore on a host that is not a node, or on a former member; nothing was changed"
            .clone_into(&mut error.advice);
        error
    })
}

/// What the operator is asked to confirm.
fn consequences(verified: &Verified, spec: &ValidSpec, rehearsal: bool) -> String {
    let restored = described(verified);
    if rehearsal {
        return format!("this host would become a rehearsal copy of {restored}, which {LIMITS}");
    }
    let hosts: Vec<_> = verified.contents.state.hosts.keys().cloned().collect();
    let targets = spec
        .backup
        .iter()
        .flat_map(|backup| backup.targets.values());
    let targets: Vec<_> = targets.map(TargetSpec::location).collect();
    let targets = if targets.is_empty() {
        "it has none besides the built-in backup".to_owned()
    } else {
        targets.join(", ")
    };
    let nodes = if spec.nodes.is_some() {
        " Each of the backup's nodes that reaches this host will run the backup's Pods, and refuse the former hosts from then on."
    } else {
        ""
    };
    format!(
        "this host would become the only host of {restored}. Its former hosts ({}) must be permanently shut down. The restored \
         cluster will write to and prune its backup targets ({targets}).{nodes} To test a backup of a cluster that is still in use, add \
         `--rehearsal`",
        hosts.join(", ")
    )
}

/// What the restore does not take over of the backup's nodes.
fn node_warning(backup: &ClusterState, spec: &ValidSpec, former: &[String]) -> Option<String> {
    if spec.nodes.is_none() && !backup.nodes.records.is_empty() {
        return Some(
            "the spec has no `nodes` section, so the restored cluster refuses the backup's nodes"
                .to_owned(),
        );
    }
    (!former.is_empty()).then(|| {
        format!(
            "the Node objects of the former members ({}) are deleted, with their Pods and any labels that you set by hand",
            former.join(", ")
        )
    })
}

/// Warnings about the operations that were in progress when the backup was taken.
fn interrupted(
    backup: &ClusterState,
    spec: &ValidSpec,
    rotation: Option<&InterruptedRotation>,
) -> impl Iterator<Item = String> {
    let rotation = rotation.map(|rotation| {
        let next = if rotation.paused {
            "stays paused until `khactl certs continue`"
        } else {
            "resumes up to its next pause, and may restart the API server"
        };
        format!(
            "the backup was taken during a rotation of {}, which {next}",
            rotation.keys
        )
    });
    let upgrade = backup.upgrades.current.as_ref().map(|upgrade| {
        format!(
            "the backup was taken during the upgrade from {}, which does not resume: the restored cluster runs {}",
            upgrade.from.bundle,
            spec.control_plane.bundle.as_deref().unwrap_or_default()
        )
    });
    rotation.into_iter().chain(upgrade)
}

/// The encryption configuration that the API servers will be given.
fn live_encryption(
    backup: &Contents,
    spec: &ValidSpec,
    files: &[ArgumentFile],
) -> Result<Zeroizing<Vec<u8>>, AgentError> {
    if let Some(managed) = contents::managed_encryption(&backup.state, &backup.sealing)? {
        contents::refuse_second_encryption(CONTEXT, spec)?;
        return Ok(managed);
    }
    if let Some((_, content)) = files.iter().find(|(file, _)| file.is_encryption_config()) {
        return Ok(content.clone());
    }
    let arguments = &spec.control_plane.api_server.extra_args;
    let named = arguments.get(encryption::FLAG).map(String::as_str);
    let entry = named.and_then(|path| spec_files::at(spec, ComponentName::KubeApiserver, path));
    let content =
        entry.and_then(|entry| preflight::spec_files::content_in(&files_in(backup), entry));
    content.map_or_else(|| contents::read_encryption(CONTEXT, named), Ok)
}

fn files_in(backup: &Contents) -> preflight::spec_files::Backup<'_> {
    preflight::spec_files::Backup {
        state: &backup.state,
        sealing: &backup.sealing,
        files: &backup.files,
    }
}

/// The operator's spec or else the backup's, and its name for messages.
fn spec_of<'a>(
    request: &'a v1::RestoreRequest,
    state: &ClusterState,
) -> Result<(ValidSpec, &'a str), AgentError> {
    let (parsed, file) = if request.spec_yaml.is_empty() {
        (
            match state
                .spec_of_data()
                .filter(|_| state.upgrades.current.is_some())
            {
                Some(spec) => Ok(spec),
                None => ClusterSpec::parse_stored(state.spec_yaml().unwrap_or_default()),
            },
            "the backup's spec",
        )
    } else {
        (
            preflight::parse_spec(&request.spec_yaml, Some(state)),
            request.spec_file.as_str(),
        )
    };
    let spec = parsed.map_err(|problems| preflight::spec_error(&problems, file, CONTEXT))?;
    if spec.control_plane.mode != Mode::Managed {
        return Err(AgentError::new(
            codes::BACKUP_UNSUPPORTED_HERE,
            CONTEXT,
            "the spec is in external mode",
            "use a spec in managed mode",
        ));
    }
    // A file that was generated for the restore cannot know these settings.
    let spec = match state.readable_spec() {
        Some(earlier) => spec
            .with_addons_of(&earlier)
            .with_addon_versions_of(&earlier)
            .with_containerd_of(&earlier)
            .with_flags_of(&earlier)
            .with_defaults_of(&earlier),
        None => spec,
    };
    Ok((spec, file))
}

/// Refuses the restore if a former host still answers. A partitioned one cannot be detected.
async fn refuse_if_reachable(
    state: &ClusterState,
    own: IpAddr,
    rehearsal: bool,
) -> Result<(), AgentError> {
    let others = state.hosts.values().filter(|host| host.address != own);
    let answers = join_all(others.map(|host| responders::at(state, host, own))).await;
    let reachable: Vec<String> = answers
        .iter()
        .filter_map(|found| found.stranger(None))
        .collect();
    if reachable.is_empty() {
        return Ok(());
    }
    // Those hosts may have the only copy of everything since the backup.
    let advice = if rehearsal {
        "isolate this host from them, with a separate network or a firewall, and leave them running; nothing was changed"
    } else {
        "restore on one of them instead, or power them off and keep their disks until you have verified the restored cluster. To \
         test the backup, use `--rehearsal` on a host that is isolated from them; nothing was changed"
    };
    Err(AgentError::new(
        codes::FORMER_HOST_RESPONDS,
        CONTEXT,
        format!(
            "some of the cluster's former hosts are still running: {}",
            reachable.join("; ")
        ),
        advice,
    ))
}

/// `live` is the encryption configuration that the API servers will be given.
fn seed(
    contents: &Contents,
    live: &[u8],
    cluster_id: &str,
    params: Params,
) -> Result<Seed, AgentError> {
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
        params,
        cluster_id: cluster_id.to_owned(),
        sealing: contents.sealing.clone(),
        authorities: state.authorities.clone(),
        secrets: state.secrets.clone(),
        rotation: InterruptedRotation::of(state),
        origin: Some(Origin {
            // Must be later than any earlier restore, even if the clock is behind.
            restored_at_ms: now_ms.max(earlier.map_or(1, |origin| origin.restored_at_ms + 1)),
            former_hosts,
        }),
        tokens: tokens.collect(),
        nodes: state.restorable_nodes(),
        removed_nodes: Vec::new(),
        maintenance: state.restorable_maintenance(),
        pools: state.nodes.pools.clone(),
        manifests: state.manifests.sets.clone(),
        people: state.people.clone(),
    };
    let pause = Pause::secret_name();
    let dropped = [READ_KEYS, PENDING_READ_KEYS, rehearsal::MARKER, &pause];
    seed.secrets
        .retain(|name, _| !dropped.contains(&name.as_str()));
    // This record refers to the backup's journal, which does not carry over.
    if let Some(request) = seed.secrets.get_mut(requested::SECRET) {
        let keys = [requested::remaining(state), state.rotating()].concat();
        request.public_pem = requested::record(&ClusterState::default(), &keys, now_ms);
    }
    let restored = contents.encryption()?;
    // Segments may hold Secrets under the next key, and an abort of the rotation would discard it.
    let may_discard = state.next_key(Key::Encryption).is_some();
    if contents::add_read_keys(live, &restored)?.1 || may_discard {
        seed.add_secret(READ_KEYS, "", &restored)?;
    }
    Ok(seed)
}
