//! Validates the ports of Services that khad pushes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use khactl_balancer::{BackendConfig, BalancerConfig, HealthConfig, Method, Network, NodeCheck};
use khactl_proto::v1;

use super::{host, refused, socket};
use crate::error::VipError;

const PORTS_MAX: usize = 64;
const BACKENDS_MAX: usize = 64;
const SOURCE_RANGES_MAX: usize = 1_024;

/// kube-proxy's health port, which firewalls open for load balancers. A refusal passes the check too, so kube-proxy is not required.
const REACHABLE_PORT: u16 = 10_256;

/// The desired state of the Services' ports.
#[derive(Debug)]
pub(crate) struct WantedServices {
    pub(crate) listed: BTreeSet<u16>,
    /// `None` keeps the current ones.
    pub(crate) ports: Option<BTreeMap<u16, WantedPort>>,
}

#[derive(Debug, Clone)]
pub(crate) struct WantedPort {
    /// `NAMESPACE/NAME`
    pub(crate) service: String,
    /// Without listeners and limits.
    pub(crate) balancer: BalancerConfig,
}

impl WantedServices {
    /// `api` is the configuration of the API's balancer, whose port no Service can have.
    pub(crate) fn new(
        pushed: &v1::VipServicesRequest,
        api: &BalancerConfig,
    ) -> Result<Self, VipError> {
        if pushed.listed.len() > PORTS_MAX {
            return Err(refused("services.listed", format!("more than {PORTS_MAX}")));
        }
        let mut listed = BTreeSet::new();
        for number in &pushed.listed {
            let port = port("services.listed", *number)?;
            if api.listeners.iter().any(|listener| listener.port() == port) {
                return Err(refused(
                    "services.listed",
                    format!("{port} is the API's port"),
                ));
            }
            listed.insert(port);
        }
        let mut ports = BTreeMap::new();
        for one in &pushed.ports {
            let wanted = WantedPort {
                service: host("services.ports", &one.service)?,
                balancer: balancer(one)?,
            };
            ports.insert(port("services.ports", one.port)?, wanted);
        }
        Ok(Self {
            listed,
            ports: (!pushed.keep).then_some(ports),
        })
    }
}

fn port(field: &'static str, number: u32) -> Result<u16, VipError> {
    let port = u16::try_from(number).ok().filter(|port| *port != 0);
    port.ok_or_else(|| refused(field, format!("{number} is not a port")))
}

fn balancer(pushed: &v1::VipServicePort) -> Result<BalancerConfig, VipError> {
    if pushed.preferred.len() + pushed.others.len() > BACKENDS_MAX
        || pushed.source_ranges.len() > SOURCE_RANGES_MAX
    {
        return Err(refused("services.ports", "too many nodes or source ranges"));
    }
    let mut backends: Vec<BackendConfig> = Vec::new();
    for (index, node) in pushed.preferred.iter().chain(&pushed.others).enumerate() {
        let address = socket("services.ports", &node.address)?;
        if backends.iter().any(|other| other.address == address) {
            return Err(refused(
                "services.ports",
                format!("{address} is listed twice"),
            ));
        }
        backends.push(BackendConfig {
            host: host("services.ports", &node.host)?,
            address,
            weight: 1,
            preferred: index < pushed.preferred.len(),
            draining: false,
            evicted: false,
        });
    }
    let ranges = pushed.source_ranges.iter().map(String::as_str);
    Ok(BalancerConfig {
        method: if pushed.source_hash {
            Method::SourceHash
        } else {
            Method::RoundRobin
        },
        // New connections avoid a node after its first failure. Unanswered checks start twice a second, so its open connections
        // survive 5 s of silence, and are reset after 6 to 7 s.
        health: HealthConfig {
            path: "/healthz".to_owned(),
            period: Duration::from_secs(1),
            timeout: Duration::from_secs(1),
            rise: 1,
            fall: 11,
            ..HealthConfig::default()
        },
        backends,
        proxy_protocol: pushed.proxy_protocol,
        nodes: Some(match pushed.health_port {
            0 => NodeCheck::Reachable(REACHABLE_PORT),
            number => NodeCheck::Http(port("services.ports", number)?),
        }),
        keep_connections: pushed.keep_connections,
        allowed: ranges.map(network).collect::<Result<_, _>>()?,
        ..BalancerConfig::default()
    })
}

fn network(text: &str) -> Result<Network, VipError> {
    let parsed = text.split_once('/').and_then(|(address, prefix)| {
        Some(Network {
            address: address.parse().ok()?,
            prefix: prefix.parse().ok()?,
        })
    });
    parsed.ok_or_else(|| refused("services.ports", format!("{text:?} is not IP/PREFIX")))
}
