//! Asks the leader for the cluster's status.

use khactl_model::status::ClusterStatus;
use khactl_proto::v1;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::time;

const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The leader's status; `None` if this host leads, or no leader answers.
pub async fn read(cluster: &Cluster) -> Option<ClusterStatus> {
    serde_json::from_str(&json(cluster).await?).ok()
}

/// Like `read`, but as raw JSON, which preserves the fields that only a newer leader knows.
pub async fn json(cluster: &Cluster) -> Option<String> {
    let mut leader = cluster.peer(cluster.leader_address()?);
    let request = time::within(LEADER_TIMEOUT, v1::StatusRequest {});
    let answer = leader.status(request).await.inspect_err(|error| {
        tracing::debug!(%error, "the leader did not respond; using this host's view");
    });
    Some(answer.ok()?.into_inner().json)
}
