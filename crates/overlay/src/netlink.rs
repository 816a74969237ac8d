//! Reads and changes links, addresses, routes and neighbors. The constants have the names of the kernel's headers.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd as _, BorrowedFd};

use khactl_model::spec::AddressPrefix;
use khactl_netlink::channel::Channel;
pub(crate) use khactl_netlink::frames::Mac;
use khactl_netlink::message::{ACK, CREATE, EXCL, Message, find, find_text, find_u32};
use khactl_netlink::route::{
    AF_BRIDGE, Address, Change, IFF_LOOPBACK, IFF_NOARP, IFF_UP, IFLA_ADDRESS, IFLA_IFNAME,
    IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_MTU, NDA_DST, NDA_LLADDR, NUD_PERMANENT, RTA_DST,
    RTA_GATEWAY, RTA_OIF, RTM_NEWADDR, RTM_NEWLINK, RTM_NEWNEIGH, RTM_NEWROUTE, address_request,
    begin, elsewhere, family, find_address, find_mac, list, next_hops, octets, word,
};
use rustix::io::Errno;

const MESSAGE_HEADER_BYTES: usize = 16;
const IFLA_MASTER: u16 = 10;
const IFLA_NET_NS_FD: u16 = 28;
const VETH_INFO_PEER: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_INFO_SLAVE_DATA: u16 = 5;
const IFLA_BRPORT_MODE: u16 = 4;
const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_LEARNING: u16 = 7;
const IFLA_VXLAN_PORT: u16 = 15;
const IFLA_VXLAN_LOCAL6: u16 = 17;
const IFLA_VXLAN_UDP_CSUM: u16 = 18;

const RT_TABLE_DEFAULT: u8 = 253;
const RT_TABLE_MAIN: u8 = 254;
const RTA_PRIORITY: u16 = 6;
const RTA_PREFSRC: u16 = 7;
/// Higher than the metrics that network managers assign.
const FALLBACK_METRIC: u32 = 65_000;
const RTPROT_STATIC: u8 = 4;
const RT_SCOPE_LINK: u8 = 253;
const RTN_UNICAST: u8 = 1;
const RTNH_F_ONLINK: u32 = 4;

const NDA_PORT: u16 = 6;
const NDA_VNI: u16 = 7;
const NTF_USE: u8 = 1;
const NTF_SELF: u8 = 2;

/// The VXLAN network identifier: ASCII "kha".
const VNI: u32 = 0x006b_6861;

#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    /// As `ip link add` names it; empty for a network card.
    pub(crate) kind: String,
    pub(crate) mac: Option<Mac>,
    pub(crate) mtu: u32,
    /// It is up, and uses ARP.
    pub(crate) up: bool,
    /// The index of the bridge or the bond of which it is a port.
    pub(crate) master: Option<u32>,
    pub(crate) loopback: bool,
    /// The outer source address and the port of a VXLAN device that has khactl's network identifier.
    pub(crate) source: Option<SocketAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub(crate) destination: AddressPrefix,
    pub(crate) gateway: Option<IpAddr>,
    /// 0 unless it has exactly one interface.
    pub(crate) index: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Neighbor {
    pub(crate) address: IpAddr,
    pub(crate) mac: Mac,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Table {
    /// ARP and NDP.
    Neighbors,
    /// The forwarding database of a VXLAN device.
    Tunnels,
}

pub(crate) struct Netlink(Channel);

impl Netlink {
    pub(crate) fn open() -> io::Result<Self> {
        Channel::route().map(Self)
    }

    pub(crate) fn links(&mut self) -> io::Result<Vec<Link>> {
        list(&mut self.0, RTM_NEWLINK, &[0; 16], |header, attributes| {
            let info = find(attributes, IFLA_LINKINFO);
            let kind = info.and_then(|info| find_text(info, IFLA_INFO_KIND));
            let source = info
                .filter(|_| kind == Some("vxlan"))
                .and_then(|info| find(info, IFLA_INFO_DATA))
                .filter(|data| find_u32(data, IFLA_VXLAN_ID) == Some(VNI))
                .and_then(|data| {
                    let address = find_address(data, IFLA_VXLAN_LOCAL)
                        .or_else(|| find_address(data, IFLA_VXLAN_LOCAL6))?;
                    let port = find(data, IFLA_VXLAN_PORT)?.try_into().ok()?;
                    Some(SocketAddr::new(address, u16::from_be_bytes(port)))
                });
            let flags = word(header, 2)?;
            Some(Link {
                index: word(header, 1)?,
                name: find_text(attributes, IFLA_IFNAME)?.to_owned(),
                kind: kind.unwrap_or_default().to_owned(),
                mac: find_mac(attributes, IFLA_ADDRESS),
                mtu: find_u32(attributes, IFLA_MTU)?,
                up: flags & (IFF_UP | IFF_NOARP) == IFF_UP,
                master: find_u32(attributes, IFLA_MASTER),
                loopback: flags & IFF_LOOPBACK != 0,
                source,
            })
        })
    }

    pub(crate) fn link(&mut self, name: &str) -> io::Result<Option<Link>> {
        Ok(self.links()?.into_iter().find(|link| link.name == name))
    }

    /// Creates a VXLAN device that sends from `source`, or a bridge without one. udev replaces a MAC address that is not set at
    /// creation. The VXLAN device names no underlying interface, because the kernel would delete it together with that one.
    pub(crate) fn create_link(
        &mut self,
        name: &str,
        mac: Mac,
        source: Option<SocketAddr>,
    ) -> io::Result<Link> {
        let mut request = Message::default();
        request.begin(RTM_NEWLINK, ACK | CREATE | EXCL, &[0; 16]);
        request.text(IFLA_IFNAME, name);
        request.attribute(IFLA_ADDRESS, &mac);
        let info = request.nest(IFLA_LINKINFO);
        if let Some(source) = source {
            request.text(IFLA_INFO_KIND, "vxlan");
            let data = request.nest(IFLA_INFO_DATA);
            request.attribute(IFLA_VXLAN_ID, &VNI.to_ne_bytes());
            request.attribute(IFLA_VXLAN_PORT, &source.port().to_be_bytes());
            request.attribute(IFLA_VXLAN_LEARNING, &[0]);
            if source.is_ipv4() {
                request.attribute(IFLA_VXLAN_LOCAL, &octets(source.ip()));
                // The inner packet has its own checksum, and some drivers compute the outer one wrongly.
                request.attribute(IFLA_VXLAN_UDP_CSUM, &[0]);
            } else {
                request.attribute(IFLA_VXLAN_LOCAL6, &octets(source.ip()));
            }
            request.end(data);
        } else {
            request.text(IFLA_INFO_KIND, "bridge");
        }
        request.end(info);
        self.0.execute(&request)?;
        self.link(name)?
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Creates a pair of virtual interfaces. The second one has the same name in another network namespace.
    pub(crate) fn create_pair(
        &mut self,
        name: &str,
        namespace: BorrowedFd<'_>,
    ) -> io::Result<Link> {
        let mut request = Message::default();
        request.begin(RTM_NEWLINK, ACK | CREATE | EXCL, &[0; 16]);
        request.text(IFLA_IFNAME, name);
        let info = request.nest(IFLA_LINKINFO);
        request.text(IFLA_INFO_KIND, "veth");
        let data = request.nest(IFLA_INFO_DATA);
        // The peer's attributes follow a header of its own, as they do in a whole message.
        let mut peer = Message::default();
        peer.begin(RTM_NEWLINK, 0, &[0; 16]);
        peer.text(IFLA_IFNAME, name);
        peer.attribute(IFLA_NET_NS_FD, &namespace.as_raw_fd().to_ne_bytes());
        request.attribute(VETH_INFO_PEER, &peer.bytes()[MESSAGE_HEADER_BYTES..]);
        request.end(data);
        request.end(info);
        self.0.execute(&request)?;
        self.link(name)?
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The names of the interfaces of the default route in the IP family of `like`.
    pub(crate) fn default_interfaces(&mut self, like: IpAddr) -> io::Result<Vec<String>> {
        let hops = next_hops(&mut self.0, elsewhere(like));
        let links = self.links()?.into_iter();
        let used = links.filter(|link| hops.iter().any(|hop| hop.index == link.index));
        Ok(used.map(|link| link.name).collect())
    }

    pub(crate) fn bring_up(&mut self, index: u32, mtu: u32) -> io::Result<()> {
        let mut request = Message::default();
        request.begin(
            RTM_NEWLINK,
            ACK,
            &[0, index, IFF_UP, IFF_UP | IFF_NOARP]
                .map(u32::to_ne_bytes)
                .concat(),
        );
        request.attribute(IFLA_MTU, &mtu.to_ne_bytes());
        self.0.execute(&request)
    }

    /// Makes a Pod's interface a port of the bridge, in hairpin mode as the bridge plug-in does.
    pub(crate) fn attach(&mut self, index: u32, bridge: u32) -> io::Result<()> {
        let header = [0, index, IFF_UP, IFF_UP].map(u32::to_ne_bytes).concat();
        let mut request = Message::default();
        request.begin(RTM_NEWLINK, ACK, &header);
        request.attribute(IFLA_MASTER, &bridge.to_ne_bytes());
        request.begin(RTM_NEWLINK, ACK, &header);
        let info = request.nest(IFLA_LINKINFO);
        let port = request.nest(IFLA_INFO_SLAVE_DATA);
        request.attribute(IFLA_BRPORT_MODE, &[1]);
        request.end(port);
        request.end(info);
        self.0.execute(&request)
    }

    /// Succeeds if the interface is gone already, as one of a pair is soon after the other's namespace has ended.
    pub(crate) fn delete_link(&mut self, index: u32) -> io::Result<()> {
        let header = [0, index, 0, 0].map(u32::to_ne_bytes);
        match self.0.execute(&begin(RTM_NEWLINK, Change::Delete, &header)) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => Ok(()),
            result => result,
        }
    }

    /// The addresses of global scope, each with the index of its interface.
    pub(crate) fn addresses(&mut self) -> io::Result<Vec<(u32, AddressPrefix)>> {
        list(&mut self.0, RTM_NEWADDR, &[0; 8], |header, attributes| {
            let own = Address::parse(header, attributes)?;
            let scope = header[3];
            (scope == 0).then_some((own.index, AddressPrefix::new(own.address, own.prefix).ok()?))
        })
    }

    pub(crate) fn change_address(
        &mut self,
        change: Change,
        index: u32,
        address: AddressPrefix,
    ) -> io::Result<()> {
        let request = address_request(change, index, address.address(), address.prefix());
        self.0.execute(&request)
    }

    /// The routes of the main and the default table that `keep` selects, except default routes.
    pub(crate) fn routes(&mut self, keep: impl Fn(&Route) -> bool) -> io::Result<BTreeSet<Route>> {
        let found = list(&mut self.0, RTM_NEWROUTE, &[0; 12], |header, attributes| {
            let (prefix, table) = (header[1], header[4]);
            // The kernel also lists its path MTU exceptions, which have `RTM_F_CLONED`.
            let cached = word(header, 2)? & 0x200 != 0;
            let route = Route {
                destination: AddressPrefix::new(find_address(attributes, RTA_DST)?, prefix).ok()?,
                gateway: find_address(attributes, RTA_GATEWAY),
                index: find_u32(attributes, RTA_OIF).unwrap_or(0),
            };
            ([RT_TABLE_MAIN, RT_TABLE_DEFAULT].contains(&table) && !cached && keep(&route))
                .then_some(route)
        })?;
        Ok(found.into_iter().collect())
    }

    pub(crate) fn change_route(&mut self, change: Change, route: Route) -> io::Result<()> {
        let destination = route.destination.address();
        let (scope, flags) = match route.gateway {
            Some(IpAddr::V4(_)) => (0, RTNH_F_ONLINK),
            Some(IpAddr::V6(_)) => (0, 0),
            None => (RT_SCOPE_LINK, 0),
        };
        // A deletion without a protocol matches any.
        let protocol = if matches!(change, Change::Set) {
            RTPROT_STATIC
        } else {
            0
        };
        let header = [
            [family(destination), route.destination.prefix(), 0, 0],
            [RT_TABLE_MAIN, protocol, scope, RTN_UNICAST],
            flags.to_ne_bytes(),
        ];
        let mut request = begin(RTM_NEWROUTE, change, &header);
        request.attribute(RTA_DST, &octets(destination));
        request.attribute(RTA_OIF, &route.index.to_ne_bytes());
        if let Some(gateway) = route.gateway {
            request.attribute(RTA_GATEWAY, &octets(gateway));
        }
        self.0.execute(&request)
    }

    pub(crate) fn has_ipv6_default_route(&mut self) -> io::Result<bool> {
        let ipv6 = family(std::net::Ipv6Addr::UNSPECIFIED.into());
        let found = list(&mut self.0, RTM_NEWROUTE, &[0; 12], |header, _| {
            let key = [header[0], header[1], header[4], header[7]];
            (key == [ipv6, 0, RT_TABLE_MAIN, RTN_UNICAST]).then_some(())
        })?;
        Ok(!found.is_empty())
    }

    /// Adds a route that replaces no other. IPv4 reads the default table only if the main one has no route, not even a default route.
    /// IPv6 has no such table, so there it only yields to another route to the same range.
    pub(crate) fn add_fallback_route(&mut self, route: Route, source: IpAddr) -> io::Result<()> {
        let destination = route.destination.address();
        let table = if destination.is_ipv4() {
            RT_TABLE_DEFAULT
        } else {
            RT_TABLE_MAIN
        };
        let header = [
            [family(destination), route.destination.prefix(), 0, 0],
            [table, RTPROT_STATIC, RT_SCOPE_LINK, RTN_UNICAST],
            [0; 4],
        ];
        let mut request = begin(RTM_NEWROUTE, Change::Set, &header);
        request.attribute(RTA_DST, &octets(destination));
        request.attribute(RTA_OIF, &route.index.to_ne_bytes());
        request.attribute(RTA_PRIORITY, &FALLBACK_METRIC.to_ne_bytes());
        if source.is_ipv4() == destination.is_ipv4() {
            request.attribute(RTA_PREFSRC, &octets(source));
        }
        self.0.execute(&request)
    }

    /// The resolved unicast entries of one interface, except tunnels to another port or network identifier.
    pub(crate) fn neighbors(&mut self, table: Table, index: u32) -> io::Result<BTreeSet<Neighbor>> {
        let mut selector = [0; 12];
        if matches!(table, Table::Tunnels) {
            selector[0] = AF_BRIDGE;
        }
        let found = list(
            &mut self.0,
            RTM_NEWNEIGH,
            &selector,
            |header, attributes| {
                let address = find_address(attributes, NDA_DST)?;
                let mac = find_mac(attributes, NDA_LLADDR)?;
                let diverted = find(attributes, NDA_PORT).or_else(|| find(attributes, NDA_VNI));
                (word(header, 1)? == index && mac[0] & 1 == 0 && diverted.is_none())
                    .then_some(Neighbor { address, mac })
            },
        )?;
        Ok(found.into_iter().collect())
    }

    pub(crate) fn change_neighbor(
        &mut self,
        change: Change,
        table: Table,
        index: u32,
        neighbor: Neighbor,
    ) -> io::Result<()> {
        let (family, flags) = match table {
            Table::Neighbors => (family(neighbor.address), 0),
            Table::Tunnels => (AF_BRIDGE, NTF_SELF),
        };
        let state = NUD_PERMANENT.to_ne_bytes();
        let header = [
            [family, 0, 0, 0],
            index.to_ne_bytes(),
            [state[0], state[1], flags, 0],
        ];
        let mut request = begin(RTM_NEWNEIGH, change, &header);
        request.attribute(NDA_DST, &octets(neighbor.address));
        request.attribute(NDA_LLADDR, &neighbor.mac);
        self.0.execute(&request)
    }

    /// Makes the kernel look up a neighbor's MAC address, without waiting for the result.
    pub(crate) fn resolve(&mut self, index: u32, address: IpAddr) -> io::Result<()> {
        let header = [
            [family(address), 0, 0, 0],
            index.to_ne_bytes(),
            [0, 0, NTF_USE, 0],
        ];
        let mut request = begin(RTM_NEWNEIGH, Change::Set, &header);
        request.attribute(NDA_DST, &octets(address));
        self.0.execute(&request)
    }
}
