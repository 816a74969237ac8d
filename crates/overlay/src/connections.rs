//! Resets the connections through the `kubernetes` Service to a lost host (docs/operating/client-failover.md).
//!
//! khanode deletes the connection's conntrack entry, and sends the Pod a bare ACK from the Service address. kube-proxy's rules
//! translate the Pod's answer anew, and a live host's kernel resets it. If they choose the lost host again, the next round repeats this.
//! No frame reaches the node's own sockets, so khanode closes those.

mod conntrack;
pub mod host_sockets;
mod liveness;
mod lost_nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{join, join_all};
use khactl_model::automation::Action;
use khactl_model::event::Event;
use khactl_model::nodes::NetworkConfig;
use khactl_model::spec::AddressPrefix;
use khactl_netlink::route::octets;
use khactl_netlink::segment::{bare_ack, checksum};
use khactl_sys::clock::boottime;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::layout::BRIDGE;
use crate::netlink::{Mac, Netlink, Table};
use crate::{Network, tools};

/// Linux answers one probe per connection in 500 ms, so this is a little more than half of that.
const ROUND: Duration = Duration::from_millis(260);
/// How long a client is probed after its entry was deleted. One that ignores a probe makes no new entry to be found by.
const PROBE_FOR: Duration = Duration::from_secs(3);
/// Reading the conntrack table is costly, and a host may be lost for days.
const IDLE_ROUND: Duration = Duration::from_secs(5);

pub(crate) async fn run(wanted: watch::Receiver<Option<Network>>, events: &mpsc::Sender<Event>) {
    let servers = follow(wanted.clone(), probed_hosts, watch_servers, events);
    join(servers, follow(wanted, config_of, lost_nodes::run, events)).await;
}

/// Sets `api_servers` to the hosts to probe. A member reaches itself even while it is cut off, so the witnesses take its place.
fn probed_hosts(network: Option<&Network>) -> NetworkConfig {
    let mut config = config_of(network);
    config.lost.clear();
    let own = network.map(|network| network.address);
    let mut others = config.api_servers.clone();
    others.retain(|server| Some(server.ip()) != own);
    if others.len() < config.api_servers.len() && others.len() + config.witnesses.len() > 1 {
        others.extend_from_slice(&config.witnesses);
        config.api_servers = others;
    }
    config
}

/// Restarts `work` whenever the part of the network that it uses changes.
async fn follow<F: Future<Output = ()>>(
    mut wanted: watch::Receiver<Option<Network>>,
    part: fn(Option<&Network>) -> NetworkConfig,
    work: fn(NetworkConfig, mpsc::Sender<Event>) -> F,
    events: &mpsc::Sender<Event>,
) {
    loop {
        let config = part(wanted.borrow_and_update().as_ref());
        // A changed peer list must not restart the detection.
        let changed = async {
            wanted
                .wait_for(|network| part(network.as_ref()) != config)
                .await
                .is_ok()
        };
        tokio::select! {
            open = changed => if !open { return; },
            () = work(config.clone(), events.clone()) => {}
        }
    }
}

fn config_of(network: Option<&Network>) -> NetworkConfig {
    network
        .filter(|network| network.runs_pods)
        .map_or_else(NetworkConfig::default, |network| network.config.clone())
}

/// Never returns.
async fn watch_servers(config: NetworkConfig, events: mpsc::Sender<Event>) {
    if let Some(service) = config.api_service
        && config.api_servers.len() > 1
    {
        let (sender, lost) = watch::channel(BTreeSet::new());
        let silences = std::sync::Mutex::default();
        let mut monitors = Vec::new();
        for server in &config.api_servers {
            monitors.push(liveness::monitor(*server, &config, &silences, &sender));
        }
        join(join_all(monitors), reset(&config, service, lost, &events)).await;
    }
    std::future::pending::<()>().await;
}

async fn reset(
    config: &NetworkConfig,
    service: SocketAddr,
    mut lost_servers: watch::Receiver<BTreeSet<SocketAddr>>,
    events: &mpsc::Sender<Event>,
) {
    // The lost servers whose outage already has its event.
    let mut reported: BTreeSet<SocketAddr> = BTreeSet::new();
    let mut clients: BTreeMap<SocketAddr, Duration> = BTreeMap::new();
    let (mut sequence, mut lost, mut active_at) = (0_u32, BTreeSet::new(), Duration::ZERO);
    loop {
        let before = std::mem::replace(&mut lost, lost_servers.borrow_and_update().clone());
        if !lost.is_subset(&before) {
            active_at = boottime();
        }
        clients.retain(|_, deleted| boottime().saturating_sub(*deleted) < PROBE_FOR);
        reported.retain(|server| lost.contains(server));
        if !lost.is_empty() {
            let (ranges, lost) = (config.ranges.clone(), lost.clone());
            match tools::blocking(move || forget(service, &lost, &ranges)).await {
                Ok(found) => {
                    for (client, server) in found {
                        active_at = boottime();
                        if is_pod(&config.ranges, client) {
                            clients.insert(client, active_at);
                        }
                        if reported.insert(server) {
                            let message =
                                format!("reset the connections to the API server {server}");
                            let evidence =
                                "its host answers no probe, while another one does".to_owned();
                            let _full = events.try_send(
                                Action::ResetPodApiConnections.event(0, "", message, evidence),
                            );
                        }
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot read Pods' connections to a lost API server");
                }
            }
        }
        if !clients.is_empty() {
            // A client ignores a probe that happens to fall into its receive window.
            sequence = sequence.wrapping_add(1 << 30);
            let targets: Vec<SocketAddr> = clients.keys().copied().collect();
            if let Err(error) = tools::blocking(move || probe(service, &targets, sequence)).await {
                tracing::warn!(%error, "cannot reset Pods' connections to a lost API server");
            }
        }
        // New connections can go to the lost host until kube-proxy has learned of the loss.
        let pause = if boottime() < active_at + PROBE_FOR {
            ROUND
        } else {
            IDLE_ROUND
        };
        let _unchanged = timeout(pause, lost_servers.changed()).await;
    }
}

fn is_pod(ranges: &[AddressPrefix], client: SocketAddr) -> bool {
    ranges.iter().any(|range| range.contains(client.ip()))
}

/// Of the connections to `service` that lead to a lost server, closes this host's own, and deletes their entries and those of its Pods.
/// Returns their clients and servers.
fn forget(
    service: SocketAddr,
    lost: &BTreeSet<SocketAddr>,
    ranges: &[AddressPrefix],
) -> io::Result<Vec<(SocketAddr, SocketAddr)>> {
    let mut found = conntrack::list(service.ip(), |entry| {
        entry.destination == service && lost.contains(&entry.server)
    })?;
    let closed = host_sockets::close_entries(&found).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot close this host's connections to a lost API server");
        BTreeSet::new()
    });
    found.retain(|entry| is_pod(ranges, entry.client) || closed.contains(&entry.client));
    conntrack::delete(&found)?;
    Ok(found
        .iter()
        .map(|entry| (entry.client, entry.server))
        .collect())
}

/// It sends whole frames, because a probe through the IP stack would get a conntrack entry that keeps the answer from being translated.
fn probe(service: SocketAddr, clients: &[SocketAddr], sequence: u32) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let Some(bridge) = netlink.link(BRIDGE)? else {
        return Ok(());
    };
    let pods = netlink.neighbors(Table::Neighbors, bridge.index)?;
    let socket = khactl_sys::packet::frame_socket(bridge.index)?;
    let mut result = Ok(());
    for client in clients {
        let sent = if let Some(pod) = pods.iter().find(|pod| pod.address == client.ip()) {
            let bytes = frame(
                [pod.mac, bridge.mac.unwrap_or_default()],
                service,
                *client,
                &bare_ack(service, *client, sequence),
            );
            rustix::io::write(&socket, &bytes)
                .map(drop)
                .map_err(io::Error::from)
        } else {
            netlink.resolve(bridge.index, client.ip())
        };
        result = result.and(sent);
    }
    result
}

/// `macs` is the destination, then the source.
fn frame(macs: [Mac; 2], from: SocketAddr, to: SocketAddr, segment: &[u8]) -> Vec<u8> {
    // The EtherType, and the IP header up to its addresses, for 20 bytes of TCP with a hop limit of 64.
    let (ethertype, start): (u16, &[u8]) = if to.is_ipv4() {
        (0x0800, &[0x45, 0, 0, 40, 0, 0, 0x40, 0, 64, 6, 0, 0][..])
    } else {
        (0x86dd, &[0x60, 0, 0, 0, 0, 20, 6, 64][..])
    };
    let mut header = [start.to_vec(), octets(from.ip()), octets(to.ip())].concat();
    if to.is_ipv4() {
        let sum = checksum(&header);
        header[10..12].copy_from_slice(&sum);
    }
    let mut frame = macs.concat();
    frame.extend(ethertype.to_be_bytes());
    frame.extend(header);
    frame.extend(segment);
    frame
}
