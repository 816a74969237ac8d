//! The sockets of another process.

use std::net::{Shutdown, TcpStream};
use std::os::fd::RawFd;
use std::path::Path;

use khactl_sys::pidfd::PidFd;
use rustix::process::{PidfdGetfdFlags, pidfd_getfd};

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

/// Closes the connections that a process has accepted on a port, and returns their number. It closes none if the kernel denies
/// access to the process.
pub(super) fn disconnect_clients(process: &PidFd, port: u16) -> usize {
    let Ok(pidfd) = process.descriptor() else {
        return 0;
    };
    open_sockets(&Path::new("/proc").join(process.pid().to_string()))
        .into_iter()
        .filter_map(|(_, number)| pidfd_getfd(&pidfd, number, PidfdGetfdFlags::empty()).ok())
        .map(TcpStream::from)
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
