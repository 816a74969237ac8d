//! Keeps the pause of the automation the same in memory, on the disk and in the cluster state. Each has its own loop, so that neither
//! a hung disk nor a lost quorum delays a pause.

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_pki::notes;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::automation::PAUSE_FILE;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::{chain, codes};
use khactl_host::files::{self, Attributes};
use khactl_model::event::{self, Event};
use khactl_model::state::Note;

const RETRY_AFTER: Duration = Duration::from_secs(2);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);

pub fn spawn(agent: &Arc<Agent>, member: &Arc<Member>) {
    member.adopt_pause(&member.cluster.state().note());
    let member = Arc::clone(member);
    agent.tasks.spawn_until_stop("keep the pause", async move {
        tokio::join!(follow(&member), save(&member), replicate(&member));
    });
}

/// Adopts what the log brings, and announces the end of a pause.
async fn follow(member: &Member) {
    let (mut applied, mut changes) = (
        member.cluster.raft.applied(),
        member.automation.pause.subscribe(),
    );
    let mut running = None;
    loop {
        member.adopt_pause(&member.cluster.state().note());
        let (pause, now_ms) = (member.automation.newest(), time::wall_ms());
        let is_paused = pause.until_ms(now_ms).is_some();
        if !is_paused && running.as_ref() == Some(&pause) {
            let (host, message) = (
                &member.cluster.record.host_name,
                "the pause of the automation has expired",
            );
            member
                .monitoring
                .record(Event::new(now_ms, host, event::CHANGE, message));
            member.wakeups.pause_changed();
        }
        running = is_paused.then_some(pause);
        tokio::select! {
            Ok(()) = applied.changed() => {}
            _ = changes.changed() => {}
            () = time::tick(Duration::from_secs(1)), if is_paused => {}
        }
    }
}

async fn save(member: &Member) {
    let mut changes = member.automation.pause.subscribe();
    loop {
        let pause = member.automation.newest();
        let is_saved = *member.automation.saved.borrow() == pause;
        if is_saved {
            let _never_closed = changes.changed().await;
            continue;
        }
        let path = member.cluster.config.data(PAUSE_FILE);
        if let Err(error) =
            files::write(path, pause.to_json().into_bytes(), Attributes::mode(0o600)).await
        {
            tracing::warn!(error = %chain(&error), "the pause was not saved");
            time::pause(RETRY_AFTER * 5).await;
        } else {
            member.automation.saved.send_replace(pause);
        }
    }
}

/// Writes a command to the log that was given without a quorum, or that a delayed entry has overwritten.
async fn replicate(member: &Member) {
    let (mut applied, mut changes) = (
        member.cluster.raft.applied(),
        member.automation.pause.subscribe(),
    );
    let actor = format!("host:{}", member.cluster.record.host_name);
    loop {
        while !member.is_pause_replicated() {
            // The host that took the command goes first.
            time::pause(RETRY_AFTER).await;
            let error = propose(member, &actor).await;
            if error.is_some_and(|error| error.code == codes::TARGET_CREDENTIALS_MISSING) {
                // The state has no room for another secret, and retries would flood the audit trail.
                let _never_closed = changes.changed().await;
            }
        }
        tokio::select! {
            Ok(()) = applied.changed() => {}
            _ = changes.changed() => {}
        }
    }
}

/// Tries briefly to write this host's pause or resume to the log, unless the log has it or a newer one. Returns the error, if one arrives in time.
pub async fn propose(member: &Member, actor: &str) -> Option<AgentError> {
    let cluster = &member.cluster;
    let attempt = Box::pin(async {
        cluster.barrier_once().await?;
        if !member.is_pause_replicated() {
            let entry = notes::entry(cluster, &member.automation.newest())?;
            cluster.propose(actor, entry).await?;
        }
        cluster.barrier_once().await
    });
    tokio::time::timeout(PROPOSE_TIMEOUT, attempt)
        .await
        .ok()?
        .err()
}
