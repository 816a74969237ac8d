//! Validates the spec against one host. Pure: the host's facts are an argument.

use std::net::{IpAddr, SocketAddr};

use super::cluster::Mode;
use super::problem::{Code, Problem};
use super::{AddressPrefix, Interface, ValidSpec};

/// The facts about a host that the validation needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFactsForSpec {
    /// Every interface, loopback too.
    pub interfaces: Vec<InterfaceFacts>,
    /// The address under which the other hosts reach this one.
    pub own_address: Option<IpAddr>,
    /// Every TCP listener that is not khactl's own.
    pub listeners: Vec<SocketAddr>,
}

/// One interface of a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceFacts {
    pub name: String,
    /// Its addresses with their prefixes, except those that khactl added.
    pub addresses: Vec<AddressPrefix>,
    /// Is it administratively up?
    pub up: bool,
}

/// Returns every conflict between the spec and this host.
pub fn check_on_host(spec: &ValidSpec, host: &HostFactsForSpec) -> Vec<Problem> {
    let mut check = Check {
        spec,
        host,
        problems: Vec::new(),
    };
    check.interface();
    for (index, vip) in spec.vip.addresses.iter().enumerate() {
        let path = spec.positions.item("spec.vip.addresses", index);
        check.vip(*vip, &path);
    }
    if spec.control_plane.mode == Mode::Managed {
        check.own_address();
    }
    check.ports();
    check.problems
}

/// The same for a witness, which never holds the VIP and so needs neither its interface nor its network.
pub fn check_on_witness(spec: &ValidSpec, host: &HostFactsForSpec) -> Vec<Problem> {
    let mut problems = check_on_host(spec, host);
    problems.retain(|problem| {
        !matches!(
            problem.code,
            Code::InterfaceMissing | Code::InterfaceDown | Code::VipOutsideNetwork
        )
    });
    problems
}

/// Whether `address` is on-link in this network. A single-address prefix does not count as a network.
pub(super) fn holds(network: AddressPrefix, address: IpAddr) -> bool {
    network.host_bits() > 0 && !network.address().is_loopback() && network.contains(address)
}

struct Check<'a> {
    spec: &'a ValidSpec,
    host: &'a HostFactsForSpec,
    problems: Vec<Problem>,
}

impl Check<'_> {
    fn problem(&mut self, path: &str, code: Code, message: String, advice: &str) {
        self.problems.push(Problem {
            position: self.spec.positions.find(path),
            path: path.to_owned(),
            message,
            code,
            advice: advice.to_owned(),
        });
    }

    fn named(&self) -> Option<&str> {
        match &self.spec.vip.interface {
            Interface::Auto => None,
            Interface::Named(name) => Some(name),
        }
    }

    fn interface(&mut self) {
        const PATH: &str = "spec.vip.interface";
        let Some(name) = self.named().map(str::to_owned) else {
            return;
        };
        match self
            .host
            .interfaces
            .iter()
            .find(|interface| interface.name == name)
        {
            None => {
                let there: Vec<&str> = self
                    .host
                    .interfaces
                    .iter()
                    .map(|interface| interface.name.as_str())
                    .collect();
                let message = format!(
                    "{name} is not an interface of this host, which has {}",
                    there.join(", ")
                );
                self.problem(
                    PATH,
                    Code::InterfaceMissing,
                    message,
                    "Write one of them, or auto.",
                );
            }
            Some(interface) if !interface.up => {
                let message = format!("{name} is down");
                self.problem(
                    PATH,
                    Code::InterfaceDown,
                    message,
                    "Bring it up with `ip link set NAME up`, or use another interface.",
                );
            }
            Some(_) => {}
        }
    }

    fn vip(&mut self, vip: AddressPrefix, path: &str) {
        let owner = self
            .host
            .interfaces
            .iter()
            .find(|interface| {
                interface
                    .addresses
                    .iter()
                    .any(|own| own.address() == vip.address())
            })
            .map(|interface| interface.name.clone());
        if let Some(owner) = owner
            .or_else(|| (self.host.own_address == Some(vip.address())).then(|| "it".to_owned()))
        {
            let message = format!("{vip} is already an address of this host (on {owner})");
            let advice = "Use a free address in the network, or remove this one from the interface if it is a \
                leftover.";
            self.problem(path, Code::VipIsHostAddress, message, advice);
            return;
        }
        if self.spec.vip.is_routed() {
            return;
        }
        let candidates: Vec<_> = self
            .host
            .interfaces
            .iter()
            .filter(|interface| match self.named() {
                Some(name) => interface.name == name,
                None => interface.up,
            })
            .collect();
        if candidates.is_empty() && self.named().is_some() {
            return; // The missing interface is already reported.
        }
        let networks: Vec<AddressPrefix> = candidates
            .iter()
            .flat_map(|interface| interface.addresses.iter().copied())
            .filter(|network| network.address().is_ipv4() == vip.address().is_ipv4())
            .filter(|network| !network.address().is_loopback())
            .collect();
        if networks
            .iter()
            .any(|network| holds(*network, vip.address()))
        {
            return;
        }
        let shown: Vec<String> = networks.iter().map(ToString::to_string).collect();
        let shown = if shown.is_empty() {
            "no address of this family".to_owned()
        } else {
            shown.join(", ")
        };
        let message = match self.named() {
            Some(name) => format!("{vip} is outside the network of {name}, which has {shown}"),
            None => format!(
                "{vip} is outside the networks of this host's active interfaces, which have {shown}"
            ),
        };
        self.problem(
            path,
            Code::VipOutsideNetwork,
            message,
            "Use a free address in the hosts' network.",
        );
    }

    fn own_address(&mut self) {
        let Some(own) = self.host.own_address else {
            return;
        };
        let services = self.spec.effective_service_cidr().primary;
        if services.address().is_ipv4() != own.is_ipv4() {
            self.problem(
                "spec.network.serviceCidr",
                Code::HostFamilyMismatch,
                format!("the service network {services} and this host's address {own} are in different IP \
                    families, which prevents kube-apiserver from starting"),
                "Put ranges of the host's family first in podCidr and serviceCidr (--pod-cidr and --service-cidr of `khactl init --vip`), or set advertiseAddress in /etc/khactl/khad.yaml and restart khad.",
            );
        }
        let network = &self.spec.network;
        for (path, whose, cidr) in [
            ("spec.network.podCidr", "pod", network.pod_cidr),
            ("spec.network.serviceCidr", "service", network.service_cidr),
        ] {
            if cidr.contains(own) {
                let message =
                    format!("the {whose} network {cidr} contains this host's address {own}");
                let advice = format!(
                    "For a new cluster, choose a range that contains no host or client: set {path}, or pass --{whose}-cidr to `khactl init --vip`. \
                     Otherwise give this host another address."
                );
                self.problem(path, Code::HostInsideClusterNetwork, message, &advice);
            }
        }
    }

    fn ports(&mut self) {
        let plane = &self.spec.control_plane;
        let managed = plane.mode == Mode::Managed;
        let mut seen = Vec::new();
        for (path, port, asked) in [
            ("spec.balancer.port", self.spec.balancer.port, true),
            (
                "spec.controlPlane.apiServer.port",
                plane.api_server.port,
                managed,
            ),
        ] {
            let wildcard = self
                .host
                .listeners
                .iter()
                .find(|listener| listener.port() == port && listener.ip().is_unspecified())
                .copied();
            if let (true, Some(listener), false) = (asked, wildcard, seen.contains(&port)) {
                seen.push(port);
                let message = format!(
                    "port {port} is in use: a process listens on {listener}, that is, on all addresses"
                );
                let advice = if managed {
                    "Stop it, bind it to the host's own address, or use another port."
                } else {
                    "If that is the API server, as kubeadm sets it up, give the balancer a port of its own, for example 8443."
                };
                self.problem(path, Code::PortTaken, message, advice);
            }
        }
    }
}
