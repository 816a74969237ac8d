//! Validates and plans an upgrade before it begins, and describes one for `status`.

pub mod etcd_log;
pub mod patches;
pub mod rehearsal;
pub mod replacement;
mod status;

use crate::operation::conflicts::is_refused_beside;
use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName;
use khactl_model::releases::{EtcdMinor, Minor};
use khactl_model::spec::{ClusterSpec, KubernetesVersion, ProbeAction, Probes};
use khactl_model::state::{ClusterState, Release, minor_of};
use khactl_model::status::ClusterStatus;
use khactl_model::status::states;
use khactl_model::upgrade_plan::{PlannedStep, UpgradePlan};
use std::collections::BTreeSet;

use crate::operation::DISTRIBUTE;
use crate::version::numbers;

pub use status::describe;

/// The first minor version whose components all take `--emulated-version`.
const EMULATION_SINCE: u16 = 32;
/// The first minor version whose scheduler serves `/readyz`.
const SCHEDULER_READYZ_SINCE: u16 = 31;
/// The maximum number of Nodes that a message lists.
const NODES_NAMED: usize = 10;

/// The inputs for validating an upgrade.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    /// The active spec.
    pub spec: &'a ClusterSpec,
    /// The leader's view.
    pub status: &'a ClusterStatus,
    /// Each Node's name and kubelet version.
    pub kubelets: &'a [(String, String)],
    /// The API servers' metrics, in Prometheus' text format.
    pub metrics: &'a str,
    /// The operator does not want emulation.
    pub no_emulation: bool,
    /// The operator accepts that clients lose the removed APIs.
    pub allow_removed_apis: bool,
}

/// Lists the steps from one release to another, with blockers and warnings.
pub fn plan(from: Release, to: Release, evidence: &Evidence<'_>) -> UpgradePlan {
    let mut plan = UpgradePlan {
        from,
        to,
        ..UpgradePlan::default()
    };
    let versions =
        [&plan.from, &plan.to].map(|release| KubernetesVersion::parse(&release.kubernetes));
    let [Some(old), Some(new)] = versions else {
        plan.blockers.push(format!(
            "{} is not a released version of Kubernetes",
            plan.to.kubernetes
        ));
        return plan;
    };
    plan.blockers.extend(kubernetes_skew(old, new));
    plan.blockers
        .extend(etcd_skew(&plan.from.etcd, &plan.to.etcd));
    plan.blockers.extend(kubelet_skew(evidence.kubelets, new));
    plan.blockers
        .extend(unhealthy(evidence.status, OperationKind::Upgrade));
    let removed = removed_apis(evidence.metrics, old, new);
    report_removed(&mut plan, removed, evidence.allow_removed_apis);

    let (minor, etcd_minor) = (
        old.minor != new.minor,
        minor_of(&plan.from.etcd) != minor_of(&plan.to.etcd),
    );
    let plane = &evidence.spec.control_plane;
    let arguments = [
        &plane.api_server.extra_args,
        &plane.controller_manager.extra_args,
        &plane.scheduler.extra_args,
    ];
    if minor
        && arguments
            .iter()
            .any(|flags| flags.contains_key("emulated-version"))
    {
        plan.blockers.push(
            "extraArgs sets emulated-version, which an upgrade sets itself; remove it first"
                .to_owned(),
        );
    }
    plan.emulate = minor && !etcd_minor && new.minor >= EMULATION_SINCE && !evidence.no_emulation;
    let servers = evidence
        .status
        .hosts
        .iter()
        .filter(|host| host.role == states::CONTROL_PLANE);
    let warnings = [
        (
            minor && etcd_minor,
            "the minor versions of etcd and Kubernetes both change; to keep the Kubernetes step reversible, upgrade etcd alone first",
        ),
        (
            servers.count() < 2 || evidence.status.hosts.len() < 3,
            "the API is unavailable during some restarts, because the cluster has fewer than three hosts or only one API server",
        ),
    ];
    plan.warnings.extend(
        warnings
            .into_iter()
            .filter(|(holds, _)| *holds)
            .map(|(_, text)| text.to_owned()),
    );
    if let Some(needs) = Minor::nearest(new).nodes
        && Minor::nearest(old).nodes != Some(needs)
    {
        plan.warnings
            .push(format!("check the nodes first: kubelets of {new} {needs}"));
    }
    plan.steps = steps(
        &plan,
        evidence
            .status
            .backup
            .as_ref()
            .is_some_and(|backup| !backup.targets.is_empty()),
        minor,
        etcd_minor,
    );
    plan
}

fn steps(plan: &UpgradePlan, has_targets: bool, minor: bool, etcd_minor: bool) -> Vec<PlannedStep> {
    let UpgradePlan {
        from, to, emulate, ..
    } = plan;
    let emulation = if *emulate {
        format!(", emulating {}", minor_of(&from.kubernetes))
    } else {
        String::new()
    };
    let kubernetes = format!(
        "{} to {}{emulation}, one host at a time",
        from.kubernetes, to.kubernetes
    );
    let backup = if has_targets {
        "to the backup targets"
    } else {
        "to a private file on this host"
    };
    let still = !etcd_minor && (!minor || *emulate);
    let mut steps = vec![
        ("backup", format!("take a backup {backup}"), true),
        (
            DISTRIBUTE,
            format!("every host fetches and verifies {}", to.bundle),
            true,
        ),
        (
            "etcd",
            format!("{} to {}, one host at a time", from.etcd, to.etcd),
            !etcd_minor,
        ),
        ("kube-apiserver", kubernetes.clone(), still),
        ("controllers", kubernetes, still),
    ];
    if minor || etcd_minor {
        let text = "the new etcd and API server run in isolation on a fresh snapshot";
        steps.insert(0, (rehearsal::STEP, text.to_owned(), true));
    }
    if etcd_minor {
        let text = format!(
            "every member takes a Raft snapshot, and etcd {} is tried on a copy of this host's data",
            to.etcd
        );
        steps.insert(0, (etcd_log::STEP, text, true));
    }
    if *emulate {
        steps.push((
            "finalize",
            "`khactl upgrade finalize` restarts them without emulation".to_owned(),
            false,
        ));
    }
    steps.push((
        "add-ons",
        format!(
            "the spec, khactl's add-ons and kubeadm-config move to {}",
            to.kubernetes
        ),
        still && !minor,
    ));
    let step = |(name, text, reversible): (&str, String, bool)| PlannedStep {
        name: name.to_owned(),
        text,
        reversible,
    };
    steps.into_iter().map(step).collect()
}

fn kubernetes_skew(old: KubernetesVersion, new: KubernetesVersion) -> Option<String> {
    if new.major != old.major || new.minor > old.minor + 1 {
        return Some(format!(
            "Kubernetes {old} to {new} skips a minor version; upgrade to v{}.{} first",
            old.major,
            old.minor + 1
        ));
    }
    (new.minor < old.minor).then(|| format!("Kubernetes cannot be downgraded from {old} to {new}; restore a backup of that version instead"))
}

fn etcd_skew(from: &str, to: &str) -> Option<String> {
    let (Some((3, old, patch)), Some((3, new, _))) = (numbers(from), numbers(to)) else {
        return Some(format!("etcd {from} cannot be upgraded to {to}"));
    };
    if new < old {
        return Some(format!(
            "etcd cannot be downgraded from {from} to {to}; use a bundle with etcd 3.{old}"
        ));
    }
    if new > old + 1 {
        return Some(format!(
            "etcd {from} to {to} skips a minor version; upgrade to 3.{} first",
            old + 1
        ));
    }
    let least = EtcdMinor::of(3, old)
        .map(|row| row.upgradable)
        .filter(|least| new > old && patch < *least)?;
    Some(format!(
        "etcd 3.{new} requires every member to run 3.{old}.{least} or later first, and they run {from}; create this bundle with such a release as `--etcd`"
    ))
}

/// The kubelets that API servers of that version do not support.
pub fn kubelet_skew(kubelets: &[(String, String)], server: KubernetesVersion) -> Option<String> {
    let unsupported = |(_, version): &&(String, String)| {
        numbers(version).is_some_and(|(_, minor, _)| {
            let older_by = if minor < 25 { 2 } else { 3 };
            !(minor..=minor + older_by).contains(&server.minor.into())
        })
    };
    let mut names: Vec<_> = kubelets
        .iter()
        .filter(unsupported)
        .map(|(name, version)| format!("{name} ({version})"))
        .collect();
    let count = names.len();
    names.truncate(NODES_NAMED);
    (count > 0).then(|| {
        format!(
            "{} too old or too new for Kubernetes {server}: {}",
            khactl_errors::counted(count, "kubelet is", "kubelets are"),
            names.join(", ")
        )
    })
}

/// What keeps a rolling restart from beginning.
pub fn unhealthy(status: &ClusterStatus, wanted: OperationKind) -> Vec<String> {
    let hosts = status
        .hosts
        .iter()
        .filter(|host| host.state != states::READY);
    let mut found: Vec<_> = hosts
        .map(|host| format!("host {} is {}", host.name, host.state))
        .collect();
    let running = status
        .operations
        .iter()
        .filter(|operation| operation.state == states::RUNNING)
        .filter(|operation| is_refused_beside(wanted, &operation.kind));
    found.extend(running.map(|operation| {
        format!(
            "operation {} ({}) is still running",
            operation.id, operation.kind
        )
    }));
    let alarms = status
        .etcd
        .iter()
        .flat_map(|member| &member.health)
        .flat_map(|health| &health.alarms);
    let alarms: BTreeSet<_> = alarms
        .map(|alarm| format!("etcd has a {} alarm", alarm.kind))
        .collect();
    found.extend(alarms);
    found
}

/// The blockers and warnings for ending the emulation, which is the step that removes APIs. `metrics` are those of all API servers,
/// or the reason why they cannot be read.
pub fn check_finalize(
    from: &Release,
    to: &Release,
    metrics: Result<String, String>,
    allow_removed_apis: bool,
) -> UpgradePlan {
    let mut plan = UpgradePlan::default();
    let versions = [from, to].map(|release| KubernetesVersion::parse(&release.kubernetes));
    let [Some(old), Some(new)] = versions else {
        return plan;
    };
    match metrics {
        Ok(text) => report_removed(&mut plan, removed_apis(&text, old, new), allow_removed_apis),
        Err(why) if allow_removed_apis => plan.warnings.push(why),
        Err(why) => plan.blockers.push(format!(
            "{why}; to skip this check, pass --allow-removed-apis"
        )),
    }
    plan
}

fn report_removed(plan: &mut UpgradePlan, removed: impl Iterator<Item = String>, allowed: bool) {
    if allowed {
        plan.warnings.extend(removed);
    } else {
        plan.blockers.extend(
            removed
                .map(|api| format!("{api}; migrate its clients, then pass --allow-removed-apis")),
        );
    }
}

/// The APIs that clients have requested since the API servers started, and that the new version no longer serves.
fn removed_apis(
    metrics: &str,
    old: KubernetesVersion,
    new: KubernetesVersion,
) -> impl Iterator<Item = String> {
    let removed = |line: &str| {
        let (labels, _) = line
            .strip_prefix("apiserver_requested_deprecated_apis{")?
            .split_once('}')?;
        let label = |name: &str| {
            let mut pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
            pairs
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value.trim_matches('"'))
        };
        let release = label("removed_release")?;
        let minor: u16 = release.strip_prefix("1.")?.parse().ok()?;
        let api = format!("{}/{}", label("group")?, label("version")?);
        let text = format!(
            "{} in {} is in use, and Kubernetes {release} removes it",
            label("resource")?,
            api.trim_start_matches('/')
        );
        (old.minor < minor && minor <= new.minor).then_some(text)
    };
    metrics
        .lines()
        .filter_map(removed)
        .collect::<BTreeSet<_>>()
        .into_iter()
}

/// A component's probes. The scheduler's `/healthz` passes even if it cannot read the API, so an upgrade probes `/readyz`, unless the
/// operator's arguments may make that fail on a healthy scheduler.
pub fn probes(spec: &ClusterSpec, state: &ClusterState, component: ComponentName) -> Probes {
    let (plane, mut probes) = (&spec.control_plane, spec.control_plane.probes(component));
    let overridden = ["config", "authorization-always-allow-paths"]
        .iter()
        .any(|flag| plane.scheduler.extra_args.contains_key(*flag));
    let strict = component == ComponentName::KubeScheduler
        && state.running(OperationKind::Upgrade).is_some()
        && plane
            .kubernetes_version
            .is_some_and(|version| version.minor >= SCHEDULER_READYZ_SINCE)
        && probes == Probes::of(component)
        && !overridden;
    if let Some(ProbeAction::HttpGet(get)) = probes
        .readiness
        .as_mut()
        .filter(|_| strict)
        .map(|probe| &mut probe.action)
    {
        "/readyz".clone_into(&mut get.path);
    }
    probes
}
