//! A machine on the switch that continuously probes every host for the VIP.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use khactl_sys::clock;
use rustix::net::SendFlags;

use super::probe::{Prober, probes};
use super::sighting::{Mac, mac_of};
use crate::error::{LabError, Result};
use crate::lab::Lab;
use crate::layout::{HostLayout, observer_of};
use crate::switch::Switch;
use crate::tool;

/// The interval between probe rounds.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(4);

/// A machine that misses about six rounds counts as no longer answering.
pub const SILENT_AFTER: Duration = Duration::from_millis(25);

/// The observer's namespace and switch port, which are removed on drop.
#[derive(Debug)]
pub(super) struct Observer {
    layout: HostLayout,
    switch: Switch,
    prober: Prober,
}

impl Observer {
    /// Plugs it in. What an earlier one left is removed first.
    pub(super) fn plug_in(lab: &Lab) -> Result<Self> {
        let layout = observer_of(lab.name());
        let mac = mac_of(&layout.mac).ok_or_else(|| LabError::Oracle {
            failure: format!("{} is not a MAC address", layout.mac),
        })?;
        let observer = Self {
            prober: Prober {
                mac,
                address: layout.address,
                address6: link_local(mac),
            },
            switch: lab.switch().clone(),
            layout,
        };
        observer.remove();
        tool::run("ip", &["netns", "add", &observer.layout.netns])?;
        observer.switch.plug(&observer.layout)?;
        Ok(observer)
    }

    pub(super) fn netns_file(&self) -> PathBuf {
        self.layout.netns_file()
    }

    /// Builds one round of probes, for every machine and VIP.
    pub(super) fn probes(&self, machines: &[Mac], vips: &[IpAddr]) -> Vec<Vec<u8>> {
        let of = |machine: &Mac| {
            let machine = *machine;
            vips.iter()
                .flat_map(move |vip| probes(&self.prober, machine, *vip))
        };
        machines.iter().flat_map(of).collect()
    }

    fn remove(&self) {
        // Usually there is nothing to remove. Lab teardown removes any remainder.
        let _ = self.switch.unplug(&self.layout.name);
        let _ = tool::run("ip", &["netns", "del", &self.layout.netns]);
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.remove();
    }
}

/// Sends one round of probes and sleeps until the next.
pub(super) fn send_round(socket: &OwnedFd, probes: &[Vec<u8>]) -> io::Result<()> {
    let next = clock::monotonic() + PROBE_INTERVAL;
    for probe in probes {
        match rustix::net::send(socket, probe, SendFlags::DONTWAIT) {
            // A full queue already holds enough probes.
            Ok(_) | Err(rustix::io::Errno::AGAIN | rustix::io::Errno::NOBUFS) => {}
            Err(error) => return Err(error.into()),
        }
    }
    thread::sleep(next.saturating_sub(clock::monotonic()));
    Ok(())
}

/// The address that the kernel gives an interface of this MAC (RFC 4291, appendix A).
fn link_local(mac: Mac) -> Ipv6Addr {
    let mut address = [0; 16];
    address[..2].copy_from_slice(&[0xfe, 0x80]);
    address[8..11].copy_from_slice(&mac.0[..3]);
    address[8] ^= 2;
    address[11..13].copy_from_slice(&[0xff, 0xfe]);
    address[13..].copy_from_slice(&mac.0[3..]);
    Ipv6Addr::from(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_local_address_is_the_kernels() {
        let mac = Mac([2, 0x6b, 0x68, 0, 0, 0x0b]);
        assert_eq!(link_local(mac).to_string(), "fe80::6b:68ff:fe00:b");
    }
}
