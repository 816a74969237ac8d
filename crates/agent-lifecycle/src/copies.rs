//! Asks every host about its etcd data. This needs no leader, and works with agents of every version.

use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_status::cluster_status;
use khactl_model::state::Host;
use khactl_model::status::ClusterStatus;
use khactl_plan::cluster::agreement::voters;
use khactl_plan::maintenance::copies::{Copies, copy_of};
use khactl_proto::v1;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of each voter's data; empty in external mode.
pub async fn survey(member: &Member) -> Copies {
    let state = member.cluster.state();
    if !state.runs_etcd() {
        return Copies::new();
    }
    let others = state.hosts_except(member.cluster.record.host_id);
    let answers = join_all(others.map(|host| status_of(&member.cluster, host))).await;
    let mut statuses = vec![cluster_status::local(member)];
    statuses.extend(answers.into_iter().flatten());
    let copy = |host: &Host| (host.name.clone(), copy_of(&host.name, &statuses));
    voters(&state).into_iter().map(copy).collect()
}

async fn status_of(cluster: &Cluster, host: &Host) -> Option<ClusterStatus> {
    let mut peer = cluster.peer(host.agent_address());
    let call = peer.status(time::within(ANSWER_TIMEOUT, v1::StatusRequest {}));
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, call)
        .await
        .ok()?
        .ok()?;
    serde_json::from_str(&answer.into_inner().json).ok()
}
