//! Lists and deletes conntrack entries through netlink.

use std::io;
use std::net::{IpAddr, SocketAddr};

use khactl_netlink::channel::Channel;
use khactl_netlink::message::{ACK, DUMP, Message, NESTED, find};
use khactl_netlink::route::{family, find_address};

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
const CTA_PROTO_NUM: u16 = 1;
const TCP: u8 = 6;

/// The entry of a TCP connection.
pub(super) struct Connection {
    pub(super) client: SocketAddr,
    /// What the client has connected to, such as a Service.
    pub(super) destination: SocketAddr,
    /// Where the connection leads after translation.
    pub(super) server: SocketAddr,
    /// The kernel's form of the first two, which identifies the entry.
    tuple: Vec<u8>,
}

/// The selected entries in the IP family of `address`.
pub(super) fn list(
    address: IpAddr,
    select: impl Fn(&Connection) -> bool,
) -> io::Result<Vec<Connection>> {
    let header = [family(address), 0, 0, 0];
    let read = |entry: &[u8]| -> Option<Connection> {
        let attributes = entry.get(header.len()..)?;
        let original = find(attributes, CTA_TUPLE_ORIG)?;
        let protocol = find(find(original, CTA_TUPLE_PROTO)?, CTA_PROTO_NUM)?;
        let (client, destination) = endpoints(original)?;
        let (server, _) = endpoints(find(attributes, CTA_TUPLE_REPLY)?)?;
        (protocol == [TCP]).then(|| Connection {
            client,
            destination,
            server,
            tuple: original.to_vec(),
        })
    };
    let mut request = Message::default();
    request.begin(IPCTNL_MSG_CT_GET, DUMP, &header);
    let mut found = Vec::new();
    Channel::netfilter()?.dump(&request, IPCTNL_MSG_CT_NEW, |entry| {
        found.extend(read(entry).filter(&select));
    })?;
    Ok(found)
}

pub(super) fn delete<'a>(connections: impl IntoIterator<Item = &'a Connection>) -> io::Result<()> {
    let mut channel = Channel::netfilter()?;
    for connection in connections {
        let header = [family(connection.client.ip()), 0, 0, 0];
        let mut deletion = Message::default();
        deletion.begin(IPCTNL_MSG_CT_DELETE, ACK, &header);
        deletion.attribute(CTA_TUPLE_ORIG | NESTED, &connection.tuple);
        match channel.execute(&deletion) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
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
