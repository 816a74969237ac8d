//! Closes this host's own connections to a lost host. conntrack shows where a connection to a Service leads.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use khactl_errors::codes;
use khactl_model::automation::{Permit, kind};
use khactl_model::status::Problem;
use khactl_netlink::sockets::{self, Socket};

use super::conntrack::{self, Connection};

fn ends(entries: &[Connection]) -> BTreeSet<(SocketAddr, SocketAddr)> {
    let all = entries.iter();
    all.map(|entry| (entry.client, entry.destination)).collect()
}

/// Closes those of the connections that are this host's own, and returns their local addresses. Blocks.
pub(super) fn close_entries(entries: &[Connection]) -> io::Result<BTreeSet<SocketAddr>> {
    if entries.is_empty() || !sockets::can_close() {
        return Ok(BTreeSet::new());
    }
    let ends = ends(entries);
    let own = sockets::opened_here(false, |it| ends.contains(&(it.local, it.remote)))?;
    sockets::close(&own)?;
    Ok(own.iter().map(|socket| socket.local).collect())
}

/// Closes the connections that a process has opened to these servers, direct ones and those through a Service, and returns their number. `inodes`
/// lists the sockets of the process. Reading conntrack's table is costly, so a repetition should set `only_opening`. Blocks.
pub fn close_leading_to(
    servers: &BTreeSet<SocketAddr>,
    only_opening: bool,
    inodes: impl FnOnce() -> BTreeSet<u64>,
    _: &Permit<kind::CloseWithdrawnConnections>,
) -> io::Result<usize> {
    let mut own = sockets::opened_here(only_opening, |it| !it.remote.ip().is_loopback())?;
    if !own.is_empty() {
        let inodes = inodes();
        own.retain(|socket| inodes.contains(&socket.inode));
    }
    let mut translated = BTreeSet::new();
    for is_ipv4 in [true, false] {
        if let Some(socket) = own.iter().find(|it| it.remote.is_ipv4() == is_ipv4) {
            let entries = conntrack::list(socket.remote.ip(), |it| servers.contains(&it.server));
            // A host without conntrack has only direct connections.
            translated.extend(ends(&entries.unwrap_or_default()));
        }
    }
    let is_lost =
        |it: &Socket| servers.contains(&it.remote) || translated.contains(&(it.local, it.remote));
    own.retain(is_lost);
    sockets::close(&own)
}

/// What `khactl status` says about a kernel that cannot close another program's sockets.
pub fn advisory(host: &str) -> Option<Problem> {
    (!sockets::can_close()).then(|| {
        let text = "the kernel cannot close another program's connections, so programs in this \
            host's network can wait 45 s after a failover";
        Problem::new(codes::CANNOT_CLOSE_SOCKETS, text).on(host)
    })
}
