//! Holds duplicate descriptors of khavip's packet sockets. Closing the last descriptor of a packet socket waits for an RCU grace
//! period. For a killed process these waits run in sequence before its exit is visible: about 50 ms for four sockets, during which its
//! VIP must not be released (docs/internals/lease.md, K1). With duplicates here, the exit is visible at once, and the sockets are closed in the
//! background after the release.
//!
//! The duplicates are never read or written. Packets that arrive between the exit and the release stay in the bounded kernel queues and
//! are discarded on close.

use khactl_host::process::open_sockets;
use rustix::fs::fstat;
use rustix::process::{PidfdGetfdFlags, pidfd_getfd};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::path::Path;

/// The duplicate descriptors, by socket inode.
#[derive(Debug, Default)]
pub struct SpareSockets {
    pid: u32,
    /// All packet sockets in the process's network namespace at the last check. khavip may have thousands of descriptors, so they are
    /// scanned only when this set changes.
    listed: BTreeSet<u64>,
    held: BTreeMap<u64, OwnedFd>,
}

impl SpareSockets {
    /// Updates the duplicates to match the process's open packet sockets. If khad may not inspect the process, nothing is held and its
    /// exit is visible later. Returns the sockets that it has closed since the last call; dropping them blocks.
    pub fn follow(&mut self, pid: u32, pidfd: impl AsFd) -> Vec<OwnedFd> {
        let process = Path::new("/proc").join(pid.to_string());
        let listed = std::fs::read_to_string(process.join("net/packet")).unwrap_or_default();
        let listed = packet_inodes(&listed);
        if (pid, &listed) == (self.pid, &self.listed) {
            return Vec::new();
        }
        let closed = self.hold(&process, pidfd, &listed);
        (self.pid, self.listed) = (pid, listed);
        closed
    }

    /// How many sockets are held.
    pub fn len(&self) -> usize {
        self.held.len()
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    fn hold(&mut self, process: &Path, pidfd: impl AsFd, inodes: &BTreeSet<u64>) -> Vec<OwnedFd> {
        let open: BTreeMap<u64, RawFd> = open_sockets(process)
            .into_iter()
            .filter(|(inode, _)| inodes.contains(inode))
            .collect();
        let held = std::mem::take(&mut self.held).into_iter();
        let (held, closed): (BTreeMap<_, _>, BTreeMap<_, _>) =
            held.partition(|(inode, _)| open.contains_key(inode));
        self.held = held;
        for (inode, number) in open {
            if self.held.contains_key(&inode) {
                continue;
            }
            let Ok(spare) = pidfd_getfd(&pidfd, number, PidfdGetfdFlags::empty()) else {
                continue;
            };
            // The descriptor number may have been reused since it was listed.
            if fstat(&spare).is_ok_and(|found| found.st_ino == inode) {
                self.held.insert(inode, spare);
            }
        }
        closed.into_values().collect()
    }
}

/// The inodes in the kernel's list of packet sockets: the last of nine columns, below a heading.
fn packet_inodes(listed: &str) -> BTreeSet<u64> {
    listed
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().nth(8)?.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_sys::pidfd::PidFd;
    use std::net::UdpSocket;

    #[test]
    fn the_inodes_are_read_from_the_kernels_list() {
        let listed = "sk               RefCnt Type Proto  Iface R Rmem   User   Inode\n\
                      ffff8881 3      3    0806   2     1 0      0      4711  \n\
                      ffff8882 3      10   86dd   2     1 0      0      4712  \n";
        assert_eq!(packet_inodes(listed), BTreeSet::from([4711, 4712]));
        assert_eq!(packet_inodes(""), BTreeSet::new());
    }

    #[test]
    fn a_socket_is_held_as_long_as_the_process_has_it() {
        let process = Path::new("/proc/self");
        let pidfd = PidFd::open(std::process::id()).unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let inode = fstat(&socket).unwrap().st_ino;
        let mut spare = SpareSockets::default();
        spare.hold(process, &pidfd, &BTreeSet::from([inode]));
        assert_eq!(spare.held.keys().collect::<Vec<_>>(), [&inode]);
        spare.hold(process, &pidfd, &BTreeSet::new());
        assert!(spare.is_empty(), "it is no packet socket any more");
    }
}
