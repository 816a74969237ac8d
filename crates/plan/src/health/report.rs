//! Puts the assessment into the status: the measurements, and one problem for each cause.

mod diagnosis;

use khactl_errors::codes;
use khactl_model::health::{HostMeasurements, LinkStatus, NetworkStatus, Timing};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, Host, Role};
use khactl_model::status::{ClusterStatus, Problem, groups};

use super::Health;
use super::fault::{Cause, ClientFault, LinkFault};
use super::findings::late_percent;
use super::marks::Mark;

/// From then on, a peer that does not answer is shown as down, and a gateway as lost.
const SILENT_MS: u64 = 4_000;

/// Joins names as in `cp1, cp2 and cp3`.
fn list(names: &[&str]) -> String {
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}

/// The fault of a marked host, as a sentence.
pub(super) fn host_text(health: &Health, state: &ClusterState, host_id: u64) -> Option<String> {
    let others = state.hosts.values();
    let others: Vec<&str> = others
        .filter(|other| health.link(host_id, other.id).is_some())
        .map(|other| other.name.as_str())
        .collect();
    let others = if others.is_empty() {
        "the other hosts".to_owned()
    } else {
        list(&others)
    };
    let (mark, host) = (health.hosts.get(&host_id)?, state.host_by_id(host_id)?);
    Some(mark.fault.describe(&host.name, &others))
}

/// The fault of a marked link, as a sentence.
pub(super) fn link_text(health: &Health, state: &ClusterState, a: u64, b: u64) -> Option<String> {
    let (first, second) = (state.host_by_id(a.min(b))?, state.host_by_id(a.max(b))?);
    let fault = &health.link(a, b)?.fault;
    Some(format!(
        "the link between {} and {} {fault}",
        first.name, second.name
    ))
}

/// Adds the measurements, the impaired hosts and their problems.
pub fn describe(
    status: &mut ClusterStatus,
    health: &Health,
    state: &ClusterState,
    spec: &ValidSpec,
) {
    status.network = Some(network(health, state));
    for shown in &mut status.hosts {
        let host = state.hosts.get(&shown.name);
        let mark = host.and_then(|host| {
            health
                .hosts
                .get(&host.id)
                .filter(|_| health.impaired.contains(&host.id))
        });
        shown.impaired = mark.map(|mark| mark.fault.name().to_owned());
    }
    let report = Report {
        status,
        health,
        state,
        spec,
    };
    let hosts = health
        .hosts
        .iter()
        .filter_map(|(id, mark)| report.host(*id, mark));
    let links = health
        .links
        .iter()
        .filter_map(|(ends, mark)| report.link(*ends, mark));
    let clients = health
        .clients
        .iter()
        .filter_map(|(id, mark)| report.clients(*id, mark));
    let problems: Vec<Problem> = hosts
        .chain(links)
        .chain(clients)
        .chain(report.no_gateway())
        .collect();
    status.problems.extend(problems);
    diagnosis::describe(status, health, state);
}

struct Report<'a> {
    status: &'a ClusterStatus,
    health: &'a Health,
    state: &'a ClusterState,
    spec: &'a ValidSpec,
}

impl Report<'_> {
    fn host(&self, host_id: u64, mark: &Mark<Cause>) -> Option<Problem> {
        let host = self.state.host_by_id(host_id)?;
        let mut advice = mark.fault.advice(&host.name);
        let is_avoided =
            self.health.impaired.contains(&host_id) || self.health.slow.contains(&host_id);
        let done = if is_avoided && self.health.acts && matches!(mark.fault, Cause::ApiServer(_)) {
            "khactl sends new API connections to the other hosts unless they are too busy, and moves no role for this fault"
                .to_owned()
        } else if self.health.impaired.contains(&host_id) {
            self.done(|| self.roles_of(host))
        } else if self.health.slow.contains(&host_id) {
            self.done(|| {
                format!(
                    "khactl avoids it only in part, because another host has a bad network: {}",
                    self.placement(&self.roles())
                )
            })
        } else {
            "nothing is moved, because too few other hosts are in better shape".to_owned()
        };
        if self.spec.vip.addresses.is_empty() && host.role == Role::ControlPlane {
            let backend =
                std::net::SocketAddr::new(host.address, self.spec.control_plane.api_server.port);
            advice = format!("take the backend {backend} out of your load balancer; {advice}");
        }
        let text = format!(
            "{}{}; {done}",
            host_text(self.health, self.state, host_id)?,
            ended(mark)
        );
        Some(
            Problem::new(codes::HOST_IMPAIRED, text)
                .on(&host.name)
                .with_advice(advice),
        )
    }

    fn link(&self, (a, b): (u64, u64), mark: &Mark<LinkFault>) -> Option<Problem> {
        // The problem of a host covers its links.
        let explains = |id: &u64| {
            self.health.hosts.get(id).is_some_and(|host| {
                let delays = matches!(
                    mark.fault,
                    LinkFault::Lossy { .. } | LinkFault::Slow { .. } | LinkFault::SlowEtcd { .. }
                );
                (host.is_active || !mark.is_active)
                    && (delays || matches!(host.fault, Cause::Network(_)))
            })
        };
        if [a, b].iter().any(explains) {
            return None;
        }
        let done =
            self.done(|| format!("khactl avoids the link: {}", self.placement(&self.roles())));
        let text = format!(
            "{}{}; {done}",
            link_text(self.health, self.state, a, b)?,
            ended(mark)
        );
        Some(
            Problem::new(codes::LINK_IMPAIRED, text)
                .on(&self.state.host_by_id(a)?.name)
                .about(&self.state.host_by_id(b)?.name)
                .with_advice(format!(
                    "{}; both hosts are running, so remove neither",
                    mark.fault.advice("the switches and routers between them")
                )),
        )
    }

    fn clients(&self, host_id: u64, mark: &Mark<ClientFault>) -> Option<Problem> {
        let name = &self.state.host_by_id(host_id)?.name;
        let done = self.done(|| match &self.status.vip.holder {
            Some(holder) if holder != name => format!("the VIP is on {holder}"),
            _ => "the VIP has not moved".to_owned(),
        });
        let (code, advice) = match mark.fault {
            ClientFault::Gateway(_) => (
                codes::GATEWAY_LOST,
                "check its switch port, VLAN and routes; if clients come another way, name an address on that way in spec.vip.track",
            ),
            ClientFault::VipBlocked => (
                codes::VIP_UNREACHABLE,
                "check its firewall and, for a routed VIP, its routing daemon",
            ),
        };
        let text = format!("{}{}; {done}", mark.fault.describe(name), ended(mark));
        Some(Problem::new(code, text).on(name).with_advice(advice))
    }

    /// A gateway that has never answered is not reported, because some ignore ARP.
    fn no_gateway(&self) -> Option<Problem> {
        let observations = self.health.observations.values();
        let gateways: Vec<_> = observations
            .filter_map(|(found, _)| found.gateway.as_ref())
            .collect();
        let lost = gateways.iter().find(|gateway| gateway.has_answered)?;
        gateways
            .iter()
            .all(|gateway| gateway.silent_ms >= SILENT_MS)
            .then(|| {
                let text = format!(
                    "no host gets an answer from its gateway to the clients, such as {}; moving \
                     the VIP would not help",
                    lost.addresses.join(" or ")
                );
                Problem::new(codes::GATEWAY_LOST, text).with_advice(
                    "check the gateway; clients on the hosts' own network are not affected",
                )
            })
    }

    /// What khactl did, or why it only reports.
    fn done(&self, moved: impl FnOnce() -> String) -> String {
        if self.health.is_paused {
            "the automation is paused, so roles move only by hand until it resumes".to_owned()
        } else if self.health.acts {
            moved()
        } else {
            "with spec.failover.impairedHosts: report, roles move only by hand (docs/recovering/impaired.md)"
                .to_owned()
        }
    }

    /// Each role that has a holder, with that host's name.
    fn roles(&self) -> Vec<(&'static str, &str)> {
        let etcd = self
            .health
            .etcd_leader()
            .and_then(|id| self.state.host_by_id(id));
        let holder = self.status.vip.holder.as_deref();
        [
            (
                "the VIP",
                holder.filter(|_| !self.spec.vip.addresses.is_empty()),
            ),
            ("etcd's leadership", etcd.map(|host| host.name.as_str())),
            ("the agents' leadership", self.status.leader.as_deref()),
        ]
        .into_iter()
        .filter_map(|(role, host)| Some((role, host?)))
        .collect()
    }

    fn placement(&self, roles: &[(&str, &str)]) -> String {
        let mut parts = Vec::new();
        for name in self.state.hosts.keys() {
            let own: Vec<&str> = roles
                .iter()
                .filter(|(_, host)| host == name)
                .map(|(role, _)| *role)
                .collect();
            parts.extend((!own.is_empty()).then(|| format!("{name} has {}", list(&own))));
        }
        parts.join(", ")
    }

    fn roles_of(&self, host: &Host) -> String {
        let (kept, moved): (Vec<_>, Vec<_>) = self
            .roles()
            .into_iter()
            .partition(|(_, name)| *name == host.name);
        if kept.is_empty() {
            let may_be_needed = super::backends::added_delay_ms(self.health, host.id).is_some();
            format!(
                "khactl keeps roles and traffic away from it: {}{}",
                self.placement(&moved),
                if may_be_needed {
                    "; it still gets clients while the other hosts are too busy"
                } else {
                    ""
                }
            )
        } else {
            let kept: Vec<&str> = kept.into_iter().map(|(role, _)| role).collect();
            format!("it still has {}", list(&kept))
        }
    }
}

fn ended<T>(mark: &Mark<T>) -> &'static str {
    if mark.is_active { "" } else { groups::ENDED }
}

fn network(health: &Health, state: &ClusterState) -> NetworkStatus {
    let median = |timing: Option<Timing>| {
        timing
            .filter(|timing| timing.probes > 0)
            .map(|timing| timing.median_us)
    };
    let mut network = NetworkStatus::default();
    for from in state.hosts.values() {
        let found = health.observation(from.id);
        let gateway = found.and_then(|found| found.gateway.as_ref());
        network.hosts.push(HostMeasurements {
            name: from.name.clone(),
            disk_us: median(found.and_then(|found| found.disk)),
            cpu_us: median(found.and_then(|found| found.cpu)),
            api_us: median(found.and_then(|found| found.api)),
            reaches_gateway: gateway
                .filter(|gateway| gateway.has_answered || health.clients.contains_key(&from.id))
                .map(|gateway| gateway.silent_ms < SILENT_MS / 2),
        });
        for to in state.hosts_except(from.id) {
            let timing = found
                .and_then(|found| found.links.get(&to.id))
                .map(|link| link.timing);
            let is_silent = timing.is_some_and(|timing| timing.failing_ms >= SILENT_MS);
            let round_trip_us = median(timing).filter(|_| !is_silent);
            let (name, detail) = match health.link(from.id, to.id).filter(|mark| mark.is_active) {
                Some(mark) => (mark.fault.name(), mark.fault.to_string()),
                None if is_silent => (
                    LinkFault::Down.name(),
                    "gets no answer from the agent".to_owned(),
                ),
                None if round_trip_us.is_some() => ("ok", String::new()),
                None => ("unknown", String::new()),
            };
            network.links.push(LinkStatus {
                from: from.name.clone(),
                to: to.name.clone(),
                state: name.to_owned(),
                detail,
                round_trip_us,
                late_percent: timing.as_ref().and_then(late_percent),
            });
        }
    }
    network
}
