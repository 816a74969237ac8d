//! The pod or service network: one range, or one of each IP family.

use std::fmt;
use std::net::IpAddr;

use serde::{Serialize, Serializer};

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::problem::Code;
use super::rule::Rule;
use super::section::Shape;
use super::{AddressPrefix, ClusterSpec, scalars};

/// One or two ranges. Its text is the comma-separated form that Kubernetes takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cidrs {
    /// The range of the cluster's primary IP family.
    pub primary: AddressPrefix,
    /// The range of the other family, in a dual-stack cluster.
    pub secondary: Option<AddressPrefix>,
}

impl Cidrs {
    /// The ranges, the primary one first.
    pub fn ranges(self) -> impl Iterator<Item = AddressPrefix> {
        std::iter::once(self.primary).chain(self.secondary)
    }

    /// Whether one of the ranges holds the address.
    pub fn contains(self, address: IpAddr) -> bool {
        self.ranges().any(|range| range.contains(address))
    }

    fn of(ranges: &[AddressPrefix]) -> Option<Self> {
        let (primary, secondary) = match *ranges {
            [only] => (only, None),
            [one, other] if one.address().is_ipv4() != other.address().is_ipv4() => {
                (one, Some(other))
            }
            _ => return None,
        };
        Some(Self { primary, secondary })
    }

    fn of_flag(text: &str) -> Option<Self> {
        let ranges = text.split(',').map(|range| range.trim().parse().ok());
        Self::of(&ranges.collect::<Option<Vec<_>>>()?)
    }
}

impl fmt::Display for Cidrs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.primary)?;
        self.secondary.map_or(Ok(()), |range| write!(f, ",{range}"))
    }
}

impl Serialize for Cidrs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl ClusterSpec {
    /// The service network that the API servers run with: `extraArgs` may override `spec.network`.
    pub fn effective_service_cidr(&self) -> Cidrs {
        let arguments = &self.control_plane.api_server.extra_args;
        let flag = arguments.get("service-cluster-ip-range");
        flag.and_then(|text| Cidrs::of_flag(text))
            .unwrap_or(self.network.service_cidr)
    }

    /// The address of the `kubernetes` Service that the API servers create.
    pub fn kubernetes_service_address(&self) -> std::net::IpAddr {
        let range = self.effective_service_cidr().primary;
        range.nth(1).unwrap_or_else(|| range.network())
    }

    /// The address of the cluster DNS: the tenth of the primary service range, as kubeadm chooses it.
    pub fn dns_address(&self) -> std::net::IpAddr {
        let range = self.effective_service_cidr().primary;
        range.nth(10).unwrap_or_else(|| range.last())
    }

    /// The pod network that the controller managers run with.
    pub fn effective_pod_cidr(&self) -> Cidrs {
        let arguments = &self.control_plane.controller_manager.extra_args;
        let flag = arguments.get("cluster-cidr");
        flag.and_then(|text| Cidrs::of_flag(text))
            .unwrap_or(self.network.pod_cidr)
    }

    /// How many nodes can get a range of the pod network.
    pub fn node_capacity(&self) -> u64 {
        let arguments = &self.control_plane.controller_manager.extra_args;
        let of = |range: AddressPrefix| {
            let (flag, default) = if range.address().is_ipv4() {
                ("node-cidr-mask-size-ipv4", 24)
            } else {
                ("node-cidr-mask-size-ipv6", 64)
            };
            let size = arguments
                .get(flag)
                .or_else(|| arguments.get("node-cidr-mask-size"));
            let size: u8 = size.and_then(|text| text.parse().ok()).unwrap_or(default);
            size.checked_sub(range.prefix())
                .map_or(0, |bits| 1 << bits.min(32))
        };
        self.effective_pod_cidr()
            .ranges()
            .map(of)
            .min()
            .unwrap_or(0)
    }
}

pub(super) fn rule(default: &'static str) -> Rule<Cidrs> {
    let shape = Shape::Schema(
        r#"{"type": ["string", "array"], "items": {"type": "string"}, "maxItems": 2}"#,
    );
    let cidrs = Cidrs::of_flag(default).expect("the default is valid");
    Rule::new(shape, cidrs, move |r, network, name| {
        read(r, network, name, default)
    })
    .shown_default(cidrs)
    .example(default)
}

/// Reads `a`, `a,b` or `[a, b]`.
fn read(r: &mut Reader, network: &Fields<'_>, name: &str, example: &'static str) -> Option<Cidrs> {
    let range = scalars::network(example);
    let ranges = if network.is_list(name) {
        r.list(network, name, range)
    } else {
        r.optional(network, name, |scalar| {
            let parts = scalar.text.split(',').map(str::trim);
            parts
                .map(|text| range(Scalar { text, ..scalar }))
                .collect::<Result<Vec<_>, Refusal>>()
        })
    };
    let read = ranges.as_deref().map(Cidrs::of);
    let path = network.path(name);
    if read == Some(None) && !r.is_broken(&path) {
        r.problem(
            &path,
            Code::NetworkConflict,
            "it takes one range, or one IPv4 and one IPv6 range",
            "Write the range of the hosts' own IP family first.",
        );
    }
    read.flatten()
}
