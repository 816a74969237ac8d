//! `kubelet.extraArgs`: the operator's flags for the kubelets that khactl runs.

use super::extra_args::{self, ExtraArgs, FLAG_VALUES};
use super::fields::{Fields, Reader};
use super::problem::Code;
use super::rule::custom;
use super::section::section;

/// The flags that khanode depends on, the reason, and the advice. A flag would override the configuration file.
const OWNED: [(&[&str], &str, &str); 5] = [
    (
        &["config", "config-dir"],
        "khanode writes the kubelet's configuration",
        "Write the settings in spec.addons.kubelet.config, or in a pool's kubelet.config.",
    ),
    (
        &["hostname-override", "node-ip"],
        "it differs between nodes",
        "Set hostName or advertiseAddress in the node's /etc/khactl/khad.yaml.",
    ),
    (
        &["register-with-taints"],
        "it comes from the spec's taints",
        "Write them in taints.",
    ),
    (
        &[
            "bootstrap-kubeconfig",
            "cert-dir",
            "client-ca-file",
            "kubeconfig",
            "register-node",
            "rotate-certificates",
        ],
        "khanode manages the kubelet's identity and certificates",
        "Remove it.",
    ),
    (
        &[
            "cgroup-driver",
            "container-runtime-endpoint",
            "healthz-bind-address",
            "healthz-port",
            "image-service-endpoint",
            "root-dir",
        ],
        "khanode supervises the kubelet and containerd with its own value",
        "Remove it.",
    ),
];

section! {
    /// `spec.nodes.kubelet`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct NodeKubeletSpec {
        /// Additional arguments, without the leading dashes. A list repeats the flag. Flags that
        /// khanode depends on are refused.
        pub extra_args: ExtraArgs = custom(FLAG_VALUES.map(), arguments),
    }
}

/// Reads `extraArgs` in a `kubelet` section.
pub(super) fn arguments(r: &mut Reader, kubelet: &Fields<'_>, _: &str) -> ExtraArgs {
    let arguments = extra_args::arguments(r, kubelet);
    for (names, reason, advice) in OWNED {
        for name in names.iter().filter(|name| arguments.contains_key(**name)) {
            r.problem(
                &format!("{}.{name}", kubelet.path("extraArgs")),
                Code::Exclusive,
                format!("{name} is managed by khactl: {reason}"),
                advice,
            );
        }
    }
    arguments
}
