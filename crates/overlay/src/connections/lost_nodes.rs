//! Resets Pods' TCP connections to the Pods of a lost node, both direct ones and those through a Service (docs/recovering/lost-nodes.md).
//!
//! A Pod accepts only a reset with the exact sequence number. khanode sends it a bare ACK, and reads that number from the answer.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use futures::future::join_all;
use khactl_model::automation::Action;
use khactl_model::event::Event;
use khactl_model::nodes::{NetworkConfig, Peer};
use khactl_model::spec::AddressPrefix;
use khactl_netlink::segment::{Received, bare_ack, reset};
use khactl_sys::capture::Instruction;
use khactl_sys::packet::{frame_socket, listening_socket};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::conntrack::{self, Connection};
use super::{IDLE_ROUND, frame, liveness};
use crate::layout::{self, BRIDGE};
use crate::netlink::{Netlink, Table};
use crate::{instruction, tools};

const KUBELET_PORT: u16 = 10_250;
/// The answers to this many probes fit into a socket's buffer.
const BATCH: usize = 128;
/// The Pod's kernel is this host's, and answers at once.
const ANSWER_TIME: Duration = Duration::from_millis(20);
const READS_MAX: usize = 1_024;
const ETHERNET_BYTES: u8 = 14;

/// Never returns.
pub(super) async fn run(config: NetworkConfig, events: mpsc::Sender<Event>) {
    let mut reported = false;
    let (mut lost, mut sequence) = (config.lost.clone(), 0_u32);
    loop {
        // The leader's list is stale while this node cannot reach it, so a node that answers once is left alone.
        let checks = lost.iter().map(|node| is_silent(node, &config));
        let mut silent = join_all(checks).await.into_iter();
        lost.retain(|_| silent.next() == Some(true));
        if lost.is_empty() {
            return std::future::pending().await;
        }
        // A client ignores a probe that happens to fall into its receive window.
        sequence = sequence.wrapping_add(1 << 30);
        let (own, nodes) = (config.ranges.clone(), lost.clone());
        match tools::blocking(move || reset_all(&own, &nodes, sequence)).await {
            Ok(0) => {}
            Ok(count) => {
                tracing::info!(count, "reset Pods' connections to a lost node");
                if !std::mem::replace(&mut reported, true) {
                    let hosts: Vec<_> = lost.iter().map(|node| node.address.to_string()).collect();
                    let message = format!("reset {count} of the Pods' connections to lost nodes");
                    let evidence = format!(
                        "neither the members nor this node reach {}",
                        hosts.join(", ")
                    );
                    let _full = events
                        .try_send(Action::ResetPodConnections.event(0, "", message, evidence));
                }
            }
            Err(error) => tracing::warn!(%error, "cannot reset Pods' connections to a lost node"),
        }
        sleep(IDLE_ROUND).await;
    }
}

/// It probes through the pod network, as the connections go.
async fn is_silent(node: &Peer, config: &NetworkConfig) -> bool {
    let Some(range) = node.ranges.first() else {
        return false;
    };
    let gateway = SocketAddr::new(layout::gateway(*range), KUBELET_PORT);
    liveness::is_lost_now(gateway, &config.api_servers).await
}

/// Whether the connection is from a Pod in `own` to a Pod of the node. One with `hostNetwork` is known only behind a Service.
fn leads_to(connection: &Connection, own: &[AddressPrefix], node: &Peer) -> bool {
    let server = connection.server.ip();
    let is_translated = connection.destination != connection.server;
    own.iter()
        .any(|range| range.contains(connection.client.ip()))
        && (node.ranges.iter().any(|range| range.contains(server))
            || (is_translated && server == node.address))
}

/// Returns how many connections were reset.
fn reset_all(own: &[AddressPrefix], lost: &[Peer], sequence: u32) -> io::Result<usize> {
    let mut count = 0;
    for range in own {
        let connections = conntrack::list(range.address(), |connection| {
            lost.iter().any(|node| leads_to(connection, own, node))
        })?;
        for batch in connections.chunks(BATCH) {
            count += reset_batch(batch, range.address().is_ipv4(), sequence)?;
        }
    }
    Ok(count)
}

/// A connection whose client does not answer keeps its conntrack entry, so the next round finds it again.
fn reset_batch(batch: &[Connection], ipv4: bool, sequence: u32) -> io::Result<usize> {
    let mut netlink = Netlink::open()?;
    let Some(bridge) = netlink.link(BRIDGE)? else {
        return Ok(0);
    };
    let pods = netlink.neighbors(Table::Neighbors, bridge.index)?;
    let ethertype = if ipv4 { 0x0800 } else { 0x86dd };
    let listener = listening_socket(bridge.index, ethertype, &from_clients(batch, ipv4))?;
    let sender = frame_socket(bridge.index)?;
    let send = |connection: &Connection, segment: &[u8]| {
        let pod = pods
            .iter()
            .find(|pod| pod.address == connection.client.ip())?;
        let macs = [pod.mac, bridge.mac.unwrap_or_default()];
        let bytes = frame(macs, connection.destination, connection.client, segment);
        rustix::io::write(&sender, &bytes).ok()
    };
    for connection in batch {
        let probe = bare_ack(connection.destination, connection.client, sequence);
        if send(connection, &probe).is_none() {
            netlink.resolve(bridge.index, connection.client.ip())?;
        }
    }
    std::thread::sleep(ANSWER_TIME);
    let (answers, mut answered, mut count) = (receive(&listener), Vec::new(), 0);
    for connection in batch {
        // The bridge may have translated the Service's address already.
        let ends = [connection.destination, connection.server];
        let answer = ends
            .iter()
            .find_map(|to| answers.get(&(connection.client, *to)));
        let Some(answer) = answer else { continue };
        if let Some(expected) = answer.acknowledged {
            let segment = reset(connection.destination, connection.client, expected);
            count += usize::from(send(connection, &segment).is_some());
        }
        answered.push(connection);
    }
    conntrack::delete(answered)?;
    Ok(count)
}

/// Passes the packets with a client's source port, so that the Pods' other traffic does not fill the buffer.
fn from_clients(batch: &[Connection], ipv4: bool) -> Vec<Instruction> {
    let ip_header = if ipv4 { 20 } else { 40 };
    let mut filter = vec![instruction(0x28, 0, u32::from(ETHERNET_BYTES) + ip_header)];
    for connection in batch {
        filter.push(instruction(0x15, 1, connection.client.port().into()));
        filter.push(instruction(0x06, 0, 128));
    }
    filter.push(instruction(0x06, 0, 0));
    filter
}

fn receive(listener: &OwnedFd) -> BTreeMap<(SocketAddr, SocketAddr), Received> {
    let mut answers = BTreeMap::new();
    for _ in 0..READS_MAX {
        let mut bytes = [0_u8; 128];
        let Ok(length) = rustix::io::read(listener, &mut bytes[..]) else {
            break;
        };
        let packet = bytes.get(usize::from(ETHERNET_BYTES)..length);
        let answer = packet.and_then(Received::parse);
        answers.extend(answer.map(|answer| ((answer.from, answer.to), answer)));
    }
    answers
}
