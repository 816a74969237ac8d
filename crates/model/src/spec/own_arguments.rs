//! Arguments that khactl manages. If one were overridden, the component would start, but break at a later restart, join or restore.

use std::collections::BTreeMap;

use super::fields::{Fields, Reader};
use super::problem::Code;
use super::rule::{Rule, custom};
use super::{ExtraArgs, extra_args, reading};
use crate::component::ComponentName;

/// The component, its managed arguments, the reason, and the advice.
const MANAGED: [(ComponentName, &[&str], &str, &str); 5] = [
    (
        ComponentName::Etcd,
        &["data-dir", "wal-dir"],
        "khactl manages etcd's data directory, and does not start a member whose data is missing",
        "Remove it. To use a dedicated disk, mount it at the etcd subdirectory of khad's data directory before \
         the host joins.",
    ),
    (
        ComponentName::Etcd,
        &[
            "name",
            "initial-advertise-peer-urls",
            "initial-cluster",
            "initial-cluster-state",
            "initial-cluster-token",
            "advertise-client-urls",
            "force-new-cluster",
            "config-file",
        ],
        "it differs between hosts and comes from the cluster state",
        "Remove it.",
    ),
    (
        ComponentName::KubeApiserver,
        &["secure-port"],
        "the balancers and the components use apiServer.port",
        "Write it as apiServer.port.",
    ),
    (
        ComponentName::KubeApiserver,
        &["advertise-address", "bind-address"],
        "it is each host's own address; with one shared value, the Service kubernetes would fail with that host",
        "Remove it.",
    ),
    (
        ComponentName::KubeControllerManager,
        &["secure-port"],
        "probes use the port that khactl assigns",
        "Remove it.",
    ),
];

/// The rule of a control plane component's `extraArgs`.
pub(super) fn rule() -> Rule<ExtraArgs> {
    custom(extra_args::FLAG_VALUES.map(), |r, section, _| {
        let arguments = extra_args::arguments(r, section);
        refuse(r, section, reading::component(section), &arguments);
        arguments
    })
}

/// Reports each managed argument in a component's `extraArgs`, at its own position.
fn refuse(
    r: &mut Reader,
    section: &Fields<'_>,
    component: ComponentName,
    arguments: &BTreeMap<String, String>,
) {
    // kube-scheduler has the same serving flags as kube-controller-manager.
    let like = match component {
        ComponentName::KubeScheduler => ComponentName::KubeControllerManager,
        other => other,
    };
    for (_, names, why, advice) in MANAGED.iter().filter(|(of, ..)| *of == like) {
        for name in names.iter().filter(|name| arguments.contains_key(**name)) {
            r.problem(
                &section.path(&format!("extraArgs.{name}")),
                Code::Exclusive,
                format!("{name} is managed by khactl: {why}"),
                *advice,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::ClusterSpec;

    #[test]
    fn managed_arguments_are_rejected_at_their_path() {
        for (component, argument, refused) in [
            ("etcd", "data-dir", true),
            ("etcd", "wal-dir", true),
            ("etcd", "name", true),
            ("etcd", "quota-backend-bytes", false),
            ("apiServer", "secure-port", true),
            ("apiServer", "advertise-address", true),
            ("apiServer", "name", false),
            ("controllerManager", "secure-port", true),
            ("scheduler", "secure-port", true),
            ("scheduler", "v", false),
        ] {
            let text = format!(
                "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: \
                 [10.77.0.100/24]}}\n  controlPlane:\n    kubernetesVersion: v1.20.2\n    bundle: /b\n    \
                 {component}: {{extraArgs: {{{argument}: '1'}}}}\n"
            );
            let found: Vec<String> = match ClusterSpec::parse(&text) {
                Ok(_) => Vec::new(),
                Err(found) => found.problems.into_iter().map(|p| p.path).collect(),
            };
            let path = format!("spec.controlPlane.{component}.extraArgs.{argument}");
            assert_eq!(found, if refused { vec![path] } else { vec![] }, "{text}");
            assert!(
                ClusterSpec::parse_stored(&text).is_ok(),
                "a stored spec stays readable after an upgrade"
            );
        }
    }
}
