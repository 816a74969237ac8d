//! Collects this host's metrics from what the loops have last seen. Only khavip is asked, so a scrape needs no quorum and no disk.

use std::collections::BTreeMap;

use khactl_agent_state::member::Member;
use khactl_model::automation::Action;
use khactl_model::command::OperationKind;
use khactl_model::etcd::{CORRUPT, EtcdHealth, NOSPACE};
use khactl_model::facts::{ComponentState, HostReport};
use khactl_model::metrics::{self as m, Metric};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, DrillResult, OperationState};
use khactl_model::status::ClusterStatus;
use khactl_model::status::states;
use khactl_plan::LEASE_PEER_TIMEOUT_MS;
use khactl_plan::monitoring::downtime;
use khactl_plan::monitoring::nodes::{NodesView, STATES, summarize};
use khactl_proto::v1;
use prometheus::{CounterVec, GaugeVec, Opts, Registry, TextEncoder};

use super::keys;

/// The values of one scrape, by metric and label values.
#[derive(Default)]
struct Samples(BTreeMap<&'static str, BTreeMap<Vec<String>, f64>>);

impl Samples {
    fn with(&mut self, metric: Metric, labels: &[&str], value: impl Into<f64>) {
        let labels = labels.iter().map(|label| (*label).to_owned()).collect();
        *self
            .0
            .entry(metric.name)
            .or_default()
            .entry(labels)
            .or_default() += value.into();
    }

    fn set(&mut self, metric: Metric, value: impl Into<f64>) {
        self.with(metric, &[], value);
    }

    fn encode(&self) -> prometheus::Result<String> {
        let registry = Registry::new();
        for metric in m::ALL {
            let options = Opts::new(metric.name, metric.help);
            let samples = self.0.get(metric.name).into_iter().flatten();
            if metric.is_counter() {
                let family = CounterVec::new(options, metric.labels)?;
                for (labels, value) in samples {
                    family.get_metric_with_label_values(labels)?.inc_by(*value);
                }
                registry.register(Box::new(family))?;
            } else {
                let family = GaugeVec::new(options, metric.labels)?;
                for (labels, value) in samples {
                    family.get_metric_with_label_values(labels)?.set(*value);
                }
                registry.register(Box::new(family))?;
            }
        }
        TextEncoder::new().encode_to_string(&registry.gather())
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "Prometheus has only floating-point values"
)]
fn float(number: impl TryInto<i64>) -> f64 {
    number.try_into().unwrap_or(i64::MAX) as f64
}

fn seconds(ms: i64) -> f64 {
    float(ms) / 1e3
}

/// A follower can keep the name of a leader that is gone.
fn has_leader(member: &Member) -> bool {
    let raft = member.cluster.raft_view();
    raft.leading || (raft.leader.is_some() && member.membership.has_leader_contact())
}

/// Why `/readyz` fails; `None` if it does not.
pub fn unready(member: Option<&Member>) -> Option<String> {
    let Some(member) = member.filter(|member| member.membership.removed().is_none()) else {
        return Some("this host does not run as a member of a cluster".to_owned());
    };
    if !has_leader(member) {
        return Some("the agents have no leader".to_owned());
    }
    let view = member.views.host.borrow();
    let Some(report) = &view.report else {
        return Some("the components have not been checked".to_owned());
    };
    let mut components = report.components.iter();
    let unready = components.find(|component| {
        !matches!(
            component.state,
            ComponentState::Ready | ComponentState::Absent
        )
    })?;
    Some(format!("{} is not ready", unready.name))
}

/// The metrics in text format 0.0.4.
pub fn render(
    member: Option<&Member>,
    spec: Option<&ValidSpec>,
    khavip: Option<&v1::VipStatusResponse>,
) -> prometheus::Result<String> {
    let mut out = Samples::default();
    let member = member.filter(|member| member.membership.removed().is_none());
    out.with(m::BUILD_INFO, &[env!("CARGO_PKG_VERSION")], 1);
    out.set(m::MEMBER, member.is_some());
    out.set(m::READY, unready(member).is_none());
    if let Some(member) = member {
        let state = member.cluster.state();
        agent(&mut out, member, &state);
        operations(&mut out, &state);
        automation(&mut out, member);
        if let Some(report) = &member.views.host.borrow().report {
            host(&mut out, report);
        }
        if let Some(health) = &member.views.etcd.borrow().health {
            etcd(&mut out, health);
        }
        if let Some(status) = khavip {
            lease(&mut out, status);
            balancer(&mut out, status);
        }
        if let Some(spec) = spec {
            out.set(m::VIP_ADDRESSES, float(spec.vip.addresses.len()));
            out.set(m::LEASE_DURATION, seconds(spec.vip.lease_ms().into()));
            if member.cluster.raft_view().leading {
                nodes(
                    &mut out,
                    &super::nodes::view(spec, &state, &member.nodes.borrow()),
                );
            }
            if state.runs_etcd() {
                backups(&mut out, spec, &state, member.shipped_until_ms());
            }
        }
    }
    out.encode()
}

fn agent(out: &mut Samples, member: &Member, state: &ClusterState) {
    out.with(
        m::HOST_INFO,
        &[
            &member.cluster.record.cluster_name,
            &member.cluster.record.host_name,
        ],
        1,
    );
    out.set(m::FEATURE_LEVEL, state.feature_level);
    out.set(m::HOSTS, float(state.hosts.len()));
    let raft = member.cluster.raft_view();
    out.set(m::RAFT_HAS_LEADER, has_leader(member));
    out.set(m::RAFT_IS_LEADER, raft.leading);
    out.set(m::RAFT_TERM, float(raft.term));
    out.set(m::RAFT_VOTERS, float(raft.voters.len()));
    out.set(
        m::RAFT_APPLIED,
        float(*member.cluster.raft.applied().borrow()),
    );
    let status = member.monitoring.status.borrow();
    out.set(m::PROBLEM_COUNT, float(status.problems.len()));
    for problem in &status.problems {
        out.with(m::PROBLEMS, &[&problem.code], 1);
    }
    measurements(out, &status);
    for key in keys::list(state)
        .iter()
        .filter(|key| key.state == states::ACTIVE)
    {
        if let Some(not_after_s) = key.not_after_s {
            let name = format!("{}-ca", key.name.trim_end_matches("-ca"));
            out.with(m::CERTIFICATE_EXPIRY, &[&name], float(not_after_s));
        }
    }
}

fn automation(out: &mut Samples, member: &Member) {
    out.set(m::AUTOMATION_PAUSED, member.is_paused());
    let counts = member.monitoring.actions.borrow();
    // Each series starts at 0, or `increase` would miss the first action.
    for action in Action::ALL
        .iter()
        .filter(|action| action.rule().event.is_some())
    {
        let count = counts.get(action).copied().unwrap_or(0);
        out.with(m::AUTOMATION_ACTIONS, &[action.rule().name], float(count));
    }
}

fn measurements(out: &mut Samples, status: &ClusterStatus) {
    let Some(network) = &status.network else {
        return;
    };
    for host in &status.hosts {
        for cause in ["network", "disk", "cpu", "api-server", "clock"] {
            let impaired = host.impaired.as_deref() == Some(cause);
            out.with(m::HOST_IMPAIRED, &[&host.name, cause], impaired);
        }
    }
    for host in &network.hosts {
        for (metric, us) in [
            (m::HOST_DISK_WRITE, host.disk_us),
            (m::HOST_CPU_DELAY, host.cpu_us),
            (m::HOST_API_CHECK, host.api_us),
        ] {
            if let Some(us) = us {
                out.with(metric, &[&host.name], f64::from(us) / 1e6);
            }
        }
        if let Some(reaches) = host.reaches_gateway {
            out.with(m::HOST_GATEWAY, &[&host.name], reaches);
        }
    }
    for link in &network.links {
        let (from, to) = (link.from.as_str(), link.to.as_str());
        out.with(m::LINK_STATE, &[from, to, &link.state], 1);
        if let Some(us) = link.round_trip_us {
            out.with(m::LINK_ROUND_TRIP, &[from, to], f64::from(us) / 1e6);
        }
    }
}

fn nodes(out: &mut Samples, view: &NodesView<'_>) {
    for name in view.state.hosts.keys() {
        out.with(
            m::HOST_DOWNTIME,
            &[name],
            downtime::is_planned(view.state, name, view.wall_ms),
        );
    }
    let all = view.list();
    for state in STATES {
        out.with(
            m::NODES,
            &[state],
            float(all.iter().filter(|node| node.state == state).count()),
        );
    }
    let lost = view.facts.reach.values().filter(|reach| reach.is_lost());
    out.set(m::NODES_LOST, float(lost.count()));
    out.set(m::NODES_MASS_LOSS, view.facts.mass_loss);
    let summary = summarize(all);
    out.set(m::NODES_UP_TO_DATE, summary.up_to_date);
    out.set(m::NODES_REBOOT_REQUIRED, summary.reboot_required);
}

fn host(out: &mut Samples, report: &HostReport) {
    for component in report
        .components
        .iter()
        .filter(|component| component.state != ComponentState::Absent)
    {
        let name = [component.name.as_str()];
        out.with(
            m::COMPONENT_READY,
            &name,
            component.state == ComponentState::Ready,
        );
        out.with(m::COMPONENT_EXITS, &name, component.unexpected_exits.ends);
    }
    for (name, not_after_s) in &report.certificates {
        out.with(m::CERTIFICATE_EXPIRY, &[name], float(*not_after_s));
    }
}

fn etcd(out: &mut Samples, health: &EtcdHealth) {
    out.set(m::ETCD_HAS_LEADER, health.has_leader);
    out.set(m::ETCD_IS_LEADER, health.is_leader);
    out.set(m::ETCD_SIZE, float(health.db_bytes));
    out.set(m::ETCD_USED, float(health.used_bytes));
    out.set(m::ETCD_QUOTA, float(health.quota_bytes));
    for alarm in [NOSPACE, CORRUPT] {
        out.with(m::ETCD_ALARM, &[alarm], health.has_alarm(alarm));
    }
}

fn lease(out: &mut Samples, status: &v1::VipStatusResponse) {
    let Some(lease) = &status.lease else { return };
    out.set(m::VIP_HELD, lease.holding);
    out.set(m::VIP_ACQUISITIONS, float(lease.acquired));
    out.set(m::VIP_RESET_PROBES, float(status.reset_probes));
    out.set(m::LEASE_EPOCH, float(lease.epoch));
    out.set(m::LEASE_LATENESS, f64::from(lease.lateness_us_max) / 1e6);
    for (result, count) in [
        ("sent", lease.sent),
        ("received", lease.received),
        ("refused", lease.refused),
        ("replayed", lease.replayed),
        ("unsent", lease.unsent),
    ] {
        out.with(m::LEASE_DATAGRAMS, &[result], float(count));
    }
    for peer in &lease.peers {
        out.with(
            m::PEER_UP,
            &[&peer.host],
            peer.silent_ms <= LEASE_PEER_TIMEOUT_MS,
        );
        out.with(
            m::PEER_ROUND_TRIP,
            &[&peer.host],
            f64::from(peer.rtt_us_p50) / 1e6,
        );
    }
}

fn balancer(out: &mut Samples, status: &v1::VipStatusResponse) {
    out.set(m::CONNECTIONS, float(status.connections));
    out.set(m::CONNECTIONS_LIMIT, float(status.connections_max));
    for service in &status.services {
        let port = service.port.to_string();
        for (metric, value) in [
            (m::SERVICE_CONNECTIONS, service.connections),
            (m::SERVICE_CONNECTIONS_LIMIT, service.connections_max),
            (m::SERVICE_NODES_UP, service.healthy.into()),
        ] {
            out.with(metric, &[&port], float(value));
        }
    }
    for backend in &status.backends {
        let name = backend.host.as_str();
        out.with(m::BACKEND_UP, &[name], backend.healthy);
        out.with(m::BACKEND_DRAINING, &[name], backend.draining);
        out.with(m::BACKEND_OPEN, &[name], float(backend.connections_open));
        out.with(
            m::BACKEND_CONNECTIONS,
            &[name],
            float(backend.connections_total),
        );
        out.with(m::BACKEND_FAILURES, &[name], float(backend.connects_failed));
        out.with(
            m::BACKEND_BYTES,
            &[name, "sent"],
            float(backend.bytes_to_backend),
        );
        out.with(
            m::BACKEND_BYTES,
            &[name, "received"],
            float(backend.bytes_to_client),
        );
    }
}

fn operations(out: &mut Samples, state: &ClusterState) {
    let running = || {
        state
            .operations
            .values()
            .filter(|operation| operation.state == OperationState::Running)
    };
    out.set(
        m::OPERATIONS_PAUSED,
        float(running().filter(|operation| operation.paused).count()),
    );
    for kind in OperationKind::ALL {
        let starts = || {
            running()
                .filter(|operation| operation.kind == kind)
                .map(|operation| operation.started_at_ms)
        };
        out.with(
            m::OPERATIONS_RUNNING,
            &[kind.as_str()],
            float(starts().count()),
        );
        if let Some(oldest_ms) = starts().min() {
            out.with(m::OPERATION_START, &[kind.as_str()], seconds(oldest_ms));
        }
    }
}

fn backups(
    out: &mut Samples,
    spec: &ValidSpec,
    state: &ClusterState,
    shipped_until_ms: Option<i64>,
) {
    let backup = state.backups_under(spec);
    let continuous = backup
        .as_ref()
        .is_some_and(|backup| backup.continuous || backup.targets.is_empty());
    out.set(m::BACKUP_ENABLED, backup.is_some());
    out.set(m::BACKUP_CONTINUOUS, continuous);
    let (full, drill) = (
        state.backups.last_full.as_ref(),
        state.backups.last_drill.as_ref(),
    );
    for (metric, at_ms) in [
        (m::BACKUP_LAST, full.map(|full| full.created_at_ms)),
        (
            m::BACKUP_DUE,
            backup
                .as_ref()
                .and_then(|backup| khactl_plan::maintenance::backup::full_due_ms(backup, state)),
        ),
        (m::BACKUP_SHIPPED, shipped_until_ms.filter(|_| continuous)),
        (m::DRILL_LAST, drill.map(|drill| drill.started_at_ms)),
    ] {
        if let Some(at_ms) = at_ms {
            out.set(metric, seconds(at_ms));
        }
    }
    if let Some(drill) = drill {
        for result in [
            DrillResult::Passed,
            DrillResult::Failed,
            DrillResult::Skipped,
        ] {
            out.with(m::DRILL_RESULT, &[result.as_str()], drill.result == result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_model::health::{HostMeasurements, LinkStatus, NetworkStatus};
    use khactl_model::status::HostStatus;

    #[test]
    fn only_measured_figures_become_series() {
        let status = ClusterStatus {
            hosts: vec![HostStatus {
                name: "cp1".into(),
                impaired: Some("disk".into()),
                ..HostStatus::default()
            }],
            network: Some(NetworkStatus {
                hosts: vec![HostMeasurements {
                    name: "cp1".into(),
                    disk_us: Some(250_000),
                    reaches_gateway: Some(false),
                    ..HostMeasurements::default()
                }],
                links: vec![LinkStatus {
                    from: "cp1".into(),
                    to: "cp2".into(),
                    state: "mtu".into(),
                    ..LinkStatus::default()
                }],
            }),
            ..ClusterStatus::default()
        };
        let mut out = Samples::default();
        measurements(&mut out, &status);
        let text = out.encode().unwrap();
        let series: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            series,
            [
                r#"khactl_host_disk_write_seconds{host="cp1"} 0.25"#,
                r#"khactl_host_gateway_reachable{host="cp1"} 0"#,
                r#"khactl_host_impaired{cause="api-server",host="cp1"} 0"#,
                r#"khactl_host_impaired{cause="clock",host="cp1"} 0"#,
                r#"khactl_host_impaired{cause="cpu",host="cp1"} 0"#,
                r#"khactl_host_impaired{cause="disk",host="cp1"} 1"#,
                r#"khactl_host_impaired{cause="network",host="cp1"} 0"#,
                r#"khactl_link_state{from="cp1",state="mtu",to="cp2"} 1"#,
            ]
        );
    }
}
