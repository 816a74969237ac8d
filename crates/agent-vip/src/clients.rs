//! Carries the list of the VIP's clients from the holder's khavip to those of the other hosts, over the agents' mutual TLS.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::time;
use khactl_model::state::Role;
use khactl_proto::v1;
use tokio::sync::watch;
use tokio::time::timeout;

use super::client::VipClient;

const SEND_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(cluster: Arc<Cluster>) {
    tokio::select! {
        () = share(&cluster, false) => {}
        () = share_those_of_services(&cluster) => {}
    }
}

/// Waits until the spec lists ports for Services.
async fn share_those_of_services(cluster: &Cluster) {
    let mut current = CurrentSpec::default();
    let mut is_enabled = || {
        let spec = current.of(&cluster.state());
        spec.is_some_and(|spec| !spec.vip.service_ports.is_empty())
    };
    while !is_enabled() {
        time::tick(Duration::from_secs(1)).await;
    }
    share(cluster, true).await;
}

async fn share(cluster: &Cluster, of_services: bool) {
    let latest = watch::Sender::default();
    // One sender per index in the host list, so that a lost host does not delay the others.
    let senders =
        (0..khactl_model::state::HOSTS_MAX).map(|index| send(cluster, index, latest.subscribe()));
    tokio::select! {
        () = follow(cluster, of_services, &latest) => {}
        _ = join_all(senders) => {}
    }
}

async fn follow(cluster: &Cluster, of_services: bool, latest: &watch::Sender<v1::VipClientList>) {
    let mut khavip = VipClient::new(&cluster.config.vip_socket()).clients();
    loop {
        let lists = if of_services {
            khavip.watch_services(v1::VipWatchClientsRequest {}).await
        } else {
            khavip.watch(v1::VipWatchClientsRequest {}).await
        };
        if let Ok(lists) = lists {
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
            // The next list replaces one that was lost.
            let _unsent = timeout(
                SEND_TIMEOUT,
                cluster.peer(host.agent_address()).share_clients(list),
            )
            .await;
        }
    }
}
