//! Lets another kube-controller-manager or kube-scheduler become leader before the Lease of a dead one expires. `own` handles this
//! host's processes, and `lost` those of a lost host. Both observe the Lease, let `khactl_plan::failover::takeover` decide, and clear or renew it.
//! Nothing waits for them, in particular no component start.

mod lost;
mod own;
mod watched_lease;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::member::Member;
use khactl_host::HostError;
use khactl_host::files;
use khactl_host::leader_lease::LeaseClient;
use khactl_host::tls::TlsMaterial;
use khactl_model::component::ComponentName;
use khactl_model::facts::ProcessFact;
use khactl_model::leader_lease::{ELECTING, FenceOrder};
use khactl_model::spec::ValidSpec;
use khactl_model::state::Key;
use khactl_plan::failover::takeover::kill_after_ms;

/// The timeout of one API call. The balancer gives up on a dead API server sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The size limit for a certificate or key file.
const PEM_BYTES_MAX: u64 = 256 * 1024;

pub fn spawn(agent: &Arc<Agent>, member: &Arc<Member>) {
    for component in ELECTING {
        own::spawn(agent, member, component);
        let lost = lost::run(Arc::clone(member), component);
        agent.tasks.spawn_until_stop("lost hosts' Leases", lost);
    }
}

/// How khavip is to fence these processes.
pub(crate) fn fence_orders(
    member: &Member,
    spec: &ValidSpec,
    processes: &BTreeMap<ComponentName, ProcessFact>,
) -> BTreeMap<ComponentName, FenceOrder> {
    let level = member.cluster.state().feature_level;
    let orders = ELECTING.into_iter().filter_map(|name| {
        let mut order = member.identities.order(name, processes.get(&name)?);
        order.kill_after_ms = kill_after_ms(spec, name, level);
        Some((name, order))
    });
    orders.collect()
}

/// The kernel's hostname, as the local components see it.
pub fn machine() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

/// A client for a component's Lease. It uses that component's certificate and connects through this host's balancer.
async fn client(
    cluster: &Cluster,
    component: ComponentName,
    port: u16,
) -> Result<LeaseClient, HostError> {
    let cert = match component {
        ComponentName::KubeControllerManager => "controller-manager",
        _ => "scheduler",
    };
    let read = |file: String| async move {
        let path = cluster.config.data(&format!("pki/{component}/{file}"));
        files::read(path, PEM_BYTES_MAX)
            .await
            .map(Option::unwrap_or_default)
    };
    let material = TlsMaterial {
        ca_pem: cluster
            .state()
            .trusted_pem(Key::Kubernetes)
            .unwrap_or_default()
            .into(),
        identity: Some((
            read(format!("{cert}.crt")).await?,
            read(format!("{cert}.key")).await?,
        )),
    };
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    LeaseClient::new(component, address, &material, CALL_TIMEOUT)
}
