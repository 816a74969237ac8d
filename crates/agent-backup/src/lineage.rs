//! This cluster's lineage: in its state, and on its targets. `khactl_backup::Lineage` decides what it is.
//!
//! It is stored as sealed secrets because every version preserves those, even through a restore on a clean host.

use std::time::Duration;

use khactl_agent_pki::issue;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_backup::{
    Ancestor, Ancestry, Catalog, Checked, Entry, Keys, Lineage, Record, Signer, timeline,
};
use khactl_errors::codes;
use khactl_host::HostError;
use khactl_host::etcd::{EtcdClient, Position};
use khactl_model::command::Command;
use khactl_model::state::{ClusterState, EtcdStage};
use khactl_pki::SealingKey;
use tokio::time::timeout;

use super::contents::LINEAGE_SECRETS;
use super::source::Verified;
use super::targets::BackupTarget;
use super::{cluster_etcd, etcd_data, with_cluster_keys};

const CONTEXT: &str = "record the backups' lineage";
/// A rotation of all keys adds three timelines.
const TIMELINES_MAX: usize = 256;
const ETCD_TIMEOUT: Duration = Duration::from_secs(5);

/// The content of the [`LINEAGE_SECRETS`].
#[derive(Debug, Clone, Default)]
pub(super) struct Past {
    pub lineage: Lineage,
    timelines: Vec<Ancestor>,
}

impl Past {
    /// `None` if a secret cannot be unsealed, which must not look like a cluster without a past.
    fn stored(state: &ClusterState, sealing: &SealingKey) -> Option<Self> {
        let [lineage, timelines] = LINEAGE_SECRETS.map(|name| {
            let exists = state.secrets.contains_key(name);
            exists
                .then(|| issue::secret(state, sealing, name))
                .transpose()
        });
        let (lineage, timelines) = (lineage.ok()?, timelines.ok()?);
        Some(Self {
            lineage: Lineage::decode(&lineage.unwrap_or_default()),
            timelines: serde_json::from_slice(&timelines.unwrap_or_default()).unwrap_or_default(),
        })
    }

    pub(super) fn ancestry(&self) -> Ancestry {
        Ancestry {
            records: self.lineage.records.clone(),
            timelines: self.timelines.clone(),
        }
    }

    fn append(&mut self, timeline: u64, revision: i64, from_ms: i64) {
        let timelines = &mut self.timelines;
        if timelines
            .last()
            .is_none_or(|last| last.timeline != timeline)
        {
            timelines.drain(..timelines.len().saturating_sub(TIMELINES_MAX - 1));
            timelines.push(Ancestor {
                timeline,
                revision,
                from_ms,
            });
        }
    }

    fn encode(&self) -> [(&'static str, Vec<u8>); 2] {
        let timelines = serde_json::to_vec(&self.timelines).expect("it has only numbers");
        [
            (LINEAGE_SECRETS[0], self.lineage.encode()),
            (LINEAGE_SECRETS[1], timelines),
        ]
    }
}

pub(super) fn stored(cluster: &Cluster, state: &ClusterState) -> Option<Past> {
    Past::stored(state, &cluster.sealing_keys.of(state))
}

/// The past up to the timeline of `state` and etcd's `position`; `None` while etcd's data is being replaced.
pub(super) fn derive(cluster: &Cluster, state: &ClusterState, position: Position) -> Option<Past> {
    let mut past = stored(cluster, state)?;
    let current = timeline(state, position.cluster_id);
    let previous = past
        .timelines
        .iter()
        .rfind(|known| known.timeline != current);
    let previous = previous.map_or(0, |known| known.timeline);
    let recovery = etcd_data::recovery_of(&cluster.config.data("etcd"));
    past.lineage = past
        .lineage
        .advance(state, position.cluster_id, recovery.as_ref(), previous)?;
    past.append(current, position.revision, time::wall_ms());
    Some(past)
}

/// Whether `etcd` has this host's member. A cluster that was recovered in place has the same etcd cluster ID and certificates, and a
/// former host that returns must not back up its data as the former cluster's.
///
/// # Errors
/// etcd does not list its members.
pub(super) async fn is_own_etcd(cluster: &Cluster, etcd: &EtcdClient) -> Result<bool, HostError> {
    let own = cluster.host().map(|host| host.etcd);
    let Some(own) = own.filter(|own| own.stage == EtcdStage::Voter && own.member_id != 0) else {
        return Ok(true);
    };
    let members = etcd.member_list(false).await?;
    Ok(members.iter().any(|member| member.id == own.member_id))
}

/// The error for a backup whose timeline cannot be recorded yet.
pub(super) fn unsettled(context: &str) -> AgentError {
    AgentError::new(
        codes::BACKUP_FAILING,
        context,
        "a restore, a recovery or a repair is replacing etcd's data",
        "wait until `khactl status` shows no such operation; `khactl backup create --out FILE` does not need to wait",
    )
}

/// The records for the manifest of a snapshot that began after `state` was read; empty while etcd's data is being replaced.
///
/// # Errors
/// The data was replaced in between, so the snapshot would be named after the former data.
pub(super) fn of_snapshot(
    context: &str,
    cluster: &Cluster,
    state: &ClusterState,
    position: Position,
) -> Result<String, AgentError> {
    let lineage = |state: &ClusterState| derive(cluster, state, position).map(|past| past.lineage);
    let (before, after) = (lineage(state), lineage(&cluster.state()));
    let writer = |found: &Option<Lineage>| Some(found.as_ref()?.current()?.branch.writer);
    match &before {
        Some(_) if writer(&before) != writer(&after) => Err(unsettled(context)),
        before => Ok(before.iter().map(Lineage::repeated).collect()),
    }
}

async fn current(cluster: &Cluster) -> Option<Past> {
    let position = async {
        let voters = cluster_etcd(CONTEXT, cluster).ok()?;
        let (etcd, position) = voters.current_member().await.ok()?;
        is_own_etcd(cluster, &etcd).await.ok()?.then_some(position)
    };
    let position = timeout(ETCD_TIMEOUT, position).await.ok().flatten()?;
    derive(cluster, &cluster.state(), position)
}

/// The cluster's past, and whether it is known to end with the current timeline. That needs an answer from etcd.
pub async fn known(cluster: &Cluster) -> (Ancestry, bool) {
    let current = current(cluster).await;
    let is_complete = current.is_some();
    let past = current.or_else(|| stored(cluster, &cluster.state()));
    (past.unwrap_or_default().ancestry(), is_complete)
}

/// Stores the current timeline if it is new. A failure is only logged, because a backup must not depend on a leader.
pub(super) async fn update(cluster: &Cluster) {
    let changed = async || {
        let (now, before) = (current(cluster).await?, stored(cluster, &cluster.state())?);
        let pairs = now.encode().into_iter().zip(before.encode());
        let changed = pairs.filter_map(|(now, before)| (now != before).then_some(now));
        Some(changed.collect::<Vec<_>>()).filter(|changed| !changed.is_empty())
    };
    let store = async {
        // A host that is behind would overwrite newer records.
        cluster.barrier().await?;
        let actor = format!("host:{}", cluster.record.host_name);
        for (name, content) in changed().await.unwrap_or_default() {
            let secret = issue::seal(
                &cluster.sealing(),
                &cluster.record.cluster_id,
                name,
                &content,
            )?;
            cluster.propose(&actor, Command::SetSecret(secret)).await?;
        }
        cluster.barrier().await
    };
    if changed().await.is_some()
        && let Err(error) = store.await
    {
        tracing::warn!(refused = %error, "the backups' lineage was not stored in the cluster state");
    }
}

/// The secrets for a cluster that is restored from this backup on a clean host.
pub fn inherited(verified: &Verified) -> [(&'static str, Vec<u8>); 2] {
    past_of(verified).encode()
}

pub(super) fn past_of(verified: &Verified) -> Past {
    let (contents, full) = (&verified.contents, &verified.manifest.description);
    let mut past = Past::stored(&contents.state, &contents.sealing).unwrap_or_default();
    past.append(full.timeline, full.revision, full.created_at_ms);
    let archived = merged(past.lineage.records, &Record::parse_all(&full.lineage));
    past.lineage = Lineage::inherit(verified.history.inheritance(&archived));
    past
}

/// `repeated` is newest first, and may be ahead of `records`.
fn merged(mut records: Vec<Record>, repeated: &[Record]) -> Vec<Record> {
    for record in repeated.iter().rev() {
        if records
            .iter()
            .all(|known| known.timeline != record.timeline)
        {
            records.push(*record);
        }
    }
    records
}

/// Uploads the stored records that a target lacks, and those that an archive or a segment has `repeated`.
///
/// # Errors
/// The target fails.
pub(super) async fn publish(
    cluster: &Cluster,
    target: &BackupTarget,
    repeated: &[Record],
) -> Result<(), AgentError> {
    let mut published = target.published.lock().await;
    let mut ancestry = stored(cluster, &cluster.state())
        .unwrap_or_default()
        .ancestry();
    ancestry.records = merged(ancestry.records, repeated);
    let signer = Signer::derive(cluster.sealing().bytes());
    let (cluster_id, ancestry) = (&cluster.record.cluster_id, &ancestry);
    // The data directory may be full.
    let scratch = &cluster.config.run_dir;
    let upload = target.with(|backend| async move {
        khactl_backup::publish(&*backend, cluster_id, ancestry, &signer, scratch).await
    });
    upload.await?;
    published.extend(ancestry.records.iter().map(|record| record.timeline));
    Ok(())
}

/// Lists a target, and checks its lineage. Another host's copy cannot be read, so only its names count.
///
/// # Errors
/// The target fails.
pub async fn read_checked(
    cluster: &Cluster,
    target: &BackupTarget,
    ancestry: &Ancestry,
) -> Result<(Catalog, Checked), AgentError> {
    let (cluster_id, sealing) = (&cluster.record.cluster_id, cluster.sealing());
    let keys = with_cluster_keys(cluster, Keys::default());
    let signers = sealing
        .all()
        .iter()
        .map(|key| Signer::derive(key).fingerprint());
    let signers: Vec<_> = signers.collect();
    let read = target.with(|backend| async move {
        let mut catalog = Catalog::read(&*backend, cluster_id).await?;
        if !target.readable {
            return Ok((catalog, Checked::default()));
        }
        let checked = catalog
            .check_lineage(
                &*backend,
                cluster_id,
                (&keys, &signers),
                &ancestry.records,
                None,
            )
            .await;
        Ok((catalog, checked))
    });
    read.await
}

/// Writes the cluster's own `damaged` entries anew.
///
/// # Errors
/// The target fails.
pub(super) async fn replace_damaged(
    cluster: &Cluster,
    target: &BackupTarget,
    ancestry: &Ancestry,
    damaged: &[Entry],
) -> Result<(), AgentError> {
    let is_own = |entry: &&Entry| {
        ancestry.records.iter().any(|own| match entry {
            Entry::Record(record) => record.timeline == own.timeline,
            Entry::Takeover(takeover) => takeover.writer == own.branch.writer,
        })
    };
    let paths = damaged.iter().filter(is_own);
    let paths: Vec<_> = paths
        .map(|entry| entry.path(&cluster.record.cluster_id))
        .collect();
    if paths.is_empty() {
        return Ok(());
    }
    tracing::warn!(
        place = target.id,
        ?paths,
        "replacing damaged records of the backups' lineage"
    );
    target
        .with(|backend| async move { backend.delete(&paths).await })
        .await?;
    publish(cluster, target, &[]).await
}
