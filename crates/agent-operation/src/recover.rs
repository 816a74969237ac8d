//! `khactl recover`: makes this host the only member after a majority of the cluster was permanently lost.
//!
//! ```text
//! check ─ leases ─ consensus ─ members ─ etcd ─ kube-apiserver ─ … ─ vip
//!         │        │           └ etcd restarts as a single member on a copy of its data
//!         │        └ one write: this host alone votes, the others are removed, the lease gets a new key
//!         └ wait until all leases granted by the other hosts have expired (docs/internals/lease.md, M4)
//! ```
//!
//! A lost host cannot be distinguished from a partitioned one, so the operator must have powered the others off. Recovery is refused if
//! any of them responds. A former host that returns learns from this one that it was removed, and cleans up.

mod losses;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_backup::etcd_data::{self, recovery};
use khactl_agent_backup::{ProgressText, managed_spec};
use khactl_agent_lifecycle::{copies, post_removal};
use khactl_agent_pki::issue;
use khactl_agent_pki::issue::LEASE_KEY;
use khactl_agent_preflight as preflight;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cancellation;
use khactl_agent_state::cluster::{Cluster, raft_error};
use khactl_agent_state::error::AgentError;
use khactl_agent_state::etcd_client;
use khactl_agent_state::member::Member;
use khactl_agent_state::member_record::MemberRecord;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::command::{Command, Entry, OperationKind, Recover, SealedSecret};
use khactl_model::facts::Facts;
use khactl_model::state::{ClusterState, Host, Role};
use khactl_plan::LEASE_S_MS;
use khactl_plan::cluster::agreement::NO_MAJORITY_ADVICE;
use khactl_plan::maintenance::backup::loss_without_log;
use khactl_plan::maintenance::copies::{Copies, DataCopy, better_host};
use khactl_plan::maintenance::responders::{Responders, previous_addresses};
use khactl_proto::entry;

use super::follow::Follower;
use super::init::{me, warn_about_vip};
use super::progress::Progress;
use super::{applied, lock_membership, responders, resumable};
use crate::ProgressSender;

const CONTEXT: &str = "recover the cluster from this host";
/// Short, because no other host is involved.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);
/// Running khavip instances exchange messages about once a second.
const LEASE_SILENCE_MS: u32 = 2_500;
/// The other hosts may have data that this one lacks, so the advice never deletes it.
const STOP_OTHERS: &str = "shut the other hosts down and keep their disks, or copy /var/lib/khactl/etcd from each to a safe place and \
    then run `khactl reset --force` there";

/// Runs or resumes a recovery. A `dry_run` ends after the checks and their warnings.
///
/// # Errors
/// A check or a step failed. Nothing changes before the `consensus` step; after it, running the command again resumes.
pub async fn run(
    agent: &Arc<Agent>,
    actor: &str,
    dry_run: bool,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    let guard = lock_membership(agent, &progress, CONTEXT).await?;
    post_removal::refuse(agent, CONTEXT)?;
    let member = agent.member().ok_or_else(|| {
        AgentError::new(
            codes::NOT_A_MEMBER,
            CONTEXT,
            "this host is not a member of a cluster",
            "run the command on a host that was a member of the cluster and still has its data",
        )
    })?;
    // Hosts may have joined since an earlier recovery. Losing that majority requires a new recovery.
    let resumes = member.cluster.state().hosts.len() == 1 || member.cluster.barrier().await.is_ok();
    let unreported = agent.store.is_unreported(OperationKind::Recover).await?;
    let earlier = resumable(
        &member.cluster.state(),
        &member.cluster.record,
        OperationKind::Recover,
        unreported,
    )
    .filter(|_| resumes);
    if dry_run {
        if earlier.is_none() {
            Box::pin(check(agent, &member, actor, &progress)).await?;
        }
        progress
            .done("the checks have passed, and have changed nothing")
            .await;
        return Ok(());
    }
    let (id, first) = match earlier {
        Some(id) => (id, "check"),
        None => (
            become_sole_member(agent, &member, actor, &progress).await?,
            "consensus",
        ),
    };
    drop(guard);
    Follower::new(&member, &progress, id, earlier.is_some())
        .steps_from(first)
        .await?;
    let recovery =
        etcd_data::recovery_of(&agent.config.data("etcd")).filter(|found| found.operation == id);
    if let Some(found) = &recovery
        && let Some(fault) = &found.log_fault
    {
        progress
            .warn("etcd", &loss_without_log(found.revision, fault))
            .await;
    }
    if let Some(why) = recovery.and_then(|found| found.not_bumped) {
        let text = format!(
            "etcd's revision could not be raised, so resource versions may have gone backwards; restart every kubelet, controller \
             and operator once. The cause: {why}"
        );
        progress.warn("etcd", &text).await;
    }
    agent.store.set_unreported(None).await?;
    let next = SocketAddr::new(member.cluster.record.address, khactl_model::AGENT_PORT);
    let name = &member.cluster.record.host_name;
    let joins = format!("run `khactl reset`, then `khactl join {next} --token TOKEN`");
    if member
        .cluster
        .host()
        .is_some_and(|host| host.role == Role::Witness)
    {
        let text = format!(
            "{name} has the data, but is a witness and does not serve the API. On another host, copy /var/lib/khactl/etcd to a safe place, {joins}"
        );
        progress.done(&text).await;
        return Ok(());
    }
    if let Some(spec) = member.cluster.state().readable_spec() {
        warn_about_vip(&progress, &spec).await;
    }
    let cluster_name = &member.cluster.record.cluster_name;
    let text = format!(
        "{name} is now the only host of cluster {cluster_name}, which tolerates no failures. Check that its data is complete. Then, on each other host, {joins}"
    );
    progress.done(&text).await;
    Ok(())
}

/// Refuses the recovery, or says what it will discard. Returns the log entry that performs it.
async fn check(
    agent: &Agent,
    member: &Member,
    actor: &str,
    progress: &Progress<'_>,
) -> Result<Entry, AgentError> {
    progress.begin("check").await;
    if let Some(previous) = previous_address(&member.cluster) {
        let warning = format!(
            "this host's address has changed from {previous} to {}. The other hosts may be running at new addresses too, where \
             this command cannot find them. If so, do not recover: {}",
            member.cluster.record.address,
            previous_addresses(&member.cluster.state())
        );
        progress.warn("check", &warning).await;
    }
    if let Some(warning) = losses::of_members(&member.cluster) {
        progress.warn("check", &warning).await;
    }
    let entry = Entry {
        actor: actor.to_owned(),
        at_ms: time::wall_ms(),
        command: Command::Recover(Recover {
            host_id: member.cluster.record.host_id,
            lease_key: lease_key(&member.cluster)?,
        }),
    };
    let dry_run = ClusterState::clone(&member.cluster.state()).apply(&entry);
    let mut copies = copies::survey(member).await;
    let on_disk = fault_on_disk(&member.cluster);
    if let Some(why) = on_disk.clone() {
        copies.insert(
            member.cluster.record.host_name.clone(),
            DataCopy::Unusable(why),
        );
    }
    let better = better_host(&copies, &member.cluster.record.host_name);
    dry_run.map_err(|r| {
        let advice = better.map_or(r.advice, recover_on);
        AgentError::new(r.code, CONTEXT, r.wrong, advice)
    })?;
    let tried = async {
        require_lost_majority(&member.cluster).await?;
        let note = ProgressText::default();
        progress
            .during("check", &note, try_on_copy(agent, &member.cluster, &note))
            .await
    };
    let warnings = match check_data(&member.cluster.record, &copies) {
        Ok(()) => tried.await?.warnings,
        // The last member may fail only because of its log, and have an intact database file.
        Err(refusal)
            if refusal.code == codes::RECOVER_DATA_DAMAGED
                && better.is_none()
                && on_disk.is_none() =>
        {
            tried
                .await
                .ok()
                .filter(|trial| trial.drops_log)
                .ok_or(refusal)?
                .warnings
        }
        Err(refusal) => return Err(refusal),
    };
    for warning in warnings {
        progress.warn("check", &warning).await;
    }
    progress.finish("check").await;
    Ok(entry)
}

#[derive(Default)]
struct Trial {
    drops_log: bool,
    warnings: Vec<String>,
}

async fn try_on_copy(
    agent: &Agent,
    cluster: &Cluster,
    note: &ProgressText,
) -> Result<Trial, AgentError> {
    let state = cluster.state();
    if !state.runs_etcd() {
        return Ok(Trial::default());
    }
    let spec = managed_spec(CONTEXT, &state)?;
    let untried = |cause: &str| Trial {
        drops_log: false,
        warnings: vec![format!(
            "etcd's data was not examined, so khactl cannot name newer backups, or Pods that it will delete: {cause}"
        )],
    };
    if state.backups.before_restore.is_some() {
        return Ok(untried("an unfinished restore is rolled back first"));
    }
    note.send_replace("trying the recovery on a copy of etcd's data".to_owned());
    let previewed = Box::pin(recovery::preview(agent, &spec)).await;
    note.send_replace("checking the backup targets and the nodes".to_owned());
    Ok(
        match previewed.map_err(|error| error.with_context(CONTEXT))? {
            Ok(preview) => Trial {
                drops_log: preview.log_fault.is_some(),
                warnings: losses::of_data(cluster, &spec, &preview).await,
            },
            Err(obstacle) => {
                let (mut trial, dropped) = (
                    untried(&obstacle.cause),
                    recovery::dropped_without_trial(agent).await,
                );
                trial.warnings.extend(dropped.as_ref().map(losses::of_log));
                trial
            }
        },
    )
}

/// Makes this host the only Raft member, and returns the operation's ID.
async fn become_sole_member(
    agent: &Agent,
    member: &Member,
    actor: &str,
    progress: &Progress<'_>,
) -> Result<u64, AgentError> {
    let entry = Box::pin(check(agent, member, actor, progress)).await?;

    progress.begin("leases").await;
    // A host may have returned during the trial.
    let expiry = time::pause(Duration::from_millis(LEASE_S_MS));
    tokio::join!(require_silent_hosts(&member.cluster), expiry).0?;
    // A host whose agent is down may still run khavip, and so participate in the old lease.
    let is_alive = |host: &&Host| {
        let silent_ms = preflight::lease_silent_ms(&member.views, host.id);
        silent_ms.is_some_and(|silent_ms| silent_ms < LEASE_SILENCE_MS)
    };
    let reachable: Vec<String> = others(&member.cluster)
        .iter()
        .filter(is_alive)
        .map(|host| format!("{}'s khavip answers", host.name))
        .collect();
    refuse_if_reachable(&member.cluster, &reachable, false).await?;
    progress.finish("leases").await;

    cancellation::begin().await;
    progress.begin("consensus").await;
    agent
        .store
        .set_unreported(Some(OperationKind::Recover))
        .await?;
    member
        .cluster
        .raft
        .force_single_member(&me(&member.cluster.record), entry::encode(&entry))
        .await
        .map_err(|error| raft_error(CONTEXT, &error))?;
    applied(&member.cluster, CONTEXT, LOG_TIMEOUT, |state| {
        state.hosts.len() == 1
    })
    .await?;
    resumable(
        &member.cluster.state(),
        &member.cluster.record,
        OperationKind::Recover,
        true,
    )
    .ok_or_else(|| {
        AgentError::new(
            codes::LOG_NOT_CAUGHT_UP,
            CONTEXT,
            "it is not in the journal",
            "run the command again",
        )
    })
}

/// Why this host's etcd files are unusable, if they are. Reads the disk, because a newly started agent has no report yet.
fn fault_on_disk(cluster: &Cluster) -> Option<String> {
    let host = cluster.host().filter(|_| cluster.state().runs_etcd())?;
    let (root, mut facts) = (cluster.config.data("etcd"), Facts::default());
    etcd_data::observe(&root, &mut facts);
    if facts.etcd_rolled_back {
        return Some("it was rolled back to an older copy".to_owned());
    }
    // A restore that has not committed keeps the data in another directory.
    let missing = host.etcd.started && !facts.etcd_data && !cluster.state().restore_stops_api();
    missing.then(|| format!("{} has no member data", root.display()))
}

fn recover_on(host: &str) -> String {
    format!(
        "{host} has the best etcd data: do not reset it, and run `khactl recover` there; nothing was changed"
    )
}

/// Refuses unless this host's etcd data is usable, and no other host is known to have better data.
fn check_data(record: &MemberRecord, copies: &Copies) -> Result<(), AgentError> {
    let name = &record.host_name;
    let better = better_host(copies, name).map(recover_on);
    let mut others = copies.iter().filter(|(host, _)| *host != name);
    if let Some((other, _)) = others.find(|(_, copy)| **copy == DataCopy::Disputed) {
        let cause = format!(
            "the etcd members have different data, and no majority shows whether that of {name} or {other} is good"
        );
        return Err(AgentError::new(
            codes::ETCD_DATA_SUSPECT,
            CONTEXT,
            cause,
            NO_MAJORITY_ADVICE,
        ));
    }
    match (copies.get(name), better) {
        (Some(DataCopy::Unusable(why) | DataCopy::Failing(why)), better) => {
            let advice = better.unwrap_or_else(|| {
                "no other host is known to have usable data. `khactl logs etcd` shows why a member exits. \
                 Start the other hosts and try there, or restore a backup: \
                 without a majority of the hosts, power them off, keep their disks, and restore on a clean host. Do not reset \
                 any host. See docs/recovering/troubleshooting.md, A lost quorum; nothing was changed"
                    .to_owned()
            });
            let cause = format!("the etcd data on {name} cannot be used: {why}");
            Err(AgentError::new(
                codes::RECOVER_DATA_DAMAGED,
                CONTEXT,
                cause,
                advice,
            ))
        }
        (Some(_), Some(advice)) => {
            let cause = format!(
                "the etcd member on {name} is behind that of another host, or is not running"
            );
            Err(AgentError::new(
                codes::RECOVER_DATA_BEHIND,
                CONTEXT,
                cause,
                advice,
            ))
        }
        _ => Ok(()),
    }
}

/// Refuses while the cluster has a majority, or may get one back.
async fn require_lost_majority(cluster: &Cluster) -> Result<(), AgentError> {
    if cluster.barrier().await.is_ok() {
        return Err(AgentError::new(
            codes::RECOVER_HAS_QUORUM,
            CONTEXT,
            format!("cluster {} has a majority", cluster.record.cluster_name),
            format!(
                "remove individual hosts with `khactl remove HOST`. If that fails or never finishes because etcd or the lease \
                 has permanently lost its majority, {STOP_OTHERS}. Then run this command again"
            ),
        ));
    }
    require_silent_hosts(cluster).await
}

async fn require_silent_hosts(cluster: &Cluster) -> Result<(), AgentError> {
    let (state, own) = (cluster.state(), &cluster.record);
    // Another member may have inherited this host's previous address, so that one is probed too.
    let hosts = state.hosts.values();
    let found = join_all(hosts.map(|host| responders::at(&state, host, own.address))).await;
    let reachable: Vec<String> = found
        .iter()
        .filter_map(|found| found.stranger(Some(own.host_id)))
        .collect();
    let moved = found.iter().any(Responders::shows_move);
    refuse_if_reachable(cluster, &reachable, moved).await
}

/// The address at which the other members expect this host, if it now has another one.
fn previous_address(cluster: &Cluster) -> Option<IpAddr> {
    let recorded = cluster.host()?.address;
    (recorded != cluster.record.address).then_some(recorded)
}

fn others(cluster: &Cluster) -> Vec<Host> {
    let state = cluster.state();
    let hosts = state.hosts.values();
    hosts
        .filter(|host| host.id != cluster.record.host_id)
        .cloned()
        .collect()
}

/// `moved` says that another member was found at a new address.
async fn refuse_if_reachable(
    cluster: &Cluster,
    reachable: &[String],
    moved: bool,
) -> Result<(), AgentError> {
    if reachable.is_empty() {
        return Ok(());
    }
    let last = cluster.raft.last_entry().await;
    let (term, index) = last.map_err(|error| raft_error(CONTEXT, &error))?;
    let etcd = own_etcd(cluster).await;
    let lossless = if moved || previous_address(cluster).is_some() {
        previous_addresses(&cluster.state())
    } else {
        "bring a majority of the hosts back".to_owned()
    };
    Err(AgentError::new(
        codes::RECOVER_HOSTS_RESPOND,
        CONTEXT,
        format!(
            "{}: this host would miss any changes made there. The last entry in this host's log has term {term}, index \
             {index}{etcd}",
            reachable.join("; "),
        ),
        format!(
            "{lossless}; no recovery is needed then. If those hosts are permanently lost, recover on \
             the surviving host with the highest etcd index or, if that is equal or unknown, with the highest term and then \
             index of its last log entry. If that is this host, {STOP_OTHERS}; nothing was changed"
        ),
    ))
}

/// Describes the local etcd member's Raft index. etcd holds the Kubernetes data, and its log is independent of the agents' log.
async fn own_etcd(cluster: &Cluster) -> String {
    let status = async {
        let endpoint = cluster
            .host()
            .filter(|_| cluster.state().runs_etcd())?
            .etcd_client_url();
        etcd_client::connect(&cluster.config, &[endpoint], CONTEXT)
            .ok()?
            .status()
            .await
            .ok()
    };
    status.await.map_or_else(String::new, |status| {
        format!("; its etcd is at index {}", status.index)
    })
}

/// Generates a new lease key, so that delayed or future packets from the former hosts are rejected.
fn lease_key(cluster: &Cluster) -> Result<SealedSecret, AgentError> {
    let secret = issue::entropy::<32>()?;
    issue::seal(
        &cluster.sealing(),
        &cluster.record.cluster_id,
        LEASE_KEY,
        &secret,
    )
}
