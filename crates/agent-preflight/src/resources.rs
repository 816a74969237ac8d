//! Checks of what the agent itself needs: an address, disk space and free ports.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use khactl_agent_state::agent::Agent;
use khactl_errors::{chain, codes};
use khactl_host::network;
use khactl_host::ports::{self, Protocol};
use khactl_model::ETCD_PEER_PORT;
use khactl_model::spec::{Code, Mode, ValidSpec};
use khactl_proto::v1::{Finding, finding::Level};

use super::{blocking, passed};

pub(super) const ADDRESS: &str = "address";
const DISK: &str = "disk";
const PORTS: &str = "ports";

/// The minimum free space for the store, etcd and the logs.
const DISK_MIN: u64 = 512 << 20;
/// Less free space than this causes a warning.
const DISK_RECOMMENDED: u64 = 4 << 30;

/// Which ports must be free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ports {
    /// The ports of the agent and of every component that it may run.
    All,
    /// Only the agent's ports, because the cluster's components are not known yet.
    AgentOnly,
    /// All ports except the one that the agent already listens on.
    ExceptAgent,
}

pub(super) async fn findings(
    agent: &Agent,
    spec: Option<&ValidSpec>,
    ports: Ports,
) -> Vec<Finding> {
    let mut findings = vec![address(agent)];
    findings.extend(disk(agent));
    if agent.member().is_some() {
        findings.push(passed(
            PORTS,
            "this host is a member, so its own components use the ports",
        ));
    } else {
        findings.extend(free_ports(agent, spec, ports).await);
    }
    findings
}

/// Whether the finding keeps this host from contacting a cluster.
pub(super) fn prevents_contact(finding: &Finding) -> bool {
    finding.level() == Level::Blocking && [ADDRESS, DISK, PORTS].contains(&finding.check.as_str())
}

fn address(agent: &Agent) -> Finding {
    let Some(address) = agent.config.advertise_address else {
        return blocking(
            ADDRESS,
            codes::NO_DEFAULT_ROUTE,
            "cannot determine this host's address: it has no default route",
            "set advertiseAddress in /etc/khactl/khad.yaml, then run `systemctl restart khad`",
        );
    };
    let interfaces = match network::interfaces() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            return blocking(
                ADDRESS,
                codes::ADDRESS_NOT_ON_HOST,
                chain(&error),
                "run khad as root",
            );
        }
    };
    match network::interface_of(&interfaces, address) {
        Some((interface, prefix)) => {
            passed(ADDRESS, format!("{address}/{prefix} on {}", interface.name))
        }
        None => blocking(
            ADDRESS,
            codes::ADDRESS_NOT_ON_HOST,
            format!("no interface of this host has {address}"),
            "set advertiseAddress in /etc/khactl/khad.yaml to an address of this host, then run `systemctl restart khad`",
        ),
    }
}

fn disk(agent: &Agent) -> Vec<Finding> {
    match network::disk_space(&agent.config.data_dir) {
        Ok(space) if space.free < DISK_MIN => vec![blocking(
            DISK,
            codes::DATA_DISK_FULL,
            format!(
                "{} has {} MiB free, and {} MiB are needed",
                agent.config.data_dir.display(),
                space.free >> 20,
                DISK_MIN >> 20
            ),
            "free disk space there, or set dataDir in /etc/khactl/khad.yaml and restart khad",
        )],
        Ok(space) if space.free < DISK_RECOMMENDED => vec![Finding {
            level: Level::Warning.into(),
            check: DISK.into(),
            finding: format!("only {} MiB are free for data", space.free >> 20),
            cure: "provide several GiB: etcd alone can grow to 2 GiB".into(),
            code: codes::DATA_DISK_LOW.into(),
        }],
        Ok(space) => vec![passed(DISK, format!("{} GiB free", space.free >> 30))],
        Err(error) => vec![blocking(
            DISK,
            codes::DATA_DISK_FULL,
            chain(&error),
            "check that the directory is readable",
        )],
    }
}

async fn free_ports(agent: &Agent, spec: Option<&ValidSpec>, which: Ports) -> Vec<Finding> {
    let Some(own) = agent.config.advertise_address else {
        return Vec::new();
    };
    let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
    let mut wanted = Vec::new();
    if which != Ports::ExceptAgent {
        wanted.push((Protocol::Tcp, own, khactl_model::AGENT_PORT, "khad"));
    }
    wanted.push((Protocol::Udp, own, khactl_model::AGENT_PORT, "khavip"));
    let managed = spec.is_none_or(|s| s.control_plane.mode == Mode::Managed);
    let balancer = spec.map_or(6443, |s| s.balancer.port);
    if which != Ports::AgentOnly {
        wanted.push((Protocol::Tcp, loopback, balancer, "the balancer"));
    }
    if managed && which != Ports::AgentOnly {
        let api = spec.map_or(6443, |s| s.control_plane.api_server.port);
        wanted.extend([
            (Protocol::Tcp, own, api, "kube-apiserver"),
            (Protocol::Tcp, own, 2379, "etcd"),
            (Protocol::Tcp, own, ETCD_PEER_PORT, "etcd"),
            (Protocol::Tcp, loopback, 2379, "etcd"),
            (Protocol::Tcp, loopback, 2381, "etcd"),
            (Protocol::Tcp, loopback, 10257, "kube-controller-manager"),
            (Protocol::Tcp, loopback, 10259, "kube-scheduler"),
        ]);
    }
    let mut findings = Vec::new();
    for (protocol, address, port, component) in wanted {
        let at = SocketAddr::new(address, port);
        match ports::holder(protocol, at).await {
            Ok(None) => {}
            Ok(Some(holder))
                if !managed && port == balancer && holder.address.ip().is_unspecified() =>
            {
                findings.push(blocking(
                    PORTS,
                    &Code::PortTaken.to_string(),
                    format!(
                        "port {port} is needed for {component}, but {holder} listens on it on all addresses, including the VIP"
                    ),
                    "if that is the API server (kubeadm's default), use a different port for the balancer: balancer.port: \
                     8443",
                ));
            }
            Ok(Some(holder)) => findings.push(blocking(
                PORTS,
                codes::PORT_IN_USE,
                format!("port {port} is needed for {component}, but is in use by {holder}"),
                "stop that process, or move it to another port",
            )),
            Err(error) => findings.push(blocking(
                PORTS,
                codes::PORT_IN_USE,
                chain(&error),
                "run khad as root",
            )),
        }
    }
    if findings.is_empty() {
        findings.push(passed(PORTS, "all required ports are free"));
    }
    findings
}
