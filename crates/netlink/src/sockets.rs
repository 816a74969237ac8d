//! Closes TCP connections of any process in this network namespace, as `ss --kill` does.

use std::io;
use std::net::IpAddr;

use crate::channel::Channel;
use crate::message::{ACK, DUMP, Message};
use crate::route::family;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
const TCP: u8 = 6;
/// The bits of the states `ESTABLISHED` and `SYN_SENT`, in which a program waits for its peer.
const WAITING: u32 = 1 << 1 | 1 << 2;

/// `inet_diag_sockid`: both ports, both addresses, the interface, and a cookie that no later socket shares.
type SocketId = [u8; 48];

/// A TCP connection as the kernel has listed it.
#[derive(Debug)]
pub struct Socket {
    family: u8,
    id: SocketId,
}

fn request(kind: u16, flags: u16, family: u8, id: &SocketId) -> Message {
    let fixed = [&[family, TCP, 0, 0], &WAITING.to_ne_bytes(), &id[..]].concat();
    let mut message = Message::default();
    message.begin(kind, flags, &fixed);
    message
}

/// The connections whose local address is `local`.
pub fn list_from(local: IpAddr) -> io::Result<Vec<Socket>> {
    let forms = match local {
        // An IPv6 socket can carry an IPv4 connection.
        IpAddr::V4(address) => {
            let mapped = address.to_ipv6_mapped();
            vec![
                (family(local), address.octets().to_vec()),
                (family(mapped.into()), mapped.octets().to_vec()),
            ]
        }
        IpAddr::V6(address) => vec![(family(local), address.octets().to_vec())],
    };
    let (mut channel, mut found) = (Channel::sockets()?, Vec::new());
    for (family, address) in forms {
        let list = request(SOCK_DIAG_BY_FAMILY, DUMP, family, &[0; 48]);
        channel.dump(&list, SOCK_DIAG_BY_FAMILY, |socket| {
            // The ID follows four bytes of state, and its local address follows the two ports.
            let id: Option<&SocketId> = socket.get(4..).and_then(<[u8]>::first_chunk);
            let id = id.filter(|id| id[4..].starts_with(&address));
            found.extend(id.map(|&id| Socket { family, id }));
        })?;
    }
    Ok(found)
}

/// Closes those of the connections that still exist, and returns their number. Their owners get `ECONNABORTED`.
///
/// Needs CAP_NET_ADMIN, and a kernel with `CONFIG_INET_DIAG_DESTROY`.
pub fn close(sockets: &[Socket]) -> io::Result<usize> {
    let (mut channel, mut closed) = (Channel::sockets()?, 0);
    for socket in sockets {
        match channel.execute(&request(SOCK_DESTROY, ACK, socket.family, &socket.id)) {
            Ok(()) => closed += 1,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(closed)
}
