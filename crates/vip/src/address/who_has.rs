//! A one-shot check for a duplicate address, which is otherwise indistinguishable from a host that fails intermittently.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use khactl_sys::clock::monotonic;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::address::conflict::{Conflicts, format_mac};
use crate::address::netlink::{Address, Netlink};
use crate::address::target::{Target, same_network};
use khactl_netlink::frames::Mac;

/// Three probes 100 ms apart, plus 100 ms for the last reply.
const PROBE_DURATION: Duration = Duration::from_millis(300);

/// The hardware addresses of other machines that answer for `address`, which is this host's own or of one of its networks. Takes 0.3 s.
/// [`io::ErrorKind::NotFound`] if no interface is in its network.
pub fn who_has(address: IpAddr) -> io::Result<BTreeSet<String>> {
    let mut netlink = Netlink::open()?;
    let links = netlink.links()?;
    let addresses = netlink.addresses()?;
    let near = |own: &&Address| same_network(address, own.address, own.prefix);
    let local = addresses
        .iter()
        .find(|own| own.address == address)
        .or_else(|| addresses.iter().filter(near).max_by_key(|own| own.prefix));
    let local = local.ok_or(io::ErrorKind::NotFound)?;
    let link = links.iter().find(|link| link.index == local.index);
    let link = link.ok_or(io::ErrorKind::NotFound)?;
    // Another interface of this host may answer too.
    let own: BTreeSet<Mac> = links.iter().filter_map(|link| link.mac).collect();
    let Some(mac) = link.mac else {
        return Ok(BTreeSet::new());
    };
    let target = Target {
        address,
        index: link.index,
        interface: link.name.clone(),
        mac,
        routed: false,
    };
    let begun = monotonic();
    let mut conflicts = Conflicts::open(&[target], begun)?;
    let mut others = BTreeSet::new();
    loop {
        let now = monotonic();
        let claims = conflicts.read().into_iter().map(|(_, by)| by);
        others.extend(claims.filter(|by| !own.contains(by)).map(format_mac));
        let left = PROBE_DURATION.saturating_sub(now.saturating_sub(begun));
        if left.is_zero() {
            return Ok(others);
        }
        conflicts.send_probes(now, |target| target.mac);
        let next = conflicts
            .next()
            .map_or(left, |next| next.saturating_sub(now));
        let timeout = Timespec::try_from(next.min(left)).ok();
        let mut waited: Vec<_> = conflicts
            .descriptors()
            .map(|descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN))
            .collect();
        match poll(&mut waited, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}
