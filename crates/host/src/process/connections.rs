//! The sockets of another process.

use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::os::fd::{OwnedFd, RawFd};
use std::path::Path;

use khactl_sys::pidfd::PidFd;
use khactl_sys::tcp::{self, Idle};
use rustix::process::{PidfdGetfdFlags, pidfd_getfd};

use crate::offload::offload;

/// The inode and the descriptor of each open socket of a process, given its directory in `/proc`.
pub fn open_sockets(process: &Path) -> Vec<(u64, RawFd)> {
    let Ok(entries) = std::fs::read_dir(process.join("fd")) else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter_map(|entry| {
            let target = std::fs::read_link(entry.path()).ok()?;
            let inode = target.to_str()?.strip_prefix("socket:[")?;
            let inode = inode.strip_suffix(']')?.parse().ok()?;
            Some((inode, entry.file_name().to_str()?.parse().ok()?))
        })
        .collect()
}

/// A duplicate of each socket of a process, one at a time. There is none if the kernel denies access to the process.
fn duplicates(pid: u32, process: &OwnedFd) -> impl Iterator<Item = TcpStream> {
    open_sockets(&Path::new("/proc").join(pid.to_string()))
        .into_iter()
        .filter_map(move |(_, number)| pidfd_getfd(process, number, PidfdGetfdFlags::empty()).ok())
        .map(TcpStream::from)
}

/// Duplicates of the TCP connections of a process to one address, given its PID and its pidfd. A connection stays open for as long as its
/// duplicate does, so drop them soon.
pub async fn peer_connections(pid: u32, process: OwnedFd, peer: IpAddr) -> Vec<(TcpStream, Idle)> {
    offload(move || {
        let is_peer = |found: SocketAddr| found.ip().to_canonical() == peer;
        duplicates(pid, &process)
            .filter(|socket| socket.peer_addr().is_ok_and(is_peer))
            .filter_map(|socket| tcp::idle(&socket).ok().map(|idle| (socket, idle)))
            .collect()
    })
    .await
}

/// Closes the connections that a process has accepted on a port, and returns their number.
pub(super) fn disconnect_clients(process: &PidFd, port: u16) -> usize {
    let Ok(pidfd) = process.descriptor() else {
        return 0;
    };
    duplicates(process.pid(), &pidfd)
        .filter(|socket| socket.local_addr().is_ok_and(|own| own.port() == port))
        .filter(|socket| socket.peer_addr().is_ok() && socket.shutdown(Shutdown::Both).is_ok())
        .count()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_the_clients_of_that_port_are_disconnected() {
        let [(listener, mut client, _accepted), (_, mut other, mut kept)] = [(); 2].map(|()| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let accepted = listener.accept().unwrap().0;
            (listener, client, accepted)
        });
        let address = listener.local_addr().unwrap();
        let process = PidFd::open(std::process::id()).unwrap();
        assert_eq!(disconnect_clients(&process, address.port()), 1);
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        kept.write_all(b"x").unwrap();
        assert_eq!(other.read(&mut [0]).unwrap(), 1);
        TcpStream::connect(address).unwrap();
    }
}
