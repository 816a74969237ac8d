//! Sets TCP timeouts on the sockets of a supervised process that has no option for them.
//!
//! Each socket is duplicated with `pidfd_getfd(2)` for a moment. No other process is touched.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{OwnedFd, RawFd};
use std::time::Duration;

use khactl_sys::pidfd::PidFd;
use khactl_sys::process_stat::ProcessStat;
use rustix::io::Errno;
use rustix::net::{getpeername, getsockname, sockopt};
use rustix::process::{PidfdGetfdFlags, pidfd_getfd};

use crate::offload::offload;

/// An idle connection is probed this often, so that the side that only reads also notices a partition.
const KEEPALIVE: Duration = Duration::from_secs(2);

/// The timeouts of one process's connections from or to one port.
#[derive(Debug)]
pub struct TcpTimeouts {
    process: PidFd,
    port: u16,
    timeout: Duration,
    /// The inodes of sockets that are known to use other ports.
    unrelated: BTreeSet<u64>,
}

impl TcpTimeouts {
    /// For the process with that PID and start time. `NotFound` if it has exited.
    pub fn open(pid: u32, start_ticks: u64, port: u16, timeout: Duration) -> io::Result<Self> {
        let process = PidFd::open(pid)?;
        if ProcessStat::of(pid).is_none_or(|found| found.start_ticks != start_ticks) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Self {
            process,
            port,
            timeout,
            unrelated: BTreeSet::new(),
        })
    }

    /// Makes the kernel close each present connection once its peer has acknowledged nothing for the timeout.
    ///
    /// Fails if the process has exited, or if the kernel or a security policy denies access to its sockets.
    pub async fn apply(mut self) -> io::Result<Self> {
        offload(move || {
            let mut unrelated = BTreeSet::new();
            for (inode, number) in sockets(self.process.pid())? {
                if self.unrelated.contains(&inode) || self.apply_to(inode, number)? == Some(false) {
                    unrelated.insert(inode);
                }
            }
            self.unrelated = unrelated;
            Ok(self)
        })
        .await
    }

    /// Whether the socket uses the port; `None` if that is not known yet, or the socket was closed.
    fn apply_to(&self, inode: u64, number: RawFd) -> io::Result<Option<bool>> {
        let socket = match pidfd_getfd(&self.process, number, PidfdGetfdFlags::empty()) {
            Err(Errno::BADF) => return Ok(None),
            other => other?,
        };
        // The descriptor may have been reused since it was listed.
        if rustix::fs::fstat(&socket)?.st_ino != inode {
            return Ok(None);
        }
        let uses_port = self.uses_port(&socket);
        if uses_port == Some(true) {
            // Set on every pass, because the process may set its own keepalive after it connects.
            let timeout_ms = u32::try_from(self.timeout.as_millis()).unwrap_or(u32::MAX);
            sockopt::set_tcp_user_timeout(&socket, timeout_ms)?;
            sockopt::set_tcp_keepintvl(&socket, KEEPALIVE)?;
            sockopt::set_socket_keepalive(&socket, true)?;
            if sockopt::tcp_keepidle(&socket)? != KEEPALIVE {
                sockopt::set_tcp_keepidle(&socket, KEEPALIVE)?;
            }
        }
        Ok(uses_port)
    }

    fn uses_port(&self, socket: &OwnedFd) -> Option<bool> {
        let Ok(local) = SocketAddr::try_from(getsockname(socket).ok()?) else {
            return Some(false);
        };
        let peer = SocketAddr::try_from(getpeername(socket).ok()??).ok()?;
        Some(local.port() == self.port || peer.port() == self.port)
    }
}

/// The inode and descriptor of each socket of a process.
fn sockets(pid: u32) -> io::Result<impl Iterator<Item = (u64, RawFd)>> {
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd"))?;
    Ok(entries.flatten().filter_map(|entry| {
        let target = std::fs::read_link(entry.path()).ok()?;
        let inode = target
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?;
        Some((
            inode.parse().ok()?,
            entry.file_name().to_str()?.parse().ok()?,
        ))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    const TIMEOUT: Duration = Duration::from_secs(7);

    fn connection(listener: &TcpListener) -> [TcpStream; 2] {
        let dialed = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        [dialed, listener.accept().unwrap().0]
    }

    fn options(socket: &TcpStream) -> (u32, bool) {
        let probed = sockopt::socket_keepalive(socket).unwrap()
            && sockopt::tcp_keepidle(socket).unwrap() == KEEPALIVE;
        (sockopt::tcp_user_timeout(socket).unwrap(), probed)
    }

    #[tokio::test]
    async fn both_ends_of_the_ports_connections_get_timeouts_and_no_others() {
        let [peers, clients] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let (pid, port) = (std::process::id(), peers.local_addr().unwrap().port());
        let start_ticks = ProcessStat::of(pid).unwrap().start_ticks;
        let (early, other) = (connection(&peers), connection(&clients));
        let timeouts = TcpTimeouts::open(pid, start_ticks, port, TIMEOUT).unwrap();
        let timeouts = timeouts.apply().await.unwrap();
        let late = connection(&peers);
        timeouts.apply().await.unwrap();
        for socket in early.iter().chain(&late) {
            assert_eq!(options(socket), (7_000, true));
        }
        for socket in &other {
            assert_eq!(options(socket), (0, false));
        }
    }

    #[test]
    fn a_reused_pid_is_refused() {
        let pid = std::process::id();
        let other_start = ProcessStat::of(pid).unwrap().start_ticks + 1;
        let error = TcpTimeouts::open(pid, other_start, 1, TIMEOUT).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
