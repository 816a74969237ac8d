//! `init` and `recover`: bring up the API on a single host. The host starts its components itself, and these steps wait for them.
//! `join` uses the same steps.

use khactl_model::component::ComponentName::{
    self, Etcd, Khavip, KubeApiserver, KubeControllerManager, KubeScheduler,
};
use khactl_model::facts::{ComponentState, HostReport, VipFact};
use khactl_model::state::Host;

use super::{Journal, Run, Scope, StepDef, Table};
use crate::cluster::cx::ClusterCx;
use crate::cluster::step::Step;

/// A step that a host reports itself: its components have their certificates.
pub const CERTIFICATES: &str = "certificates";
/// The last step. In external mode the host reports it itself: an API server answers at every VIP.
pub const API_AT_VIP: &str = "vip";

const PRESENT: StepDef = StepDef::new("present", present).journal(Journal::Never);
const SERVES_API: fn(Scope) -> bool = |scope| scope.managed && !scope.witness;
pub(super) const HAS_CERTIFICATES: StepDef =
    StepDef::new(CERTIFICATES, |cx, run| reported(cx, run, CERTIFICATES));
pub(super) const API_SERVER: StepDef =
    StepDef::new("kube-apiserver", |cx, run| ready(cx, run, KubeApiserver)).only(SERVES_API);
pub(super) const CONTROLLER_MANAGER: StepDef =
    StepDef::new("kube-controller-manager", |cx, run| {
        ready(cx, run, KubeControllerManager)
    })
    .only(SERVES_API);
pub(super) const SCHEDULER: StepDef =
    StepDef::new("kube-scheduler", |cx, run| ready(cx, run, KubeScheduler)).only(SERVES_API);
pub(super) const KHAVIP: StepDef = StepDef::new("khavip", |cx, run| ready(cx, run, Khavip));
const ETCD: StepDef = StepDef::new("etcd", |cx, run| ready(cx, run, Etcd)).only(SERVES_API);

pub(super) static INIT: Table = Table {
    recheck: true,
    way_out: "`khactl logs` shows why a component does not start",
    steps: &[
        PRESENT,
        StepDef::prologue("check"),
        StepDef::prologue("authorities"),
        StepDef::prologue("consensus"),
        StepDef::prologue(khactl_model::command::INIT_ON_RECORD),
        HAS_CERTIFICATES.only(SERVES_API),
        ETCD,
        API_SERVER,
        CONTROLLER_MANAGER,
        SCHEDULER,
        KHAVIP,
        StepDef::new(API_AT_VIP, vip),
    ],
};

/// On a witness, which serves no clients, the recovery is complete after `members`.
pub(super) static RECOVER: Table = Table {
    recheck: true,
    way_out: "`khactl logs` shows why a component does not start",
    steps: &[
        PRESENT,
        StepDef::prologue("check"),
        StepDef::prologue("leases"),
        StepDef::prologue("consensus"),
        StepDef::new("members", members).only(|scope| scope.managed),
        HAS_CERTIFICATES.only(SERVES_API),
        ETCD,
        API_SERVER,
        CONTROLLER_MANAGER,
        SCHEDULER,
        KHAVIP.only(|scope| !scope.witness),
        StepDef::new(API_AT_VIP, vip).only(|scope| !scope.witness),
    ],
};

pub(super) fn present(_: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    match run.host {
        None => Step::Fail("its host was removed".to_owned()),
        Some(host) if host.removal.is_some() => {
            Step::Wait(format!("{} is being removed", host.name), None)
        }
        Some(_) => Step::Passed,
    }
}

/// A step that passes once `check` finds nothing missing in the report of the operation's host.
pub(super) fn when(
    cx: &ClusterCx<'_>,
    run: &Run<'_>,
    check: impl FnOnce(&Host, &HostReport) -> Result<(), String>,
) -> Step {
    let Some(host) = run.host else {
        return Step::Passed;
    };
    let report = cx.report(host.id).ok_or_else(|| cx.not_reporting(host));
    match report.and_then(|report| check(host, report)) {
        Ok(()) => Step::Passed,
        Err(why) => Step::Wait(why, None),
    }
}

/// A step whose result the host reports.
pub(super) fn reported(cx: &ClusterCx<'_>, run: &Run<'_>, step: &str) -> Step {
    when(cx, run, |host, report| match report.steps.get(step) {
        None => Err(format!("{} has not checked it yet", host.name)),
        Some(Some(missing)) => Err(missing.clone()),
        Some(None) => Ok(()),
    })
}

pub(super) fn ready(cx: &ClusterCx<'_>, run: &Run<'_>, name: ComponentName) -> Step {
    when(cx, run, |host, report| {
        let Some(component) = report.components.iter().find(|found| found.name == name) else {
            return Err(format!("{} is still planning", host.name));
        };
        if matches!(
            component.state,
            ComponentState::Ready | ComponentState::Absent
        ) {
            return Ok(());
        }
        let mut causes = Vec::new();
        for problem in &report.problems {
            // A problem omits the log line, which an admin needs here.
            let mut components = report.components.iter();
            let subject = components.find(|found| found.name.as_str() == problem.subject);
            let cause = subject.and_then(|found| found.crash.as_ref()?.cause.as_ref());
            causes.push(cause.map_or_else(
                || problem.text.clone(),
                |cause| {
                    problem
                        .text
                        .replace(crate::redact::without_quote(&cause.text), &cause.text)
                },
            ));
        }
        if !causes.iter().any(|text| text.contains(&component.detail)) {
            causes.insert(0, component.detail.clone());
        }
        Err(causes.join("; "))
    })
}

fn members(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    when(cx, run, |host, report| {
        if host.etcd.alone {
            let mut causes = vec!["etcd is restarting as a cluster of one member"];
            causes.extend(report.problems.iter().map(|problem| problem.text.as_str()));
            Err(causes.join("; "))
        } else {
            Ok(())
        }
    })
}

fn vip(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    if !cx.state.runs_etcd() {
        return reported(cx, run, API_AT_VIP);
    }
    when(cx, run, |_, report| match &report.vip {
        None => Err("khavip does not answer yet".to_owned()),
        Some(vip) if vip.holder.is_none() && !cx.spec.vip.addresses.is_empty() => {
            Err(no_holder_message(vip))
        }
        Some(vip) if vip.backends.iter().any(|(_, healthy)| *healthy) => Ok(()),
        Some(_) => Err("no API server behind it is healthy yet".to_owned()),
    })
}

/// The message while no host holds the VIP. It includes why this host does not acquire it, such as an address conflict.
pub fn no_holder_message(vip: &VipFact) -> String {
    let missing = "no host holds it yet";
    match vip.reason.as_str() {
        "" => missing.to_owned(),
        reason => format!("{missing}: {reason}"),
    }
}
