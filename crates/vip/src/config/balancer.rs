//! Validates the balancer's part of a pushed configuration.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use khactl_balancer::{
    BackendConfig, BalancerConfig, HealthConfig, Identity, Limits, Method, Scheme,
};
use khactl_proto::v1;

use super::{host, refused, socket};
use crate::address::Vip;
use crate::error::VipError;

/// Most backends; far more apiservers than any control plane has.
const BACKENDS_MAX: usize = 64;
/// The largest CA bundle: several dozen certificates.
const CA_BYTES_MAX: usize = 256 * 1024;
/// The allowed health check periods and timeouts.
const HEALTH_MS: std::ops::RangeInclusive<u32> = 10..=60_000;
/// As in the spec.
const WEIGHT_MAX: u32 = 100;
/// More descriptors than any host has to spare.
const CONNECTIONS: std::ops::RangeInclusive<u32> = 1..=1_000_000;
/// A timeout below a slow link's round trip would disconnect legitimate clients.
const HALF_OPEN_MS: std::ops::RangeInclusive<u32> = 100..=600_000;

/// The balancer's desired state. Port 0 means no listeners. `own` is this host's address.
pub(super) fn config(
    pushed: &v1::VipBalancer,
    vips: &[Vip],
    own: Option<IpAddr>,
) -> Result<BalancerConfig, VipError> {
    let port = u16::try_from(pushed.port).map_err(|_| refused("balancer.port", "above 65535"))?;
    if port == 0 {
        return Ok(BalancerConfig::default());
    }
    if pushed.backends.len() > BACKENDS_MAX {
        return Err(refused(
            "balancer.backends",
            format!("more than {BACKENDS_MAX}"),
        ));
    }
    let mut listeners = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, port))];
    if vips.iter().any(|vip| vip.address.is_ipv6()) {
        listeners.push(SocketAddr::from((Ipv6Addr::LOCALHOST, port)));
    }
    listeners.extend(vips.iter().map(|vip| SocketAddr::from((vip.address, port))));
    let mut backends: Vec<BackendConfig> = Vec::with_capacity(pushed.backends.len());
    let (mut exempt, mut congested, mut overloaded) = (Vec::new(), Vec::new(), Vec::new());
    for backend in &pushed.backends {
        let address = socket("balancer.backends", &backend.address)?;
        if listeners.contains(&address) || backends.iter().any(|b| b.address == address) {
            return Err(refused(
                "balancer.backends",
                format!("{address} is listed twice, or is the balancer's own address"),
            ));
        }
        exempt.extend(backend.exempt.then_some(address));
        congested.extend(backend.congested.then_some(address));
        overloaded.extend(backend.overloaded.then_some(address));
        backends.push(BackendConfig {
            host: host("balancer.backends", &backend.host)?,
            address,
            weight: weight(backend.weight)?,
            preferred: own == Some(address.ip()),
            draining: backend.draining,
            evicted: backend.evicted,
        });
    }
    Ok(BalancerConfig {
        listeners,
        method: match pushed.method.as_str() {
            "" | "round-robin" => Method::RoundRobin,
            "weighted-round-robin" => Method::WeightedRoundRobin,
            "least-connections" => Method::LeastConnections,
            "source-hash" => Method::SourceHash,
            other => {
                return Err(refused(
                    "balancer.method",
                    format!("{other:?} is not a balancing method that this khavip supports"),
                ));
            }
        },
        health: match &pushed.health {
            Some(health) => health_config(health)?,
            None => HealthConfig::default(),
        },
        backends,
        exempt,
        congested,
        overloaded,
        limits: match &pushed.limits {
            Some(limits) => limits_of(limits)?,
            None => Limits::default(),
        },
        proxy_protocol: pushed.proxy_protocol,
        no_replay: pushed.no_replay,
        ..BalancerConfig::default()
    })
}

fn weight(pushed: u32) -> Result<u8, VipError> {
    match u8::try_from(pushed) {
        Ok(weight) if pushed <= WEIGHT_MAX => Ok(weight.max(1)),
        _ => Err(refused(
            "balancer.backends",
            format!("the weight {pushed} is above {WEIGHT_MAX}"),
        )),
    }
}

fn limits_of(pushed: &v1::VipLimits) -> Result<Limits, VipError> {
    let count = |field, value: u32| match usize::try_from(value) {
        Ok(count) if CONNECTIONS.contains(&value) => Ok(count),
        _ => Err(refused(
            field,
            format!("{value} is not within {CONNECTIONS:?}"),
        )),
    };
    if !HALF_OPEN_MS.contains(&pushed.half_open_ms) {
        return Err(refused(
            "balancer.limits.half_open_ms",
            format!("{} is not within {HALF_OPEN_MS:?}", pushed.half_open_ms),
        ));
    }
    Ok(Limits {
        connections: count("balancer.limits.connections", pushed.connections)?,
        half_open: count("balancer.limits.half_open", pushed.half_open)?,
        half_open_time: Duration::from_millis(pushed.half_open_ms.into()),
    })
}

fn health_config(pushed: &v1::VipHealth) -> Result<HealthConfig, VipError> {
    let scheme = match pushed.scheme.as_str() {
        "http" => Scheme::Http,
        "https" if pushed.ca_pem.len() <= CA_BYTES_MAX => Scheme::Https {
            ca_pem: pushed.ca_pem.to_vec(),
        },
        "https" => return Err(refused("balancer.health.ca_pem", "more than 256 KiB")),
        other => {
            return Err(refused(
                "balancer.health.scheme",
                format!("{other:?} is neither http nor https"),
            ));
        }
    };
    let millis = |field, value: u32| {
        if HEALTH_MS.contains(&value) {
            Ok(Duration::from_millis(value.into()))
        } else {
            Err(refused(
                field,
                format!("{value} is not within {HEALTH_MS:?}"),
            ))
        }
    };
    Ok(HealthConfig {
        scheme,
        path: pushed.path.clone(),
        period: millis("balancer.health.period_ms", pushed.period_ms)?,
        timeout: millis("balancer.health.timeout_ms", pushed.timeout_ms)?,
        rise: pushed.rise,
        fall: pushed.fall,
        identity: (!pushed.identity_pem.is_empty()).then(|| Identity(pushed.identity_pem.to_vec())),
    })
}
