//! Whether components are healthy, and whether the cluster can spare one for a restart.

use khactl_model::component::ComponentName;
use khactl_model::facts::{ComponentReport, ComponentState};
use khactl_model::state::{EtcdStage, Host, Role};

use crate::cluster::cx::ClusterCx;
use crate::cluster::membership::quorum::Group;

/// A single exit soon after the start may be transient, such as a port that is still in use.
const CRASH_LOOP_EXITS: u32 = 2;

pub(super) fn is_healthy(component: &ComponentReport) -> bool {
    matches!(
        component.state,
        ComponentState::Ready | ComponentState::Absent
    )
}

/// Whether the component is a running API server that its clients overload.
pub(super) fn is_busy(cx: &ClusterCx<'_>, host: &Host, component: &ComponentReport) -> bool {
    component.name == ComponentName::KubeApiserver
        && component.pid.is_some()
        && cx.health.overloaded.contains_key(&host.id)
}

pub(super) fn has_exited_repeatedly(component: &ComponentReport) -> bool {
    let crash = component.crash.as_ref();
    crash.is_some_and(|crash| crash.ends >= CRASH_LOOP_EXITS)
}

/// False while the component starts, because the count of exits may still be that of the previous process.
pub(super) fn is_crash_looping(component: &ComponentReport) -> bool {
    component.state == ComponentState::BackOff && has_exited_repeatedly(component)
}

/// A host that does not report, or a component that is not ready.
pub(super) fn unready(cx: &ClusterCx<'_>) -> Option<String> {
    cx.staying().into_iter().find_map(|host| {
        let Some(report) = cx.report(host.id) else {
            return Some(cx.not_reporting(host));
        };
        let found = report.components.iter().find(|found| !is_healthy(found))?;
        Some(format!(
            "{} of {} is not ready: {}",
            found.name, host.name, found.detail
        ))
    })
}

/// Why a component counts as failed, for operators.
pub(super) fn failure(host: &Host, found: &ComponentReport) -> String {
    let (name, host) = (found.name, &host.name);
    let how = match found.crash.as_ref().filter(|_| is_crash_looping(found)) {
        Some(crash) => format!(
            "keeps exiting ({})",
            crash.cause.as_ref().map_or(&crash.how, |cause| &cause.text)
        ),
        None => format!("has not become ready ({})", found.detail),
    };
    format!("{name} of {host} {how}; see `khactl logs {name} --host {host}`")
}

/// What a restart would do to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RestartVerdict {
    /// Others serve meanwhile.
    Safe,
    /// The cluster has no second instance, so the operator has to accept an interruption.
    Interrupts(String),
    /// The restart is not allowed now, for this reason.
    Unsafe(String),
}

/// The hosts that run a component, or only `host_name` unless that is empty.
pub(super) fn targets<'a>(
    cx: &ClusterCx<'a>,
    component: ComponentName,
    host_name: &str,
) -> Vec<&'a Host> {
    let mut hosts = cx.staying();
    hosts.retain(|host| {
        let runs = match component {
            ComponentName::Khavip => true,
            ComponentName::Etcd => host.etcd.stage == EtcdStage::Voter,
            _ => host.etcd.stage == EtcdStage::Voter && host.role == Role::ControlPlane,
        };
        runs && (host_name.is_empty() || host.name == host_name)
    });
    hosts
}

fn is_ready(cx: &ClusterCx<'_>, host: &Host, component: ComponentName) -> bool {
    cx.component(host.id, component)
        .is_some_and(|found| found.state == ComponentState::Ready)
}

/// Whether the host's API server serves, and another one can take its clients. Under an alarm it might not start again.
pub(super) fn can_spare_api_server(cx: &ClusterCx<'_>, host: &Host) -> bool {
    let mut serving = targets(cx, ComponentName::KubeApiserver, "");
    serving.retain(|other| is_ready(cx, other, ComponentName::KubeApiserver));
    let health = cx.etcd_health(host);
    serving.len() > 1
        && serving.iter().any(|other| other.id == host.id)
        && health.is_some_and(|health| health.alarms.is_empty())
}

/// Why the quorum cannot spare `host`, given that a member in maintenance may be powered off at any time, and that an impaired one
/// would slow or stop every write.
pub(super) fn relies_on_unreliable(cx: &ClusterCx<'_>, host: &Host) -> Option<String> {
    cx.health
        .blocks_stop(cx.state, host.id)
        .or_else(|| relies_on_maintenance(cx, host))
}

pub(super) fn relies_on_maintenance(cx: &ClusterCx<'_>, host: &Host) -> Option<String> {
    let mut others = cx.hosts();
    others.retain(|other| other.id != host.id);
    let is_marked = |other: &Host| cx.state.nodes.maintenance.contains_key(&other.name);
    let reliable = others
        .iter()
        .filter(|other| !is_marked(other) && cx.report(other.id).is_some());
    let marked = others.iter().find(|other| is_marked(other))?;
    (reliable.count() <= cx.state.hosts.len() / 2).then(|| {
        format!(
            "the quorum would depend on {}, which is in maintenance",
            marked.name
        )
    })
}

pub(super) fn check_host_restart(
    cx: &ClusterCx<'_>,
    component: ComponentName,
    host: &Host,
) -> RestartVerdict {
    let name = &host.name;
    if cx.report(host.id).is_none() {
        return RestartVerdict::Unsafe(cx.not_reporting(host));
    }
    // Restarting a stopped process is always safe. A running one that fails its probe may still vote.
    let process = cx.component(host.id, component);
    if process.is_none_or(|found| found.pid.is_none()) {
        return RestartVerdict::Safe;
    }
    let (group, service) = match component {
        ComponentName::Khavip => (Some(Group::Lease), component),
        // An API server uses its own host's member alone.
        ComponentName::Etcd => (Some(Group::Etcd), ComponentName::KubeApiserver),
        _ => (None, component),
    };
    if let Some(group) = group.filter(|_| cx.state.hosts.len() > 1) {
        let meanwhile = group.while_down(cx, host.id);
        if !meanwhile.has_majority() {
            return RestartVerdict::Unsafe(format!(
                "while {component} of {name} restarts, {} would lose quorum: {}",
                group.name(),
                meanwhile.describe()
            ));
        }
        if let Some(cause) =
            relies_on_unreliable(cx, host).filter(|_| is_ready(cx, host, component))
        {
            return RestartVerdict::Unsafe(cause);
        }
    }
    let mut others = targets(cx, service, "");
    others.retain(|other| other.id != host.id);
    if others.is_empty() {
        RestartVerdict::Interrupts(format!(
            "only {name} runs {service}, which is unavailable during the restart"
        ))
    } else if is_ready(cx, host, service)
        && !others.iter().any(|other| is_ready(cx, other, service))
    {
        RestartVerdict::Unsafe(format!("{service} is ready on no host but {name}"))
    } else {
        RestartVerdict::Safe
    }
}
