//! `spec.nodes.containerd`: how the nodes' container runtime is extended.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::{flag, text};
use super::rule::by_name;
use super::scalars;
use super::section::section;

section! {
    /// `spec.nodes.containerd`
    #[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
    #[serde(rename_all = "camelCase")]
    pub struct ContainerdSpec {
        /// Whether containerd uses the drop-ins in `/etc/containerd/conf.d`, and the built-in
        /// network the chained plug-ins in `/etc/cni/net.d` and `/opt/cni/bin`. A new cluster gets
        /// `true`.
        pub standard_paths: Option<bool> = flag().optional(),
        /// Whether containerd confines containers with SELinux. The hosts need SELinux and its
        /// policy for containers. Unset, it is off.
        pub selinux: Option<bool> = flag().optional(),
        /// Additional runtime handlers, by the name that a RuntimeClass gives as its `handler`. You
        /// install their programs on the nodes.
        #[serde(default)]
        pub runtimes: BTreeMap<String, RuntimeHandler> = by_name(check_handler_name),
    }
}

section! {
    /// `spec.nodes.containerd.runtimes.NAME`
    #[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
    pub struct RuntimeHandler {
        /// The shim, such as `io.containerd.runsc.v1` for gVisor. Unset, it is the shim of runc.
        #[serde(rename = "type")]
        pub shim: Option<String> =
            text(shim).optional().named("type").example(RuntimeHandler::RUNC_SHIM),
        /// A program that the shim of runc calls instead of runc.
        pub binary: Option<String> = text(scalars::absolute_path)
            .only_if(calls_runc)
            .optional()
            .example("/usr/bin/nvidia-container-runtime"),
    }
}

impl RuntimeHandler {
    pub const RUNC_SHIM: &str = "io.containerd.runc.v2";

    pub fn shim(&self) -> &str {
        self.shim.as_deref().unwrap_or(Self::RUNC_SHIM)
    }
}

impl ContainerdSpec {
    /// Each setting and each handler of `other` replaces the one of the same name.
    #[must_use]
    pub fn overridden_by(&self, other: &Self) -> Self {
        let mut runtimes = self.runtimes.clone();
        runtimes.extend(other.runtimes.clone());
        Self {
            standard_paths: other.standard_paths.or(self.standard_paths),
            selinux: other.selinux.or(self.selinux),
            runtimes,
        }
    }
}

fn check_handler_name(r: &mut Reader, path: &str, name: &str) {
    let refusal = match name {
        "runc" => Refusal::malformed("is the built-in handler", "Choose another name."),
        _ if scalars::is_dns_label(name) => return,
        _ => Refusal::malformed(
            "is not the name of a runtime handler",
            "Write up to 63 lowercase letters, digits and hyphens, for example nvidia.",
        ),
    };
    r.refuse(path, name, refusal);
}

/// containerd derives the shim's file name from the last two parts.
fn shim(scalar: Scalar<'_>) -> Result<String, Refusal> {
    if scalar.text.contains('.') && scalar.text.split('.').all(scalars::is_dns_label) {
        return Ok(scalar.text.to_owned());
    }
    Err(Refusal::malformed(
        "is not a runtime type",
        "Write the runtime_type from the runtime's manual, for example io.containerd.runsc.v1.",
    ))
}

fn calls_runc(handler: &Fields<'_>) -> Result<(), Refusal> {
    if !handler.has("type") || handler.is("type", RuntimeHandler::RUNC_SHIM) {
        return Ok(());
    }
    Err(Refusal::malformed(
        "applies only to the type io.containerd.runc.v2",
        "Remove binary, or remove type.",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ClusterSpec, ValidSpec};

    fn parse(containerd: &str) -> Option<ValidSpec> {
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, containerd: {{{containerd}}}}}\n"
        );
        ClusterSpec::parse(&text).ok()
    }

    fn section(containerd: &str) -> ContainerdSpec {
        let spec = parse(containerd).unwrap();
        assert_eq!(ClusterSpec::parse_stored(&spec.to_yaml()).unwrap(), spec);
        spec.nodes.clone().unwrap().containerd.unwrap()
    }

    #[test]
    fn an_empty_section_is_not_stored() {
        assert!(!parse("").unwrap().to_yaml().contains("containerd"));
    }

    #[test]
    fn a_pool_replaces_only_what_it_sets() {
        let base =
            section("standardPaths: true, selinux: true, runtimes: {a: {}, b: {binary: /b}}");
        let pool = section("selinux: false, runtimes: {b: {type: io.containerd.runsc.v1}}");
        let expected = "standardPaths: true, selinux: false, runtimes: {a: {}, b: {type: io.containerd.runsc.v1}}";
        assert_eq!(base.overridden_by(&pool), section(expected));
        let sent = serde_json::to_string(&base).unwrap();
        assert_eq!(serde_json::from_str::<ContainerdSpec>(&sent).unwrap(), base);
    }

    #[test]
    fn invalid_handlers_are_refused() {
        for runtimes in [
            "runc: {}",
            "'a.b': {}",
            "a: {type: gvisor}",
            "a: {binary: crun}",
            "a: {type: io.containerd.runsc.v1, binary: /b}",
        ] {
            let found = parse(&format!("runtimes: {{{runtimes}}}"));
            assert!(found.is_none(), "{runtimes}");
        }
    }
}
