//! `khactl init`: this host becomes the first of a new cluster.
//!
//! ```text
//! check ─ authorities ─ consensus ─ record ─ certificates ─ etcd ─ kube-apiserver ─ … ─ vip
//!         └ sealed on disk until they are in the Raft log
//! ```
//! In external mode nothing stands between `record` and `khavip`.
//!
//! There is no Raft journal before the first entry, so `Bootstrap` persists, sealed, whatever a rerun must reuse.

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_backup::etcd_data;
use khactl_agent_lifecycle::post_removal;
use khactl_agent_preflight as preflight;
use khactl_agent_preflight::{Arrival, argument_files, external, flags, spec_files};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::{Cluster, raft_error};
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::member_record::{MemberRecord, RaftTiming};
use khactl_agent_state::{cancellation, features, manifests};
use khactl_errors::codes;
use khactl_model::command::{Command, CreateCluster, INIT_ON_RECORD, OperationKind};
use khactl_model::spec::{ClusterSpec, Mode, ValidSpec};
use khactl_model::state::{ClusterState, OperationState, RecordCommand, TurnCommand};
use khactl_plan::failover::reachability;
use khactl_plan::operation::API_AT_VIP;
use khactl_proto::v1;
use khactl_raft::Peer;
use tokio::sync::MutexGuard;

use super::follow::Follower;
use super::import::Import;
use super::progress::Progress;
use super::rerun::{self, Params};
use super::seed::{Prepared, Seed};
use super::{caught_up, company_ca, lock_membership, own_operation, resumable};
use crate::ProgressSender;
use crate::bootstrap::Bootstrap;

const CONTEXT: &str = "initialize a cluster";
/// A group of one elects itself within a second.
pub(super) const LOG_TIMEOUT: Duration = Duration::from_secs(10);
/// Keeps an entry well below Raft's size limit.
const NODES_PER_ENTRY: usize = 1_000;

/// Runs or resumes `init`. `ca` is the chain and the key of an existing Kubernetes CA.
///
/// # Errors
/// A check or a step failed. The command can safely be run again.
pub async fn run(
    agent: &Arc<Agent>,
    actor: &str,
    request: &v1::InitRequest,
    ca: Option<(&str, &str)>,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    progress.begin("check").await;
    let guard = lock_membership(agent, &progress, CONTEXT).await?;
    post_removal::refuse(agent, CONTEXT)?;
    let spec = parse(agent, &request.spec_yaml, &request.file)?;
    for warning in preflight::spec_warnings(&spec, &request.file) {
        progress.warn("check", &warning).await;
    }
    for found in preflight::bundle::support(&spec) {
        if !found.code.is_empty() {
            let text = format!("{} ({}); {}", found.finding, found.code, found.cure);
            progress.warn("check", &text).await;
        }
    }
    let mut params = Import::params(request).await;
    let import = Import::read(agent, request, &params, &spec)?;
    let spec = if let Some(import) = &import {
        import.spec().clone()
    } else {
        let state = agent.member().map(|member| member.cluster.state());
        preflight::with_defaults(spec, state.as_deref())
    };
    let stored = agent.member().and_then(|member| {
        khactl_agent_nodes::node_files::Stored::of(
            &member.cluster.state(),
            &member.cluster.sealing(),
        )
    });
    let stays =
        ", which stays; to replace it, run `khactl config apply -f cluster.yaml` afterwards";
    let (spec, notes) =
        khactl_agent_nodes::node_files::for_new_cluster(CONTEXT, spec, stored.as_ref(), stays)?;
    for note in notes {
        progress.warn("check", &note).await;
    }
    let ca = match ca {
        Some(supplied) => Some(company_ca::for_init(agent, &spec, supplied, &progress).await?),
        None => None,
    };
    let digest = ca
        .as_ref()
        .map(|ca| rerun::short_digest(ca.certificate_pem().as_bytes()));
    params.insert(rerun::CA.to_owned(), digest.clone().unwrap_or_default());
    let unreported = agent.store.is_unreported(OperationKind::Init).await?;
    let member = match agent.member() {
        Some(member) => {
            resume_consensus(&member.cluster).await?;
            may_resume(
                &member.cluster.state(),
                &member.cluster.record,
                &spec,
                unreported,
            )?;
            // The check above fails fast without a quorum. Repeat it on the up-to-date state.
            caught_up(&member.cluster, CONTEXT, LOG_TIMEOUT).await?;
            may_resume(
                &member.cluster.state(),
                &member.cluster.record,
                &spec,
                unreported,
            )?;
            rerun::refuse_different(&member.cluster, CONTEXT, &params)?;
            Some(member)
        }
        None => None,
    };
    let resumed = member.is_some();
    if member.is_none() {
        spec_files::refuse_faults(CONTEXT, &agent.config, None, &spec)?;
        spec_files::refuse_overrides(CONTEXT, &agent.config, None, &spec)?;
        khactl_agent_nodes::local::refuse_node(CONTEXT, &agent.config, None).await?;
        let arrival = if import.is_some() {
            Arrival::Resumes
        } else {
            Arrival::Creates
        };
        let warnings = Box::pin(check_host(agent, &spec, &request.file, arrival, CONTEXT)).await?;
        khactl_agent_bundle::nodes::check_spec(&spec).await?;
        for warning in warnings {
            progress.warn("check", &warning).await;
        }
        if import.is_none() {
            argument_files::check_first_host(CONTEXT, &agent.config, &spec).await?;
        }
    }
    progress.finish("check").await;

    let member = match (member, import) {
        (Some(member), _) if member.cluster.state().cluster.is_some() => member,
        (member, Some(import)) => {
            let (seed, data) = Box::pin(import.prepare(agent, &progress)).await?;
            create_cluster(agent, actor, &spec, (seed, Some(data)), member, &progress).await?
        }
        (member, None) => {
            let mut seed = Seed::new(Params::new())?;
            if let Some((ca, digest)) = ca.zip(digest) {
                seed.params.insert(rerun::CA.to_owned(), digest);
                seed.add_ca(ca.name(), ca.certificate_pem(), &ca.key_pem())?;
            }
            create_cluster(agent, actor, &spec, (seed, None), member, &progress).await?
        }
    };
    follow(agent, &member, actor, guard, &progress, resumed).await?;
    super::pod_security::report(&member, &progress).await;
    warn_about_vip(&progress, &spec).await;
    progress
        .done(&what_next(&member.cluster.record, &spec))
        .await;
    Ok(())
}

/// The first entry may be in the log and not applied yet. Once it is, the group may have grown, and must not be created again.
pub(super) async fn resume_consensus(cluster: &Cluster) -> Result<(), AgentError> {
    if cluster.record.is_bootstrap_host() && cluster.state().cluster.is_none() {
        let initialized = cluster.raft.initialize(&me(&cluster.record)).await;
        initialized.map_err(|error| raft_error("start Raft", &error))?;
    }
    Ok(())
}

/// Refuses a host that cannot run that spec, and otherwise returns warnings. The files that its arguments name are not checked.
pub(super) async fn check_host(
    agent: &Agent,
    spec: &ValidSpec,
    file: &str,
    arrival: Arrival,
    context: &str,
) -> Result<Vec<String>, AgentError> {
    let warnings = preflight::admit_first_host(agent, spec, file, arrival, context).await?;
    flags::refuse_unknown(context, spec, &flags::all_of(spec), &agent.digests).await?;
    Ok(warnings)
}

/// Follows the init operation from the cluster's creation until the API is available at the VIP.
pub(super) async fn follow(
    agent: &Agent,
    member: &Member,
    actor: &str,
    guard: MutexGuard<'_, ()>,
    progress: &Progress<'_>,
    resumed: bool,
) -> Result<(), AgentError> {
    cancellation::begin().await;
    Bootstrap::forget(agent).await?;
    agent
        .store
        .set_unreported(Some(OperationKind::Init))
        .await?;
    let id = own_operation(&member.cluster, CONTEXT, actor, OperationKind::Init).await?;
    drop(guard);
    Follower::new(member, progress, id, resumed)
        .steps_from(INIT_ON_RECORD)
        .await?;
    if progress.has_client() {
        agent.store.set_unreported(None).await?;
    }
    Ok(())
}

/// A routed VIP may not be announced, and in external mode the API servers' certificates may not be valid for the VIP.
pub(super) async fn warn_about_vip(progress: &Progress<'_>, spec: &ValidSpec) {
    for warning in preflight::sites::delivery_warnings(spec).await {
        progress.warn(API_AT_VIP, &warning).await;
    }
    if spec.control_plane.mode == Mode::External
        && let Some(warning) = external::vip_certificate_warning(spec).await
    {
        progress.warn(API_AT_VIP, &warning).await;
    }
}

pub(super) fn what_next(record: &MemberRecord, spec: &ValidSpec) -> String {
    let vips: Vec<String> = spec
        .vip
        .addresses
        .iter()
        .map(|vip| std::net::SocketAddr::new(vip.address(), spec.balancer.port).to_string())
        .collect();
    let urls = match (&spec.endpoint, vips.is_empty()) {
        (None, _) => format!("https://{}", vips.join(" and https://")),
        (Some(_), false) => format!(
            "https://{}; point {} at it",
            vips.join(" and https://"),
            spec.api_endpoint()
        ),
        (Some(_), true) => format!(
            "https://{}; add that to the load balancer at {}, with the health check GET /readyz",
            std::net::SocketAddr::new(record.address, spec.control_plane.api_server.port),
            spec.api_endpoint()
        ),
    };
    let clients = match spec.control_plane.mode {
        Mode::Managed => {
            "use `khactl kubectl`, or `khactl kubeconfig --merge` for your own kubectl"
        }
        Mode::External => "point clients at that address",
    };
    let route = reachability::untested(&spec.vip, &record.host_name)
        .map_or_else(String::new, |note| format!(". {note}"));
    let nodes = if spec.nodes.is_some() {
        let room = khactl_errors::counted(spec.node_capacity(), "node", "nodes");
        format!(
            ", and nodes by adding `--role node`; the pod range {} holds {room}",
            spec.effective_pod_cidr()
        )
    } else {
        String::new()
    };
    format!(
        "the API is available at {urls}{route}. Next: {clients}; add hosts with `khactl token create \
         --print-join-command`{nodes}. A single host tolerates no failures; three hosts tolerate one"
    )
}

/// This host as a Raft peer.
pub(super) fn me(record: &MemberRecord) -> Peer {
    Peer {
        id: record.host_id,
        address: std::net::SocketAddr::new(record.address, khactl_model::AGENT_PORT).to_string(),
    }
}

fn parse(agent: &Agent, text: &str, file: &str) -> Result<ValidSpec, AgentError> {
    let state = agent.member().map(|member| member.cluster.state());
    preflight::parse_spec(text, state.as_deref())
        .map_err(|problems| preflight::spec_error(&problems, file, CONTEXT))
}

fn may_resume(
    state: &ClusterState,
    record: &MemberRecord,
    spec: &ValidSpec,
    unreported: bool,
) -> Result<(), AgentError> {
    let already_member = |name: &str| {
        AgentError::new(
            codes::ALREADY_MEMBER,
            CONTEXT,
            format!("this host is already a member of cluster {name}"),
            "use `khactl status` to see it",
        )
    };
    let Some(existing) = &state.cluster else {
        // A joining host also has no cluster state until it receives the log.
        return if record.is_bootstrap_host() {
            Ok(())
        } else {
            Err(already_member(&record.cluster_name))
        };
    };
    let ours = state.operation_of(OperationKind::Init, &record.host_name);
    match ours {
        Some(_) if resumable(state, record, OperationKind::Init, unreported).is_none() => {
            return Err(already_member(&existing.name));
        }
        // A joined host has no init operation. The first host starts one right after creating the cluster.
        None if record.host_id != 1 || state.hosts.len() > 1 => {
            return Err(already_member(&existing.name));
        }
        _ => {}
    }
    let same = state
        .spec_yaml()
        .and_then(|yaml| ClusterSpec::parse_stored(yaml).ok())
        .is_some_and(|known| *known == **spec);
    if same {
        Ok(())
    } else if ours.is_some_and(|(_, operation)| operation.state == OperationState::Done) {
        Err(already_member(&existing.name))
    } else {
        Err(AgentError::new(
            codes::INCOMPLETE_INIT_DIFFERS,
            CONTEXT,
            format!(
                "an init of cluster {} with another spec was started on this host and is not complete",
                existing.name
            ),
            "run it again with the original spec, or run `khactl reset` first to start over",
        ))
    }
}

/// Generates the keys, starts Raft and commits `CreateCluster`. etcd starts with `data`, or empty.
pub(super) async fn create_cluster(
    agent: &Arc<Agent>,
    actor: &str,
    spec: &ValidSpec,
    (mut seed, data): (Seed, Option<Prepared>),
    running: Option<Arc<Member>>,
    progress: &Progress<'_>,
) -> Result<Arc<Member>, AgentError> {
    let host_name = agent.config.host_name.clone();
    let address = preflight::own_address(agent, CONTEXT)?;

    cancellation::begin().await;
    progress.begin("authorities").await;
    let begun = running
        .as_ref()
        .map(|member| member.cluster.record.cluster_id.as_str());
    let tokens = std::mem::take(&mut seed.tokens);
    let mut nodes: Vec<_> = std::mem::take(&mut seed.nodes).into_iter().collect();
    // This host may be a former node.
    nodes.retain(|(name, node)| *name != host_name && node.address != address);
    let removed_nodes = std::mem::take(&mut seed.removed_nodes);
    let mut maintenance = std::mem::take(&mut seed.maintenance);
    maintenance.retain(|marked| nodes.iter().any(|(name, _)| name == marked));
    let pools = std::mem::take(&mut seed.pools).restore_commands();
    let people = std::mem::take(&mut seed.people).restore_commands();
    let sets = std::mem::take(&mut seed.manifests);
    let mut params = seed.params.clone();
    params.retain(|_, value| !value.is_empty());
    let bootstrap = Bootstrap::prepare(agent, spec, seed, &host_name, address, begun).await?;
    progress.finish("authorities").await;

    progress.begin("consensus").await;
    let member = if let Some(member) = running {
        member
    } else {
        let record = MemberRecord {
            cluster_id: bootstrap.cluster_id.clone(),
            cluster_name: spec.name.clone(),
            host_id: 1,
            host_name: host_name.clone(),
            address,
            raft: RaftTiming::of(spec),
            contacts: Vec::new(),
        };
        agent.store.save_member_record(&record).await?;
        agent.start_member(record).await?
    };
    member
        .cluster
        .raft
        .initialize(&me(&member.cluster.record))
        .await
        .map_err(|error| raft_error("start Raft", &error))?;
    progress.finish("consensus").await;

    progress.begin(INIT_ON_RECORD).await;
    if member.cluster.state().cluster.is_none() {
        // First, so that no crash leaves a new cluster below the highest level.
        features::raise(&member.cluster, actor).await?;
        // Record the parameters before the cluster exists, so that a rerun always finds them.
        if !params.is_empty() {
            let init = Command::BeginOperation {
                kind: OperationKind::Init,
                host_name: host_name.clone(),
                params,
            };
            member.cluster.propose(actor, init).await?;
        }
        if let Some(rotation) = &bootstrap.rotation {
            caught_up(&member.cluster, CONTEXT, LOG_TIMEOUT).await?;
            for entry in rotation.entries(&member.cluster.state(), &bootstrap.next_keys, &host_name)
            {
                member.cluster.propose(actor, entry).await?;
            }
        }
        if let Some(data) = data {
            etcd_data::stage(&agent.config, &data.rebuilt.member, 0).await?;
            etcd_data::switch(&agent.config, 0).await?;
        }
        for (name, set) in &sets {
            manifests::store_sealed(&member.cluster, actor, name, set).await?;
        }
        for chunk in nodes.chunks(NODES_PER_ENTRY) {
            let records = chunk.iter().cloned().collect();
            member
                .cluster
                .propose(actor, RecordCommand::Restore { records }.into())
                .await?;
        }
        for command in removed_nodes
            .into_iter()
            .flat_map(RecordCommand::remove_unrecorded)
        {
            member.cluster.propose(actor, command.into()).await?;
        }
        for command in pools.into_iter().map(Command::from).chain(people) {
            member.cluster.propose(actor, command).await?;
        }
        for name in maintenance {
            let mark = TurnCommand::SetMaintenance { name, active: true };
            member.cluster.propose(actor, mark.into()).await?;
        }
        if let Some(origin) = bootstrap.origin {
            member
                .cluster
                .propose(actor, Command::RecordOrigin { origin, tokens })
                .await?;
        }
        member
            .cluster
            .propose(
                actor,
                Command::CreateCluster(CreateCluster {
                    id: bootstrap.cluster_id,
                    name: spec.name.clone(),
                    spec_yaml: spec.to_yaml(),
                    host_name,
                    address,
                    key_pin: bootstrap.key_pin,
                    authorities: bootstrap.authorities,
                    secrets: bootstrap.secrets,
                }),
            )
            .await
            .map_err(|r| r.with_context(CONTEXT))?;
    }
    Ok(member)
}
