//! A network namespace that is attached to the bridge as a Pod is. It has no process, and ends with khanode.

use std::fs::File;
use std::io;
use std::net::UdpSocket;
use std::os::fd::AsFd as _;
use std::panic::resume_unwind;

use khactl_model::spec::AddressPrefix;
use khactl_netlink::route::Change;
use khactl_sys::own_network::within_own_network;

use crate::layout::{self, BRIDGE, PROBE};
use crate::netlink::{Netlink, Route};

#[derive(Debug)]
pub(crate) struct StandIn {
    namespace: File,
    /// The index of its port on the bridge.
    port: u32,
    range: AddressPrefix,
    mtu: u32,
}

impl StandIn {
    /// Whether it still has these settings, and is attached to the bridge.
    pub(super) fn is_current(&self, range: AddressPrefix, mtu: u32) -> io::Result<bool> {
        let port = Netlink::open()?.link(PROBE)?;
        Ok((self.range, self.mtu) == (range, mtu)
            && port.is_some_and(|port| port.index == self.port && port.up && port.master.is_some()))
    }

    /// It takes the first address of the IPv4 range, which no Pod ever gets. Before Linux 5.14 that is a broadcast address, and the
    /// result is `None`.
    pub(super) fn attach(range: AddressPrefix, mtu: u32) -> io::Result<Option<Self>> {
        let address = range.network();
        // Connecting a UDP socket sends nothing.
        let connected = UdpSocket::bind("0.0.0.0:0")?.connect((address, 9));
        if connected.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
            return Ok(None);
        }
        let mut netlink = Netlink::open()?;
        if let Some(earlier) = netlink.link(PROBE)? {
            netlink.delete_link(earlier.index)?;
        }
        let bridge = netlink.link(BRIDGE)?.ok_or(io::ErrorKind::NotFound)?;
        let (namespace, mut inside) = within_own_network(|| {
            io::Result::Ok((File::open("/proc/thread-self/ns/net")?, Netlink::open()?))
        })??;
        let port = netlink.create_pair(PROBE, namespace.as_fd())?.index;
        netlink.bring_up(port, mtu)?;
        netlink.attach(port, bridge.index)?;

        let index = inside.link(PROBE)?.ok_or(io::ErrorKind::NotFound)?.index;
        let prefix =
            |address, length| AddressPrefix::new(address, length).expect("the length fits IPv4");
        inside.bring_up(index, mtu)?;
        inside.change_address(Change::Set, index, prefix(address, 32))?;
        let default = Route {
            destination: prefix([0; 4].into(), 0),
            gateway: Some(layout::gateway(range)),
            index,
        };
        inside.change_route(Change::Set, default)?;
        Ok(Some(Self {
            namespace,
            port,
            range,
            mtu,
        }))
    }

    /// Runs `open` in the namespace. A socket stays in the namespace in which it was opened.
    pub(super) fn enter<T: Send>(
        &self,
        open: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        std::thread::scope(|scope| {
            let inside = std::thread::Builder::new().spawn_scoped(scope, || {
                rustix::thread::move_into_link_name_space(self.namespace.as_fd(), None)?;
                open()
            })?;
            inside.join().unwrap_or_else(|panic| resume_unwind(panic))
        })
    }
}
