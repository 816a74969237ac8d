//! Deletes conntrack entries through netlink.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use khactl_model::spec::AddressPrefix;
use khactl_netlink::channel::Channel;
use khactl_netlink::message::{ACK, DUMP, Message, NESTED, find};

use crate::netlink::{family, find_address};

const IPCTNL_MSG_CT_NEW: u16 = 0x0100;
const IPCTNL_MSG_CT_GET: u16 = 0x0101;
const IPCTNL_MSG_CT_DELETE: u16 = 0x0102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
// Each is followed by the attribute for the destination.
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_PROTO_SRC_PORT: u16 = 2;

/// Deletes the entries of connections from `ranges` to `service` that lead to a lost server, and returns their clients.
pub(super) fn delete(
    service: SocketAddr,
    lost: &BTreeSet<SocketAddr>,
    ranges: &[AddressPrefix],
) -> io::Result<Vec<SocketAddr>> {
    let header = [family(service.ip()), 0, 0, 0];
    let select = |entry: &[u8]| -> Option<(SocketAddr, Message)> {
        let attributes = entry.get(header.len()..)?;
        let original = find(attributes, CTA_TUPLE_ORIG)?;
        let (client, destination) = endpoints(original)?;
        let (server, _) = endpoints(find(attributes, CTA_TUPLE_REPLY)?)?;
        (destination == service
            && lost.contains(&server)
            && ranges.iter().any(|range| range.contains(client.ip())))
        .then(|| {
            let mut deletion = Message::default();
            deletion.begin(IPCTNL_MSG_CT_DELETE, ACK, &header);
            deletion.attribute(CTA_TUPLE_ORIG | NESTED, original);
            (client, deletion)
        })
    };
    let mut channel = Channel::netfilter()?;
    let mut request = Message::default();
    request.begin(IPCTNL_MSG_CT_GET, DUMP, &header);
    let mut found: Vec<(SocketAddr, Message)> = Vec::new();
    channel.dump(&request, IPCTNL_MSG_CT_NEW, |entry| {
        found.extend(select(entry));
    })?;
    let mut clients = Vec::new();
    for (client, deletion) in found {
        match channel.execute(&deletion) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => clients.push(client),
        }
    }
    Ok(clients)
}

/// The source and the destination of a tuple with ports.
fn endpoints(tuple: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    let (addresses, ports) = (find(tuple, CTA_TUPLE_IP)?, find(tuple, CTA_TUPLE_PROTO)?);
    let endpoint = |offset: u16| {
        let address = find_address(addresses, CTA_IP_V4_SRC + offset)
            .or_else(|| find_address(addresses, CTA_IP_V6_SRC + offset))?;
        let port: [u8; 2] = find(ports, CTA_PROTO_SRC_PORT + offset)?.try_into().ok()?;
        Some(SocketAddr::new(address, u16::from_be_bytes(port)))
    };
    endpoint(0).zip(endpoint(1))
}
