//! When an upgrade is rehearsed, with which arguments, and what a failure means.

use khactl_model::component::ComponentName;
use khactl_model::facts::Facts;
use khactl_model::spec::{ClusterSpec, ValidSpec};
use khactl_model::state::{ClusterState, Host, minor_of};
use khactl_model::upgrade_plan::UpgradePlan;

use crate::host::cx::{Cx, Paths};

/// The step's name in a plan and in the progress.
pub const STEP: &str = "rehearsal";
/// The flags that khanode sets. Their values differ between nodes, and `--version` only parses them.
const KUBELET_ARGUMENTS: [&str; 5] = [
    "--config=/nonexistent",
    "--kubeconfig=/nonexistent",
    "--hostname-override=rehearsal",
    "--node-ip=127.0.0.1",
    "--register-with-taints=rehearsal:NoSchedule",
];

/// What a failure of the new binaries means for the upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Block(String),
    Warn(String),
}

/// The new binaries are at fault only if the old ones pass the same test. Otherwise the test may be what is broken.
pub fn verdict(failure: String, old: Result<(), String>) -> Verdict {
    match old {
        Ok(()) => Verdict::Block(failure),
        Err(cause) => Verdict::Warn(inconclusive(&format!(
            "{failure}; the current version fails too: {cause}"
        ))),
    }
}

/// The warning about a rehearsal that shows nothing about the new binaries.
pub fn inconclusive(cause: &str) -> String {
    format!("the rehearsal is inconclusive: {cause}")
}

pub fn is_planned(plan: &UpgradePlan) -> bool {
    plan.steps.iter().any(|step| step.name == STEP)
}

/// The argument with which the plan's Kubernetes components emulate the old minor version.
pub fn emulation(plan: &UpgradePlan) -> Option<String> {
    plan.emulate
        .then(|| format!("--emulated-version={}", minor_of(&plan.from.kubernetes)))
}

/// Whether an encryption configuration names a KMS plug-in. A network namespace does not hide its Unix socket.
pub fn names_live_service(encryption: &[u8]) -> bool {
    let text = String::from_utf8_lossy(encryption);
    text.to_ascii_lowercase().contains("unix:")
}

/// The arguments that a host's components get from `spec` and that version of etcd, while no upgrade is in progress.
pub fn arguments(
    spec: &ValidSpec,
    etcd: &str,
    state: &ClusterState,
    host: &Host,
) -> [(ComponentName, Vec<String>); 4] {
    crate::host::arguments(&Cx {
        spec,
        state,
        host,
        facts: &Facts {
            etcd_version: Some(etcd.to_owned()),
            ..Facts::default()
        },
        paths: &Paths::default(),
        gate: &(),
        now_ms: 0,
        wall_s: 0,
        jitter: 0,
    })
}

/// The arguments of the kubelets of a pool, or of the nodes without one.
pub fn kubelet_arguments(spec: &ClusterSpec, pool: Option<&str>) -> Vec<String> {
    let mut arguments = Vec::from(KUBELET_ARGUMENTS.map(str::to_owned));
    if let Some(own) = spec.for_pool(pool) {
        arguments.extend(crate::nodes::config(&own, "", "").kubelet_args);
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_blocks_only_if_the_old_binaries_pass() {
        let failure = || "it panics".to_owned();
        assert_eq!(verdict(failure(), Ok(())), Verdict::Block(failure()));
        let Verdict::Warn(text) = verdict(failure(), Err("no namespace".to_owned())) else {
            panic!("a broken rehearsal blocks the upgrade");
        };
        assert!(text.contains("it panics") && text.contains("no namespace"));
    }

    #[test]
    fn a_kms_plugin_is_a_live_service() {
        assert!(names_live_service(b"- kms: {endpoint: 'unix:///run/kms'}"));
        assert!(names_live_service(br#"{"endpoint":"unix:\/\/\/run\/kms"}"#));
        assert!(!names_live_service(b"- aescbc: {keys: [{secret: unix}]}"));
    }
}
