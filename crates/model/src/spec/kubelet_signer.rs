//! Whether the kubelets' serving certificates come from the cluster CA, and who verifies them.
//!
//! khactl's own nodes and the workers that join with its `kubelet-config` request a certificate,
//! and serve nothing without one. A company CA and `spec.servingCertificates` only limit which
//! requests are approved, so they do not matter here.

use serde_json::Value;

use super::{ClusterSpec, ExtraArgs};

const GATE: &str = "RotateKubeletServerCertificate";
/// Each of these lets another CA sign the kubelets' requests.
const SIGNER_FLAGS: [&str; 2] = [
    "cluster-signing-cert-file",
    "cluster-signing-kubelet-serving-cert-file",
];
/// Both names of the controller that signs them, turned off.
const NO_SIGNER: [&str; 2] = [
    "-csrsigning",
    "-certificatesigningrequest-signing-controller",
];

impl ClusterSpec {
    /// The API server's flag with the CAs by which it verifies kubelets.
    pub const KUBELET_CA: &str = "kubelet-certificate-authority";
    /// Which of a Node's addresses the API server connects to, unless `extraArgs` says otherwise.
    pub const KUBELET_ADDRESS_TYPES: &str = "InternalIP,ExternalIP,Hostname";

    /// Whether khactl sets [`Self::KUBELET_CA`] to the cluster CA.
    pub fn verifies_kubelets(&self) -> bool {
        let arguments = &self.control_plane.api_server.extra_args;
        self.security.verify_kubelets == Some(true) && !arguments.contains_key(Self::KUBELET_CA)
    }

    /// A setting because of which some kubelets get a certificate that khactl does not sign.
    pub fn other_kubelet_signer(&self) -> Option<String> {
        let manager = &self.control_plane.controller_manager.extra_args;
        let signer = (SIGNER_FLAGS.into_iter())
            .find(|flag| manager.contains_key(*flag))
            .or_else(|| lists(manager, "controllers", &NO_SIGNER).then_some("controllers"));
        if let Some(flag) = signer {
            return Some(format!("the controller manager's flag {flag}"));
        }
        let mut pools = [None].into_iter().chain(self.pool_names().map(Some));
        pools.find_map(|pool| {
            let setting = own_certificate(&*self.for_pool(pool)?)?;
            let place = pool.map(|name| format!(" in the pool {name}"));
            Some(format!(
                "the kubelets' {setting}{}",
                place.unwrap_or_default()
            ))
        })
    }
}

/// The setting that keeps a kubelet from serving with a requested certificate.
fn own_certificate(spec: &ClusterSpec) -> Option<&'static str> {
    let field = |name: &str| spec.addons.kubelet.as_ref()?.config.get(name);
    let is_path = |value: &Value| value.as_str().is_some_and(|path| !path.is_empty());
    let none = ExtraArgs::default();
    let kubelet = spec.nodes.as_ref().and_then(|nodes| nodes.kubelet.as_ref());
    let flags = kubelet.map_or(&none, |kubelet| &kubelet.extra_args);
    let settings = [
        // A null removes khactl's value.
        (
            "field serverTLSBootstrap",
            field("serverTLSBootstrap").is_some_and(|value| value != true),
        ),
        (
            "field tlsCertFile",
            field("tlsCertFile").is_some_and(is_path),
        ),
        (
            "field featureGates",
            field("featureGates").is_some_and(|gates| gates[GATE] == false),
        ),
        (
            "flag rotate-server-certificates",
            flags.is_false("rotate-server-certificates"),
        ),
        ("flag tls-cert-file", flags.contains_key("tls-cert-file")),
        (
            "flag feature-gates",
            lists(flags, "feature-gates", &[&format!("{GATE}=false")]),
        ),
    ];
    (settings.into_iter()).find_map(|(name, is_set)| is_set.then_some(name))
}

fn lists(arguments: &ExtraArgs, flag: &str, wanted: &[&str]) -> bool {
    let mut items = arguments.get(flag).into_iter().flat_map(|it| it.split(','));
    items.any(|item| wanted.iter().any(|it| it.eq_ignore_ascii_case(item.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_verifies_kubelets_only_if_khactl_signs_all_of_them() {
        let config = |fields: &str| format!("addons: {{kubelet: {{config: {{{fields}}}}}}}");
        let nodes = |fields: &str| format!("nodes: {{bundle: /n, {fields}}}");
        let flags = |flags: &str| nodes(&format!("kubelet: {{extraArgs: {{{flags}}}}}"));
        let pool = nodes("pools: {a: {kubelet: {config: {serverTLSBootstrap: false}}}}");
        let gate = format!("{{{GATE}: false}}");
        for (manager, rest, named) in [
            ("", String::new(), ""),
            ("", nodes("pools: {a: {}}"), ""),
            ("", "servingCertificates: {names: [w1]}".to_owned(), ""),
            ("", config("serverTLSBootstrap: true, tlsCertFile: ''"), ""),
            ("", config("serverTLSBootstrap: false"), "serverTLS"),
            ("", config("serverTLSBootstrap: null"), "serverTLS"),
            ("", config("tlsCertFile: /c"), "tlsCertFile"),
            ("", config(&format!("featureGates: {gate}")), "featureGates"),
            (
                "",
                flags(&format!("feature-gates: {gate}")),
                "feature-gates",
            ),
            ("", flags("rotate-server-certificates: 'false'"), "rotate-"),
            ("", flags("tls-cert-file: /c"), "tls-cert-file"),
            ("", pool, "pool a"),
            (
                &format!("{}: /c", SIGNER_FLAGS[1]),
                String::new(),
                "signing",
            ),
            ("controllers: '*,-csrsigning'", String::new(), "controllers"),
        ] {
            let spec = ClusterSpec::parse(&format!(
                "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  \
                 vip: {{addresses: [10.77.0.100/24]}}\n  \
                 controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b, \
                 controllerManager: {{extraArgs: {{{manager}}}}}}}\n  {rest}\n"
            ))
            .unwrap_or_else(|problems| panic!("{problems}"));
            let found = spec.other_kubelet_signer().unwrap_or_default();
            assert!(found.contains(named), "{manager}{rest}: {found}");
            let verifies = spec.for_new_cluster().verifies_kubelets();
            assert_eq!(verifies, named.is_empty(), "{manager}{rest}");
        }
    }
}
