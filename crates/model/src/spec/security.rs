//! `spec.security`: hardening that is opt-in, because a new default would change the meaning of existing specs.

use serde::Serialize;

use super::fields::{Fields, Reader};
use super::problem::Code;
use super::{ClusterSpec, scalars};
use crate::component::ComponentName;

/// The section with the recommended values, indented for `spec`.
pub const RECOMMENDED_SECURITY: &str = "  security:
    encryptSecrets: true
    audit: true
    profiling: false
    controllerCertificates: true
    serviceAccountKey: rsa
";

/// `spec.security`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct SecuritySpec {
    /// Whether Secrets are encrypted in etcd with a key that khactl manages. It cannot be turned off again.
    pub encrypt_secrets: bool,
    /// Whether the API servers write an audit log to `/var/log/khactl/audit`, at most 1.1 GB on each host.
    pub audit: bool,
    /// Whether the Kubernetes components serve `/debug/pprof`.
    pub profiling: bool,
    /// Whether kube-controller-manager and kube-scheduler serve with certificates of the cluster CA, and not with self-signed ones.
    pub controller_certificates: bool,
    /// The type of the service account key that `khactl init` or the next rotation generates. Some cloud identity services
    /// accept only `rsa`.
    pub service_account_key: KeyType,
}

/// `spec.security.serviceAccountKey`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum KeyType {
    /// P-256.
    Ecdsa,
    /// 2048 bits.
    Rsa,
}

impl Default for SecuritySpec {
    fn default() -> Self {
        Self {
            encrypt_secrets: false,
            audit: false,
            profiling: true,
            controller_certificates: false,
            service_account_key: KeyType::Ecdsa,
        }
    }
}

impl SecuritySpec {
    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a change to `other` changes the component's arguments.
    pub fn restarts(self, other: Self, component: ComponentName) -> bool {
        let own = match component {
            ComponentName::Khavip | ComponentName::Etcd => return false,
            ComponentName::KubeApiserver => self.audit != other.audit,
            _ => self.controller_certificates != other.controller_certificates,
        };
        own || self.profiling != other.profiling
    }
}

pub(super) fn read(r: &mut Reader, spec: &Fields<'_>) -> SecuritySpec {
    let known = [
        "encryptSecrets",
        "audit",
        "profiling",
        "controllerCertificates",
        "serviceAccountKey",
    ];
    let section = r.section(spec, "security", &known);
    let default = SecuritySpec::default();
    let mut flag = |name, default| r.value(&section, name, default, scalars::flag);
    SecuritySpec {
        encrypt_secrets: flag("encryptSecrets", default.encrypt_secrets),
        audit: flag("audit", default.audit),
        profiling: flag("profiling", default.profiling),
        controller_certificates: flag("controllerCertificates", default.controller_certificates),
        service_account_key: r.value(
            &section,
            "serviceAccountKey",
            default.service_account_key,
            |scalar| {
                scalars::word(
                    scalar,
                    &[("ecdsa", KeyType::Ecdsa), ("rsa", KeyType::Rsa)],
                    "a key type",
                )
            },
        ),
    }
}

pub(super) fn validate(spec: &ClusterSpec, r: &mut Reader) {
    let arguments = &spec.control_plane.api_server.extra_args;
    if spec.security.encrypt_secrets && arguments.contains_key("encryption-provider-config") {
        r.problem(
            "spec.security.encryptSecrets",
            Code::Exclusive,
            "the API server also has its own encryption-provider-config in extraArgs",
            "Keep the one that the cluster already uses.",
        );
    }
    let mut overrides = arguments
        .get("etcd-servers-overrides")
        .into_iter()
        .flat_map(|list| list.split(','));
    let elsewhere = arguments.contains_key("etcd-servers")
        || overrides.any(|entry| !entry.starts_with("/events#"));
    if spec.security.encrypt_secrets && elsewhere {
        r.problem(
"spec.security.encryptSecrets",
Code::Exclusive,
"extraArgs sends objects to another etcd, in which khactl cannot check their encryption",
"Use an encryption configuration of your own.",
);
    }
}
