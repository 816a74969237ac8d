//! The I/O of address conflict detection: sends probes for the VIP and receives other machines' claims. The caller decides whether a
//! conflict keeps this host from serving.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use khactl_sys::packet::{frame_socket, listening_socket};
use rustix::net::{RecvFlags, SendFlags};

use crate::address::detector::{ConflictDetector, Verdict};
use crate::address::filter::claims;
use crate::address::target::Target;
use khactl_netlink::frames::{Mac, probe};

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;

/// Enough to parse a claim; longer frames are truncated.
const READ_BYTES: usize = 128;

/// Frames per read, limited so that a flood cannot starve the keeper's other work.
const BATCH: usize = 64;

/// Conflict detection for all VIPs of this host.
pub(crate) struct Conflicts {
    watches: Vec<Watch>,
}

/// The sockets and state for one VIP.
struct Watch {
    target: Target,
    listener: OwnedFd,
    wire: OwnedFd,
    detector: ConflictDetector,
}

impl Conflicts {
    /// Starts listening. [`Self::begin`] schedules the probes.
    pub(crate) fn open(targets: &[Target], now: Duration) -> io::Result<Self> {
        let on_link = targets.iter().filter(|target| !target.routed);
        let watches = on_link.map(|target| {
            let ethertype = if target.address.is_ipv4() { ARP } else { IPV6 };
            Ok(Watch {
                listener: listening_socket(target.index, ethertype, &claims(target.address))?,
                wire: frame_socket(target.index)?,
                detector: ConflictDetector::begin(now),
                target: target.clone(),
            })
        });
        Ok(Self {
            watches: watches.collect::<io::Result<_>>()?,
        })
    }

    /// Discards all results and restarts probing at `at`.
    pub(crate) fn begin(&mut self, at: Duration) {
        for watch in &mut self.watches {
            watch.detector = ConflictDetector::begin(at);
        }
    }

    /// These descriptors become readable when a claim arrives.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.watches.iter().map(|watch| watch.listener.as_fd())
    }

    /// Which hardware addresses have claimed which address since the last time.
    pub(crate) fn read(&mut self) -> Vec<(IpAddr, Mac)> {
        let mut claims = Vec::new();
        for watch in &mut self.watches {
            let address = watch.target.address;
            let mut frame = [0; READ_BYTES];
            for _ in 0..BATCH {
                // An interface that went down returns one error, and then has nothing to read.
                let Ok((length, _)) =
                    rustix::net::recv(&watch.listener, &mut frame, RecvFlags::DONTWAIT)
                else {
                    break;
                };
                claims.extend(claimant(address, &frame[..length]).map(|by| (address, by)));
            }
        }
        claims
    }

    /// Records a claim by a machine outside the cluster.
    pub(crate) fn claimed(&mut self, address: IpAddr, by: Mac, now: Duration) {
        let mut watches = self.watches.iter_mut();
        if let Some(watch) = watches.find(|watch| watch.target.address == address)
            && watch.detector.claimed(by, now)
        {
            tracing::warn!(vip = %address, by = %format_mac(by), "another machine claims the VIP");
        }
    }

    /// When [`Self::send_probes`] has something to do.
    pub(crate) fn next(&self) -> Option<Duration> {
        self.watches.iter().map(|watch| watch.detector.next()).min()
    }

    /// Sends the probes that are due, from `mac`.
    pub(crate) fn send_probes(&mut self, now: Duration, mac: impl Fn(&Target) -> Mac) {
        for watch in &mut self.watches {
            if watch.detector.is_due(now) {
                let frame = probe(watch.target.address, mac(&watch.target));
                // Sending fails while the link is down. Probing restarts when it comes up.
                let _unsent = rustix::net::send(&watch.wire, frame.bytes(), SendFlags::DONTWAIT);
            }
        }
    }

    /// Restarts probing after the link came up, because probes sent while it was down prove nothing.
    pub(crate) fn restart_probing(&mut self, index: u32, now: Duration) {
        for watch in &mut self.watches {
            if watch.target.index == index && watch.detector.verdict() != Verdict::Probing {
                watch.detector = ConflictDetector::begin(now);
            }
        }
    }

    pub(crate) fn verdicts(&self) -> BTreeMap<IpAddr, Verdict> {
        self.watches
            .iter()
            .map(|watch| (watch.target.address, watch.detector.verdict()))
            .collect()
    }
}

/// The hardware address by which `frame` claims `address`: the sender of ARP, or what an advertisement names.
fn claimant(address: IpAddr, frame: &[u8]) -> Option<Mac> {
    let mac_at = |offset: usize| -> Option<Mac> { frame.get(offset..offset + 6)?.try_into().ok() };
    match address {
        IpAddr::V4(address) => {
            let sender = frame.get(28..32)?;
            (sender == address.octets()).then(|| mac_at(22))?
        }
        IpAddr::V6(address) => {
            if frame.get(62..78)? != address.octets() {
                return None;
            }
            // Use the target link-layer address if it is the first option, and otherwise the frame's source.
            match frame.get(78..80) {
                Some([2, 1]) => mac_at(80),
                _ => mac_at(6),
            }
        }
    }
}

pub(crate) fn format_mac(mac: Mac) -> String {
    let bytes: Vec<String> = mac.iter().map(|byte| format!("{byte:02x}")).collect();
    bytes.join(":")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use khactl_netlink::frames::announcement;

    const MAC: Mac = [2, 0, 0, 0, 0, 9];

    #[test]
    fn only_an_announcement_of_the_address_is_a_claim() {
        for (vip, other) in [("10.77.0.100", "10.77.0.101"), ("fd00::100", "fd00::101")] {
            let (vip, other): (IpAddr, IpAddr) =
                (vip.parse().expect("ip"), other.parse().expect("ip"));
            let frame = announcement(vip, MAC);
            assert_eq!(claimant(vip, frame.bytes()), Some(MAC));
            assert_eq!(claimant(other, frame.bytes()), None);
            assert_eq!(claimant(other, probe(vip, MAC).bytes()), None);
        }
    }

    #[test]
    fn a_frame_cut_short_claims_nothing() {
        for vip in ["10.77.0.100", "fd00::100"] {
            let vip = vip.parse().expect("ip");
            let frame = announcement(vip, MAC);
            let needed = if vip.is_ipv4() { 32 } else { 78 };
            for length in 0..needed {
                assert_eq!(claimant(vip, &frame.bytes()[..length]), None, "{length}");
            }
        }
    }

    proptest! {
        #[test]
        fn arbitrary_frames_are_read_without_harm(frame in prop::collection::vec(any::<u8>(), 0..READ_BYTES)) {
            for vip in ["10.77.0.100", "fd00::100"] {
                let vip: IpAddr = vip.parse().expect("ip");
                if claimant(vip, &frame).is_some() {
                    let (at, bytes) = match vip {
                        IpAddr::V4(vip) => (28, vip.octets().to_vec()),
                        IpAddr::V6(vip) => (62, vip.octets().to_vec()),
                    };
                    prop_assert_eq!(&frame[at..at + bytes.len()], &bytes[..]);
                }
            }
        }
    }

    #[test]
    fn a_mac_is_formatted_as_colon_separated_hex() {
        assert_eq!(format_mac([0, 0x1b, 0x2c, 3, 4, 0xff]), "00:1b:2c:03:04:ff");
    }
}
