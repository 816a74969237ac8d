//! Watches the agent's own files while it runs, so that damage is repaired before the next start depends on them.

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_backup::key_file::Keeper;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::local_store::own_user;
use khactl_agent_state::member::Member;
use khactl_agent_state::member_record::Contact;
use khactl_agent_state::time;
use khactl_host::files::{self, Attributes};
use khactl_net::LiveCertificate;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(agent: Arc<Agent>, member: Arc<Member>) {
    tokio::select! {
        () = keep_intact(&agent, &member) => {}
        () = await_store_loss(&agent) => {}
    }
}

/// Has khad restart into quarantine once its Raft store is deleted or found to be rolled back.
pub async fn await_store_loss(agent: &Agent) {
    while !khactl_raft::needs_rebuild(&agent.config.data("raft")) {
        time::tick(CHECK_INTERVAL / 2).await;
    }
    tracing::error!("the Raft store is lost or rolled back; khad restarts without it");
    agent.restart_requested.notify_one();
}

async fn keep_intact(agent: &Agent, member: &Member) {
    let (mut applied, mut last_error) = (member.cluster.raft.applied(), None);
    let mut key_file = Keeper::default();
    while member.membership.removed().is_none() {
        let repaired = check_and_repair(agent, &member.cluster).await;
        let error = repaired.and(key_file.keep(&member.cluster).await).err();
        if let Some(failure) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(refused = %failure, "the agent's files were not checked");
        }
        member
            .task_log
            .note_own("check its own files", error.as_ref());
        last_error = error;
        // A new host has to reach the copy soon, but a busy log must not keep this loop busy.
        time::pause(CHECK_INTERVAL / 4).await;
        let _ = tokio::time::timeout(CHECK_INTERVAL, applied.changed()).await;
    }
}

async fn check_and_repair(agent: &Agent, cluster: &Cluster) -> Result<(), AgentError> {
    let (store, state) = (&agent.store, cluster.state());
    store.restore_identity().await?;
    let raft = agent.config.data("raft");
    if raft.is_dir() {
        let private = files::ensure_dir(raft, Attributes::owned(0o700, own_user())).await;
        private.map_err(|error| host_error("protect the Raft store", &error))?;
    }
    if cluster.host().is_none() {
        return Ok(());
    }
    let others = state.hosts_except(cluster.record.host_id);
    let peers: Vec<_> = others
        .map(|host| Contact {
            id: host.id,
            name: host.name.clone(),
            address: host.agent_address(),
        })
        .collect();
    let known = store.peers().await;
    if known.as_ref() == Some(&peers) {
        return Ok(());
    }
    if known.is_none() {
        // A new copy must not preserve damage, so first rewrite the files from the agent's memory.
        let tls = store.tls().await?;
        if LiveCertificate::new(&tls).is_err() {
            return Ok(());
        }
        store.save_identity(&tls, &cluster.sealing()).await?;
        store.save_has_store().await?;
        if !matches!(store.member_record().await, Ok(Some(_))) {
            store.save_member_record(&cluster.record).await?;
        }
    }
    store.copy_identity(peers).await
}
