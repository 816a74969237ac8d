//! Makes a survivor's data that of a cluster with one member. All work is done on copies, and the original is set aside unchanged.
//!
//! ```text
//! copy ─ replay its whole log, or else read its database file ─ snapshot ─ restore with a higher revision
//!   └ without the space or the tools for that: a plain copy, on which etcd itself drops the other members
//! ```

use std::path::{Path, PathBuf};

use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_host::files::{self, Attributes};
use khactl_model::component::ComponentName;
use khactl_model::facts::RecoveryFact;
use khactl_model::spec::ValidSpec;
use khactl_model::state::Host;
use khactl_plan::nodes::fencing::restore::StoredPods;

use super::copy::{DATABASE, DroppedWrites, RunningCopy, copy_member, read_tail, revision};
use super::{CONTEXT, MEMBER, RECOVERY, replace, size, stage};
use crate::rebuild::{EtcdTools, etcd_error};
use crate::work::{self, WorkDir, require_space, require_space_with_reserve};
use crate::{ProgressText, blocking, io_error, managed_spec, stateful_pods};

/// The log file that etcd allocates when it starts, and some room for the agent's store.
const START_BYTES: u64 = 80 << 20;

/// What a recovery would keep.
pub struct Preview {
    pub revision: i64,
    /// The data is that of the former cluster up to this revision; 0 if that is not known.
    pub committed_revision: i64,
    pub dropped: Option<DroppedWrites>,
    /// See [`RecoveryFact::log_fault`].
    pub log_fault: Option<String>,
    pub pods: StoredPods,
}

/// Tries the recovery on a copy. etcd may run, because it changes no data without a quorum. The inner error says why there was no
/// trial, which does not prevent a recovery.
///
/// # Errors
/// The recovery would fail: there is no space for a copy, or the data is unusable.
pub async fn preview(
    agent: &Agent,
    spec: &ValidSpec,
) -> Result<Result<Preview, AgentError>, AgentError> {
    require_room_for_copy(agent, &agent.config.data("etcd"))?;
    let (work, tools) = match prerequisites(agent, spec).await {
        Ok(found) => found,
        Err(obstacle) => return Ok(Err(obstacle)),
    };
    let can_bump = check_bump(agent, spec, &work).await;
    let copy = RunningCopy::start(&original(agent), work, &tools).await?;
    if copy.log_fault.is_some() {
        can_bump?;
    }
    let revision = revision(&copy.etcd).await?;
    let pods = stateful_pods::of_spec(&copy.etcd.client, spec)
        .await
        .map_err(etcd_error);
    copy.etcd.stop().await;
    Ok(pods.map(|pods| Preview {
        revision,
        committed_revision: copy.committed_revision,
        dropped: copy.dropped,
        log_fault: copy.log_fault,
        pods,
    }))
}

/// What a recovery drops if it cannot try a changed log on a copy first.
pub async fn dropped_without_trial(agent: &Agent) -> Option<DroppedWrites> {
    match read_tail(&original(agent)).await {
        Ok(tail) => (tail.writes() > 0).then(|| DroppedWrites {
            count: Some(tail.writes()),
            cause: "they cannot be tried on a copy first".to_owned(),
        }),
        Err(dropped) => Some(dropped),
    }
}

/// etcd must be stopped.
///
/// # Errors
/// The data is unusable, or a file system operation fails. The original is still in place then.
pub async fn recover(agent: &Agent, cluster: &Cluster, operation: u64) -> Result<(), AgentError> {
    let spec = &managed_spec(CONTEXT, &cluster.state())?;
    let Some(host) = cluster.host() else {
        return Ok(());
    };
    let mut fact = RecoveryFact {
        operation,
        not_bumped: None,
        revision: 0,
        log_fault: None,
    };
    let mut with_tail = false;
    let bumped = match prerequisites(agent, spec).await {
        Ok((work, tools)) => {
            let can_bump = check_bump(agent, spec, &work).await;
            let copy = RunningCopy::start(&original(agent), work, &tools).await?;
            fact.log_fault.clone_from(&copy.log_fault);
            (fact.revision, with_tail) = (copy.committed_revision, copy.has_tail);
            match can_bump {
                Ok(()) => {
                    Box::pin(stage_bumped(agent, spec, &host, copy, &tools, fact.clone())).await
                }
                Err(obstacle) => {
                    copy.etcd.stop().await;
                    Err(obstacle)
                }
            }
        }
        Err(obstacle) => Err(obstacle),
    };
    match bumped {
        Ok(()) => {}
        // A plain copy has the log that has just failed.
        Err(error) if fact.log_fault.is_some() => return Err(error),
        Err(error) => {
            tracing::warn!(refused = %error, "etcd's revision cannot be bumped; it continues on a plain copy of its data");
            fact.not_bumped = Some(error.cause);
            let staged = stage_plain(agent, spec, &host, fact, with_tail).await;
            work::remove(&work::partial(&agent.config));
            staged?;
        }
    }
    replace(cluster, host.etcd.generation).await
}

fn original(agent: &Agent) -> PathBuf {
    agent.config.data("etcd").join(MEMBER)
}

fn require_room_for_copy(agent: &Agent, path: &Path) -> Result<(), AgentError> {
    require_space_with_reserve(CONTEXT, path, size(&agent.config) + START_BYTES)
}

/// What a [`RunningCopy`] needs.
async fn prerequisites(
    agent: &Agent,
    spec: &ValidSpec,
) -> Result<(WorkDir, EtcdTools), AgentError> {
    let work = WorkDir::new(&agent.config)?;
    require_room_for_copy(agent, &work.path(""))?;
    Ok((work, EtcdTools::find(spec, &agent.digests).await?))
}

async fn check_bump(agent: &Agent, spec: &ValidSpec, work: &WorkDir) -> Result<(), AgentError> {
    require_space(CONTEXT, &work.path(""), 2 * size(&agent.config))?;
    EtcdTools::of(spec, &agent.digests, work).await.map(drop)
}

async fn stage_bumped(
    agent: &Agent,
    spec: &ValidSpec,
    host: &Host,
    copy: RunningCopy,
    tools: &EtcdTools,
    fact: RecoveryFact,
) -> Result<(), AgentError> {
    let data = copy.into_snapshot(tools).await?;
    let (peer_url, note) = (host.etcd_peer_url(), ProgressText::default());
    // Data that is over the quota must be recovered too.
    let rebuilt = data
        .rebuild_any_size(tools, spec, (&host.name, &peer_url), &note)
        .await?;
    stage_with(agent, host, &rebuilt.member, &fact).await
}

async fn stage_plain(
    agent: &Agent,
    spec: &ValidSpec,
    host: &Host,
    mut fact: RecoveryFact,
    with_tail: bool,
) -> Result<(), AgentError> {
    require_room_for_copy(agent, &agent.config.data("etcd"))?;
    let (copy, owner) = (
        work::partial(&agent.config),
        work::owner_of(ComponentName::Etcd).await?,
    );
    let (from, to) = (original(agent), copy.clone());
    let copied = blocking(move || copy_member(&from, &to, owner, with_tail)).await;
    copied.map_err(|error| io_error(CONTEXT, &copy, &error))?;
    // Replaying the log can only add to the database, so the data equals the former cluster's at least this far. etcd's revision
    // after its restart may already include new writes.
    let stored = async {
        let tools = EtcdTools::find(spec, &agent.digests).await?;
        tools
            .revision_of(&WorkDir::new(&agent.config)?, &copy.join(DATABASE))
            .await
    };
    fact.revision = stored.await.unwrap_or_else(|error| {
        tracing::warn!(refused = %error, "the recovered revision is not known; continuous backup needs a new full backup");
        0
    });
    stage_with(agent, host, &copy, &fact).await
}

async fn stage_with(
    agent: &Agent,
    host: &Host,
    member: &Path,
    fact: &RecoveryFact,
) -> Result<(), AgentError> {
    let text = serde_json::to_vec(fact).expect("it has text keys alone");
    let written = files::write(member.join(RECOVERY), text, Attributes::mode(0o600)).await;
    written.map_err(|error| host_error(CONTEXT, &error))?;
    stage(&agent.config, member, host.etcd.generation).await
}
