//! Carries the list of the VIP's clients from the holder's khavip to those of the other hosts, over the agents' mutual TLS.

use futures::future::join_all;
use khactl_model::state::Role;
use khactl_proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

use super::client::VipClient;
use crate::config::Config;
use crate::state::agent::Agent;
use crate::state::cluster::Cluster;
use crate::time;

const SEND_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn spawn(agent: &Arc<Agent>, cluster: &Arc<Cluster>) {
    let (cluster, stopping) = (Arc::clone(cluster), agent.tasks.stopping());
    agent.tasks.spawn("share the VIP's clients", async move {
        let latest = watch::Sender::default();
        // One sender per index in the host list, so that a lost host does not delay the others.
        let senders = (0..khactl_model::state::HOSTS_MAX)
            .map(|index| send(&cluster, index, latest.subscribe()));
        tokio::select! {
            () = follow(&cluster.config, &latest) => {}
            _ = join_all(senders) => {}
            () = stopping => {}
        }
    });
}

async fn follow(config: &Config, latest: &watch::Sender<v1::VipClientList>) {
    let khavip = VipClient::new(&config.vip_socket());
    loop {
        if let Ok(lists) = khavip.clients().watch(v1::VipWatchClientsRequest {}).await {
            let mut lists = lists.into_inner();
            while let Ok(Some(list)) = lists.message().await {
                latest.send_replace(list);
            }
        }
        time::pause(RECONNECT_INTERVAL).await;
    }
}

async fn send(cluster: &Cluster, index: usize, mut latest: watch::Receiver<v1::VipClientList>) {
    while latest.changed().await.is_ok() {
        let state = cluster.state();
        let host = state.hosts.values().nth(index);
        if let Some(host) =
            host.filter(|host| host.id != cluster.record.host_id && host.role != Role::Witness)
        {
            let list = latest.borrow_and_update().clone();
            // An older agent does not know the call. The next list replaces one that was lost.
            let _unsent = timeout(
                SEND_TIMEOUT,
                cluster.peer(host.agent_address()).share_clients(list),
            )
            .await;
        }
    }
}
