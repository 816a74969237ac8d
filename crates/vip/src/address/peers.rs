//! Learns the lease peers' MAC addresses from their authenticated datagrams, and installs them as permanent neighbor entries. Otherwise
//! the kernel re-resolves them periodically, sometimes while a lease depends on it: that was measured at up to 444 ms instead of 252.
//!
//! An address is installed only if the kernel resolved the same one. A load-balancing bond sends from several MAC addresses and may not
//! receive on all of them.
//!
//! Other permanent entries are left alone. Ours are marked, so that a later process can find and remove them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use khactl_lease::DATAGRAM_LEN;
use khactl_sys::packet::listening_socket;
use rustix::net::RecvFlags;

use crate::address::conflict::format_mac;
use crate::address::filter::datagrams;
use crate::address::netlink::{Address, Netlink, Request};
use crate::address::target::same_network;
use crate::lease::Verifier;
use khactl_netlink::frames::Mac;

const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;

/// The interval for reading captured datagrams. The kernel ignores announcements for a permanent entry, so when a peer's bond changes
/// its MAC address, packets to it are lost for up to this long.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Entries are reinstalled periodically, because an interface loses them when it goes down.
const REINSTALL_INTERVAL: Duration = Duration::from_secs(10);

/// Datagrams per refresh. A socket buffer overflow is harmless, because peers keep sending.
const BATCH: usize = 1_024;

/// A peer's new incarnation is accepted only after the known one has been silent for this long, so that a replayed datagram of an old
/// incarnation cannot divert its traffic.
const INCARNATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The entry of a peer that is silent for this long is removed: another machine may have its IP address by now, and the kernel never
/// re-resolves a permanent entry. Entries must outlast ordinary network outages, which are shorter.
const ENTRY_TTL: Duration = Duration::from_mins(2);

/// Hardware addresses of all peers together that are remembered: bonds have a few each.
const PROVED_MAX: usize = 64;

pub(crate) struct PeerConfig {
    /// The address of this host that datagrams arrive at.
    pub(crate) bind: SocketAddr,
    /// The other members, and where each sends from.
    pub(crate) members: BTreeMap<u64, IpAddr>,
    /// Whether this host is a lease member. Peers send nothing to a non-member.
    pub(crate) is_member: bool,
    pub(crate) verifier: Verifier,
}

/// What one peer's latest datagram proves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Proof {
    incarnation: u64,
    counter: u64,
    mac: Mac,
    at: Duration,
}

impl Proof {
    fn is_old(&self, now: Duration) -> bool {
        now.saturating_sub(self.at) >= ENTRY_TTL
    }
}

/// The peer state for one pushed configuration.
pub(crate) struct Peers {
    peer_config: PeerConfig,
    /// The interface of `bind`, with the length of its prefix.
    index: u32,
    prefix: u8,
    listener: OwnedFd,
    proofs: BTreeMap<u64, Proof>,
    /// Every hardware address that a peer has ever proved.
    proved: BTreeSet<(u64, Mac)>,
    /// The neighbor entries that this process installed.
    entries: BTreeMap<IpAddr, Mac>,
    next_refresh: Duration,
    next_set: Duration,
}

impl Peers {
    /// None if no interface has the address at which datagrams arrive.
    pub(crate) fn open(
        peer_config: PeerConfig,
        own: &[Address],
        now: Duration,
    ) -> io::Result<Option<Self>> {
        let bind = peer_config.bind;
        let Some(location) = own.iter().find(|own| own.address == bind.ip()) else {
            return Ok(None);
        };
        let ethertype = if bind.is_ipv4() { IPV4 } else { IPV6 };
        let filter = datagrams(bind.ip(), bind.port());
        Ok(Some(Self {
            index: location.index,
            prefix: location.prefix,
            listener: listening_socket(location.index, ethertype, &filter)?,
            peer_config,
            proofs: BTreeMap::new(),
            proved: BTreeSet::new(),
            entries: BTreeMap::new(),
            next_refresh: now,
            next_set: now,
        }))
    }

    /// Keeps the state of peers that are unchanged from the previous configuration, and removes the others' entries.
    pub(crate) fn inherit(&mut self, before: &Self, netlink: &mut Netlink) {
        let stays = |id: &u64| {
            let address = before.peer_config.members.get(id);
            self.index == before.index && self.peer_config.members.get(id) == address
        };
        self.proofs = before
            .proofs
            .iter()
            .filter(|(id, _)| stays(id))
            .map(|(id, proof)| (*id, *proof))
            .collect();
        self.proved = before
            .proved
            .iter()
            .filter(|(id, _)| stays(id))
            .copied()
            .collect();
        let staying: BTreeSet<IpAddr> = self
            .proofs
            .keys()
            .filter_map(|id| self.peer_config.members.get(id))
            .copied()
            .collect();
        for (address, mac) in &before.entries {
            if staying.contains(address) {
                self.entries.insert(*address, *mac);
            } else {
                forget(netlink, before.index, *address);
            }
        }
    }

    pub(crate) fn next(&self) -> Duration {
        self.next_refresh
    }

    /// The hardware addresses of all peers that have proved theirs.
    pub(crate) fn macs(&self) -> impl Iterator<Item = Mac> + '_ {
        self.proved.iter().map(|(_, mac)| *mac)
    }

    /// Whether this member has proved the hardware address that it has in the network of this interface.
    pub(crate) fn knows(&self, member: u64, index: u32) -> bool {
        self.index == index && self.proofs.contains_key(&member)
    }

    /// Reads captured datagrams and updates the neighbor entries.
    pub(crate) fn refresh(&mut self, now: Duration, netlink: &mut Netlink) {
        self.next_refresh = now + REFRESH_INTERVAL;
        let learned = self.read(now);
        if learned || now >= self.next_set {
            self.next_set = now + REINSTALL_INTERVAL;
            if let Err(error) = self.set(now, netlink) {
                tracing::warn!(%error, "cannot maintain the peers' neighbor entries");
            }
        }
    }

    /// The interface came up again and has forgotten its neighbours.
    pub(crate) fn link_up(&mut self, index: u32, now: Duration) {
        if index == self.index {
            (self.next_refresh, self.next_set) = (now, now);
        }
    }

    /// Removes the neighbor entries that this process installed.
    pub(crate) fn remove_entries(self, netlink: &mut Netlink) {
        for address in self.entries.keys() {
            forget(netlink, self.index, *address);
        }
    }

    /// True if a hardware address is new.
    fn read(&mut self, now: Duration) -> bool {
        let mut learned = false;
        let mut frame = [0; 512];
        for _ in 0..BATCH {
            let Ok((length, _)) =
                rustix::net::recv(&self.listener, &mut frame, RecvFlags::DONTWAIT)
            else {
                break;
            };
            let Some((mac, from, payload)) = dissect(&frame[..length]) else {
                continue;
            };
            let Some(datagram) = self.peer_config.verifier.verify(payload) else {
                continue;
            };
            // Loopback has no hardware addresses.
            if mac == [0; 6] || self.peer_config.members.get(&datagram.sender) != Some(&from) {
                continue;
            }
            let proof = Proof {
                incarnation: datagram.incarnation,
                counter: datagram.counter,
                mac,
                at: now,
            };
            let before = self.proofs.get(&datagram.sender).copied();
            if !supersedes(&proof, before.as_ref()) {
                continue;
            }
            self.proofs.insert(datagram.sender, proof);
            if self.proved.len() < PROVED_MAX && self.proved.insert((datagram.sender, mac)) {
                tracing::info!(peer = %from, mac = %format_mac(mac), "learned the MAC address of a lease peer");
            }
            learned |= before.is_none_or(|before| before.mac != mac || before.is_old(now));
        }
        learned
    }

    fn set(&mut self, now: Duration, netlink: &mut Netlink) -> io::Result<()> {
        let present = netlink.neighbours()?;
        for (id, proof) in &self.proofs {
            let Some(address) = self.peer_config.members.get(id).copied() else {
                continue;
            };
            if !same_network(address, self.peer_config.bind.ip(), self.prefix) {
                // It is behind a router, whose hardware address this is.
                continue;
            }
            if proof.is_old(now) {
                if self.entries.remove(&address).is_some() {
                    forget(netlink, self.index, address);
                }
                continue;
            }
            let location = (self.index, address);
            let found = present.iter().find(|e| (e.index, e.address) == location);
            if found.is_some_and(|entry| entry.permanent && !entry.ours) {
                continue;
            }
            let resolved = found.and_then(|entry| entry.mac);
            if resolved != Some(proof.mac) && self.entries.get(&address) != Some(&proof.mac) {
                // The kernel has not resolved the peer yet, its MAC address changed, or it receives on a different one than it sends
                // from.
                let known = self.entries.remove(&address).is_some();
                if known || found.is_some_and(|entry| entry.ours) {
                    forget(netlink, self.index, address);
                }
                self.next_set = now + REFRESH_INTERVAL;
                continue;
            }
            if resolved == Some(proof.mac) && found.is_some_and(|entry| entry.permanent) {
                continue;
            }
            netlink.apply(&Request::set_neighbour(self.index, address, proof.mac))?;
            self.entries.insert(address, proof.mac);
        }
        Ok(())
    }
}

/// Removes what an earlier process that was killed left behind, on every interface.
pub(crate) fn clear_neighbours(netlink: &mut Netlink) -> io::Result<()> {
    for entry in netlink.neighbours()? {
        if entry.ours {
            forget(netlink, entry.index, entry.address);
        }
    }
    Ok(())
}

fn forget(netlink: &mut Netlink, index: u32, address: IpAddr) {
    match netlink.apply(&Request::remove_neighbour(index, address)) {
        // Gone already, perhaps with its interface.
        Ok(()) => {}
        Err(error) => tracing::debug!(%address, %error, "cannot remove a neighbor entry"),
    }
}

/// Accepts a later datagram of the same incarnation, or one of another incarnation once the known one has gone silent.
fn supersedes(new: &Proof, known: Option<&Proof>) -> bool {
    known.is_none_or(|known| {
        if new.incarnation == known.incarnation {
            new.counter > known.counter
        } else {
            new.at >= known.at + INCARNATION_TIMEOUT
        }
    })
}

/// Returns a frame's source MAC address, source IP address and payload, if the payload has a lease datagram's length.
fn dissect(frame: &[u8]) -> Option<(Mac, IpAddr, &[u8])> {
    let mac = frame.get(6..12)?.try_into().ok()?;
    let (from, header): (IpAddr, usize) = match frame.get(12..14)? {
        [0x08, 0x00] => {
            let from: [u8; 4] = frame.get(26..30)?.try_into().ok()?;
            (from.into(), 4 * usize::from(frame.get(14)? & 0xf))
        }
        [0x86, 0xdd] => {
            let from: [u8; 16] = frame.get(22..38)?.try_into().ok()?;
            (from.into(), 40)
        }
        _ => return None,
    };
    // Skip the Ethernet, IP and UDP headers.
    let start = 14 + header + 8;
    let length = u16::from_be_bytes(frame.get(start - 4..start - 2)?.try_into().ok()?);
    if usize::from(length) != 8 + DATAGRAM_LEN {
        return None;
    }
    Some((mac, from, frame.get(start..start + DATAGRAM_LEN)?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn proof(incarnation: u64, counter: u64, at_s: u64) -> Proof {
        Proof {
            incarnation,
            counter,
            mac: [2; 6],
            at: Duration::from_secs(at_s),
        }
    }

    #[test]
    fn a_replay_does_not_supersede_a_live_peer() {
        let known = proof(7, 100, 50);
        assert!(supersedes(&known, None));
        assert!(supersedes(&proof(7, 101, 50), Some(&known)));
        assert!(!supersedes(&proof(7, 100, 60), Some(&known)), "again");
        assert!(!supersedes(&proof(7, 99, 60), Some(&known)), "older");
        assert!(
            !supersedes(&proof(6, 999, 52), Some(&known)),
            "another life"
        );
        assert!(
            supersedes(&proof(8, 1, 53), Some(&known)),
            "it was restarted"
        );
    }

    #[test]
    fn an_entry_expires_after_two_minutes_of_silence() {
        let known = proof(7, 100, 50);
        assert!(!known.is_old(Duration::from_secs(169)));
        assert!(known.is_old(Duration::from_secs(170)));
    }

    proptest! {
        #[test]
        fn arbitrary_frames_are_dissected_without_harm(
            mut frame in prop::collection::vec(any::<u8>(), 14..400),
            six in any::<bool>(),
        ) {
            frame[12..14].copy_from_slice(if six { &[0x86, 0xdd] } else { &[0x08, 0x00] });
            if let Some((mac, _, payload)) = dissect(&frame) {
                prop_assert_eq!(payload.len(), DATAGRAM_LEN);
                prop_assert_eq!(&frame[6..12], &mac);
            }
        }
    }

    #[test]
    fn a_frame_is_dissected_only_if_a_datagram_of_the_right_length_is_in_it() {
        let mut frame = vec![0; 6];
        frame.extend([2, 0, 0, 0, 0, 9, 0x08, 0x00, 0x45]);
        frame.extend([0; 11]);
        frame.extend([10, 0, 0, 2, 10, 0, 0, 1]);
        frame.extend([0, 1, 0x24, 0xe3]);
        let length = u16::try_from(8 + DATAGRAM_LEN).expect("short");
        frame.extend(length.to_be_bytes());
        frame.extend([0, 0]);
        frame.extend([0xab; DATAGRAM_LEN]);
        let (mac, from, payload) = dissect(&frame).expect("whole");
        assert_eq!(mac, [2, 0, 0, 0, 0, 9]);
        assert_eq!(from, IpAddr::from([10, 0, 0, 2]));
        assert_eq!(payload, [0xab; DATAGRAM_LEN]);
        for cut in 0..frame.len() {
            assert_eq!(dissect(&frame[..cut]), None, "{cut}");
        }
        frame[39] ^= 1;
        assert_eq!(dissect(&frame), None, "another length");
    }
}
