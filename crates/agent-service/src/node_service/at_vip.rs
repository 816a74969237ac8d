//! Serves the node service at the VIPs, where nodes find a cluster whose members have all changed.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::time;
use khactl_errors::chain;
use khactl_net::{LiveCertificate, TlsListener};
use tonic::service::Routes;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub(super) fn spawn(
    agent: &Agent,
    cluster: &Arc<Cluster>,
    live: Arc<LiveCertificate>,
    routes: Routes,
) {
    let cluster = Arc::clone(cluster);
    agent
        .tasks
        .spawn_until_stop("serve nodes at the VIP", async move {
            run(&cluster, &live, &routes).await;
        });
}

fn vips(cluster: &Cluster, current: &mut CurrentSpec) -> Vec<IpAddr> {
    let spec = current
        .of(&cluster.state())
        .filter(|spec| spec.nodes.is_some());
    spec.iter()
        .flat_map(|spec| &spec.vip.addresses)
        .map(|vip| vip.address())
        .collect()
}

async fn run(cluster: &Cluster, live: &Arc<LiveCertificate>, routes: &Routes) {
    let mut current = CurrentSpec::default();
    loop {
        let addresses = vips(cluster, &mut current);
        let servers: Vec<_> = addresses
            .iter()
            .map(|vip| serve(*vip, live, routes))
            .collect();
        let changed = async {
            while vips(cluster, &mut current) == addresses {
                time::tick(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = join_all(servers), if !addresses.is_empty() => {}
            () = changed => {}
        }
    }
}

async fn serve(vip: IpAddr, live: &Arc<LiveCertificate>, routes: &Routes) {
    loop {
        let outcome = match TlsListener::bind_floating(
            SocketAddr::new(vip, khactl_model::AGENT_PORT),
            live,
        ) {
            Ok(listener) => listener.serve(routes.clone(), std::future::pending()).await,
            Err(error) => Err(error),
        };
        if let Err(error) = outcome {
            tracing::warn!(error = %chain(&error), "nodes cannot reach this host at the VIP");
        }
        time::pause(RETRY_INTERVAL).await;
    }
}
