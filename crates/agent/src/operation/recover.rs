//! `khactl recover`: this host goes on alone after a majority of the cluster was lost for good.
//!
//! ```text
//! check ─ leases ─ consensus ─ members ─ etcd ─ kube-apiserver ─ … ─ vip
//!         │        │           └ etcd's data goes on as that of one member
//!         │        └ one write: this host alone votes, the others are removed, the lease has another key
//!         └ until none that the others gave each other can run (docs/lease.md, M4)
//! ```
//!
//! Nobody can tell a host that is lost from one that is cut off: whoever asks for it has switched the others off. What can
//! be seen is refused. One of them that comes back is told by this host that it was removed, and departs.

use futures::future::join_all;
use khactl_model::command::{Command, Entry, OperationKind, Recover, SealedSecret};
use khactl_model::facts::Facts;
use khactl_model::state::{ClusterState, Host, Role};
use khactl_plan::LEASE_S_MS;
use khactl_plan::agreement::NO_MAJORITY_ADVICE;
use khactl_plan::copies::{Copies, DataCopy, better_host};
use khactl_proto::entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

use super::follow::Follower;
use super::init::{me, warn_of_certificate};
use super::progress::Progress;
use super::{applied, one_at_a_time, resumable};
use crate::backup::etcd_data;
use crate::error::AgentError;
use crate::lifecycle::{copies, post_removal};
use crate::operation::ProgressSender;
use crate::pki::issue;
use crate::pki::issue::LEASE_KEY;
use crate::preflight;
use crate::state::agent::Agent;
use crate::state::etcd_client;
use crate::state::node::{Node, raft_refused};
use crate::time;

const DOING: &str = "recover the cluster from this host";
/// It is all on this host.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);
/// A host that lives answers a connect in far less.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// khavips that live hear of each other about once a second.
const HEARD_MS: u32 = 2_500;
/// Where etcd's members meet.
pub(super) const ETCD_PEER_PORT: u16 = 2380;
/// The other hosts may have data that this one lacks, so the advice never deletes it.
const STOP_OTHERS: &str = "shut the other hosts down and keep their disks, or copy /var/lib/khactl/etcd from each to a safe place and \
    then run `khactl reset --force` there";

/// Runs or resumes it.
///
/// # Errors
/// The refusal that ended it. Before `consensus` nothing was changed; afterwards it goes on when it is run again.
pub(crate) async fn run(
    agent: &Arc<Agent>,
    actor: &str,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    let one = one_at_a_time(agent, &progress, DOING).await?;
    post_removal::refuse(agent, DOING)?;
    let node = agent.node().ok_or_else(|| {
        AgentError::new(
            "KHA3050",
            DOING,
            "this host is not a member of a cluster",
            "run the command on a host that was a member of the cluster and still has its data",
        )
    })?;
    // Others may have joined since an earlier one: a majority that is lost then is another loss.
    let resumes = node.state().hosts.len() == 1 || node.barrier().await.is_ok();
    let unreported = agent.store.is_unreported(OperationKind::Recover).await?;
    let earlier =
        resumable(&node.state(), &node, OperationKind::Recover, unreported).filter(|_| resumes);
    let (id, first) = match earlier {
        Some(id) => (id, "check"),
        None => (
            go_on_alone(agent, &node, actor, &progress).await?,
            "consensus",
        ),
    };
    drop(one);
    Follower::new(&node, &progress, id, earlier.is_some())
        .steps_from(first)
        .await?;
    let recovery =
        etcd_data::recovery_of(&agent.config.data("etcd")).filter(|found| found.operation == id);
    if let Some(why) = recovery.and_then(|found| found.not_bumped) {
        let text = format!(
            "etcd's revision could not be raised, so resource versions may have gone backwards; restart every kubelet, controller \
             and operator once. The cause: {why}"
        );
        progress.warn("etcd", &text).await;
    }
    agent.store.set_unreported(None).await?;
    let next = SocketAddr::new(node.member.address, khactl_model::AGENT_PORT);
    let name = &node.member.host_name;
    let joins = format!("run `khactl reset`, then `khactl join {next} --token TOKEN`");
    if node.host().is_some_and(|host| host.role == Role::Witness) {
        let text = format!(
            "{name} has the data, but is a witness and does not serve the API. On another host, copy /var/lib/khactl/etcd to a safe place, {joins}"
        );
        progress.done(&text).await;
        return Ok(());
    }
    if let Some(spec) = node.state().readable_spec() {
        warn_of_certificate(&progress, &spec).await;
    }
    let cluster = &node.member.cluster_name;
    let text = format!(
        "{name} is now the only host of cluster {cluster}, which tolerates no failures. Check that its data is complete. Then, on each other host, {joins}"
    );
    progress.done(&text).await;
    Ok(())
}

/// Gives the operation's id.
async fn go_on_alone(
    agent: &Agent,
    node: &Arc<Node>,
    actor: &str,
    progress: &Progress<'_>,
) -> Result<u64, AgentError> {
    progress.begin("check").await;
    let entry = Entry {
        actor: actor.to_owned(),
        at_ms: time::wall_ms(),
        command: Command::Recover(Recover {
            host_id: node.member.host_id,
            lease_key: lease_key(node)?,
        }),
    };
    let rehearsed = ClusterState::clone(&node.state()).apply(&entry);
    let mut copies = copies::survey(node).await;
    if let Some(why) = fault_on_disk(node) {
        copies.insert(node.member.host_name.clone(), DataCopy::Unusable(why));
    }
    let better = better_host(&copies, &node.member.host_name);
    rehearsed.map_err(|r| {
        let advice = better.map_or(r.advice, recover_on);
        AgentError::new(r.code, DOING, r.wrong, advice)
    })?;
    check_data(node, &copies)?;
    judge(node).await?;
    progress.finish("check").await;

    progress.begin("leases").await;
    time::pause(Duration::from_millis(LEASE_S_MS)).await;
    // Who has no agent any more may have a khavip still, and with it a part in the old lease.
    let spoke = |host: &&Host| {
        let silent_ms = preflight::lease_silent_ms(node, host.id);
        silent_ms.is_some_and(|silent_ms| silent_ms < HEARD_MS)
    };
    let living: Vec<String> = others(node)
        .iter()
        .filter(spoke)
        .map(|host| format!("{}'s khavip answers", host.name))
        .collect();
    refuse_living(node, &living).await?;
    progress.finish("leases").await;

    progress.begin("consensus").await;
    agent
        .store
        .set_unreported(Some(OperationKind::Recover))
        .await?;
    node.raft
        .go_on_alone(&me(node), entry::encode(&entry))
        .await
        .map_err(|error| raft_refused(DOING, &error))?;
    applied(node, DOING, LOG_TIMEOUT, |state| state.hosts.len() == 1).await?;
    resumable(&node.state(), node, OperationKind::Recover, true).ok_or_else(|| {
        AgentError::new(
            "KHA2064",
            DOING,
            "it is not in the journal",
            "run the command again",
        )
    })
}

/// Why the files of this host are no use. An agent that has just started has no report that would say so.
fn fault_on_disk(node: &Node) -> Option<String> {
    let host = node.host().filter(|_| node.state().runs_etcd())?;
    let (root, mut facts) = (node.config.data("etcd"), Facts::default());
    etcd_data::observe(&root, &mut facts);
    if facts.etcd_rolled_back {
        return Some("it was rolled back to an older copy".to_owned());
    }
    // A restore that has not committed keeps the data in another directory.
    let missing = host.etcd.started && !facts.etcd_data && !node.state().restore_stops_api();
    missing.then(|| format!("{} has no member data", root.display()))
}

fn recover_on(host: &str) -> String {
    format!(
        "{host} has the best etcd data: do not reset it, and run `khactl recover` there; nothing was changed"
    )
}

/// Refuses unless this host's etcd data is usable, and no other host is known to have better data.
fn check_data(node: &Node, copies: &Copies) -> Result<(), AgentError> {
    let name = &node.member.host_name;
    let better = better_host(copies, name).map(recover_on);
    let mut others = copies.iter().filter(|(host, _)| *host != name);
    if let Some((other, _)) = others.find(|(_, copy)| **copy == DataCopy::Disputed) {
        let wrong = format!(
            "the etcd members have different data, and no majority shows whether that of {name} or {other} is good"
        );
        return Err(AgentError::new("KHA2540", DOING, wrong, NO_MAJORITY_ADVICE));
    }
    match (copies.get(name), better) {
        (Some(DataCopy::Unusable(why) | DataCopy::Failing(why)), better) => {
            let advice = better.unwrap_or_else(|| {
                "no other host is known to have usable data. `khactl logs etcd` shows why a member exits. \
                 Start the other hosts and try there, or restore a backup: \
                 without a majority of the hosts, power them off, keep their disks, and restore on a clean host. Do not reset \
                 any host. See docs/troubleshooting.md, A lost quorum; nothing was changed"
                    .to_owned()
            });
            let wrong = format!("the etcd data on {name} cannot be used: {why}");
            Err(AgentError::new("KHA2541", DOING, wrong, advice))
        }
        (Some(_), Some(advice)) => {
            let wrong = format!(
                "the etcd member on {name} is behind that of another host, or is not running"
            );
            Err(AgentError::new("KHA2542", DOING, wrong, advice))
        }
        _ => Ok(()),
    }
}

/// Refuses while the cluster has a majority, or may get one back.
async fn judge(node: &Node) -> Result<(), AgentError> {
    if node.barrier().await.is_ok() {
        return Err(AgentError::new(
            "KHA2094",
            DOING,
            format!("cluster {} has a majority", node.member.cluster_name),
            format!(
                "remove individual hosts with `khactl remove HOST`. If that fails or never finishes because etcd or the lease \
                 has permanently lost its majority, {STOP_OTHERS}. Then run this command again"
            ),
        ));
    }
    let runs_etcd = node.state().runs_etcd();
    let others = others(node);
    let answers = join_all(others.iter().map(|host| answers(host, runs_etcd))).await;
    let living: Vec<String> = answers.into_iter().flatten().collect();
    refuse_living(node, &living).await
}

fn others(node: &Node) -> Vec<Host> {
    let state = node.state();
    let hosts = state.hosts.values();
    hosts
        .filter(|host| host.id != node.member.host_id)
        .cloned()
        .collect()
}

async fn refuse_living(node: &Node, living: &[String]) -> Result<(), AgentError> {
    if living.is_empty() {
        return Ok(());
    }
    let last = node.raft.last_entry().await;
    let (term, index) = last.map_err(|error| raft_refused(DOING, &error))?;
    let etcd = own_etcd(node).await;
    Err(AgentError::new(
        "KHA2095",
        DOING,
        format!(
            "{}: this host would miss any changes made there. The last entry in this host's log has term {term}, index \
             {index}{etcd}",
            living.join(", "),
        ),
        format!(
            "bring a majority of the hosts back; no recovery is needed then. If those hosts are permanently lost, recover on \
             the surviving host with the highest etcd index or, if that is equal or unknown, with the highest term and then \
             index of its last log entry. If that is this host, {STOP_OTHERS}; nothing was changed"
        ),
    ))
}

/// How far this host's etcd member is. It holds the data of Kubernetes, and its log does not advance with the agents'.
async fn own_etcd(node: &Node) -> String {
    let status = async {
        let endpoint = node
            .host()
            .filter(|_| node.state().runs_etcd())?
            .etcd_client_url();
        etcd_client::connect(&node.config, &[endpoint], DOING)
            .ok()?
            .status()
            .await
            .ok()
    };
    status.await.map_or_else(String::new, |status| {
        format!("; its etcd is at index {}", status.index)
    })
}

/// Which part of it answers, if any does.
pub(super) async fn answers(host: &Host, runs_etcd: bool) -> Option<String> {
    let mut ports = vec![(khactl_model::AGENT_PORT, "agent")];
    if runs_etcd {
        ports.push((ETCD_PEER_PORT, "etcd"));
    }
    for (port, what) in ports {
        let connect = TcpStream::connect(SocketAddr::new(host.address, port));
        if let Ok(Ok(_)) = tokio::time::timeout(ANSWER_TIMEOUT, connect).await {
            return Some(format!("{}'s {what} answers", host.name));
        }
    }
    None
}

/// A new one: what the others have left on the wire, or send when they come back, is none of this lease's.
fn lease_key(node: &Node) -> Result<SealedSecret, AgentError> {
    let secret = issue::entropy::<32>()?;
    issue::seal(&node.sealing(), &node.member.cluster_id, LEASE_KEY, &secret)
}
