//! The sysctls that Pod traffic needs. All belong to the network namespace.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use khactl_model::spec::AddressPrefix;

use crate::Options;
use crate::layout::{BRIDGE, VXLAN};
use crate::tools::context;
use crate::undo::Undo;

const ROOT: &str = "/proc/sys/net";
pub(crate) const IPV4_FORWARDING: &str = "ipv4/ip_forward";
pub(crate) const IPV6_FORWARDING: &str = "ipv6/conf/all/forwarding";
/// kube-proxy sets it. It is unsafe without kube-proxy's rules, so a reset restores it too.
const ROUTE_LOCALNET: &str = "ipv4/conf/all/route_localnet";

fn read(name: &str) -> Option<String> {
    Some(
        fs::read_to_string(Path::new(ROOT).join(name))
            .ok()?
            .trim()
            .to_owned(),
    )
}

/// Skips a sysctl that does not exist, such as that of a deleted interface.
pub(crate) fn set(name: &str, value: &str) -> io::Result<()> {
    if read(name).is_none_or(|present| present == value) {
        return Ok(());
    }
    let path = format!("{ROOT}/{name}");
    fs::write(&path, value).map_err(context(&path))
}

/// Turns on forwarding and the filtering of bridged traffic for the Pods' IP families, and records the old values for
/// [`crate::remove`].
pub fn enable_forwarding(options: &Options, pod_cidrs: &[AddressPrefix]) -> io::Result<()> {
    set_all(&record_forwarding(options, pod_cidrs)?)
}

pub(crate) fn set_all(changes: &[(String, &str)]) -> io::Result<()> {
    changes
        .iter()
        .try_for_each(|(name, value)| set(name, value))
}

/// Records and returns the changes of [`enable_forwarding`], but does not make them.
pub(crate) fn record_forwarding(
    options: &Options,
    pod_cidrs: &[AddressPrefix],
) -> io::Result<Vec<(String, &'static str)>> {
    let mut wanted: Vec<(String, &str)> = Vec::new();
    for cidr in pod_cidrs {
        let names = if cidr.address().is_ipv4() {
            [IPV4_FORWARDING, "bridge/bridge-nf-call-iptables"]
        } else {
            wanted.extend(router_advertisements()?.into_iter().map(|name| (name, "2")));
            [IPV6_FORWARDING, "bridge/bridge-nf-call-ip6tables"]
        };
        wanted.extend(names.map(|name| (name.to_owned(), "1")));
    }
    wanted.retain(|(name, value)| read(name).is_some_and(|present| present != *value));
    let mut routers = BTreeSet::new();
    if wanted.iter().any(|(name, _)| name == IPV4_FORWARDING) {
        routers.extend(
            khactl_sys::interfaces::list()?
                .into_iter()
                .map(|link| link.name),
        );
        routers.retain(|name| read(&forwarding_of(name)).as_deref() == Some("1"));
    }
    Undo::update(options, |undo| {
        let turned_on = undo.turned_on();
        for (name, _) in &wanted {
            turned_on.add(name, &routers);
        }
        for name in wanted
            .iter()
            .map(|(name, _)| name.as_str())
            .chain([ROUTE_LOCALNET])
        {
            if let Some(original) = read(name) {
                undo.sysctls.entry(name.to_owned()).or_insert(original);
            }
        }
    })?;
    Ok(wanted)
}

/// IPv4 forwarding can also be turned off for one device. Nothing is recorded, because a reset deletes these devices.
pub(crate) fn forward_on_own_devices() -> io::Result<()> {
    [BRIDGE, VXLAN]
        .iter()
        .try_for_each(|device| set(&forwarding_of(device), "1"))
}

pub(crate) fn forwarding_of(interface: &str) -> String {
    format!("ipv4/conf/{interface}/forwarding")
}

/// Whether the kernel discards the IPv4 packets for Pods that arrive on an interface.
pub(crate) fn lacks_forwarding(interface: &str) -> bool {
    read(&forwarding_of(interface)).as_deref() == Some("0")
}

/// A network manager can turn forwarding off whenever it configures the interface with the host's address.
pub(crate) fn forward_on_uplink(options: &Options, interface: &str) -> io::Result<()> {
    if !lacks_forwarding(interface) {
        return Ok(());
    }
    let name = forwarding_of(interface);
    Undo::update(options, |undo| {
        undo.turned_on().add(&name, &BTreeSet::new());
        undo.sysctls
            .entry(name.clone())
            .or_insert_with(|| "0".to_owned());
    })?;
    set(&name, "1")
}

/// The `accept_ra` of the interfaces that would lose their default route when forwarding is turned on. Pods are never routers.
fn router_advertisements() -> io::Result<Vec<String>> {
    if read(IPV6_FORWARDING).as_deref() != Some("0") {
        return Ok(Vec::new());
    }
    Ok(khactl_sys::interfaces::list()?
        .into_iter()
        .filter(|link| {
            !link.loopback
                && !["kha-", "veth"]
                    .iter()
                    .any(|prefix| link.name.starts_with(prefix))
        })
        .map(|link| format!("ipv6/conf/{}/accept_ra", link.name))
        .filter(|name| read(name).as_deref() == Some("1"))
        .collect())
}
