//! Decisions about keys: whether a rotation may begin, which certificates it supersedes, and what `status` shows.

pub mod requested;

use khactl_errors::codes;
use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName::{
    self, KubeApiserver, KubeControllerManager, KubeScheduler,
};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{ClusterState, Key, Operation, OperationState};
use khactl_model::status::{ClusterStatus, Problem};

use crate::operation::{CONFIRM_DROP, CONFIRM_SWITCH};

/// Prefixes of the flags that replace khactl's files for a key.
const OVERRIDES: [(Key, &str); 8] = [
    (Key::Kubernetes, "client-ca-file"),
    (Key::Kubernetes, "root-ca-file"),
    (Key::Kubernetes, "cluster-signing-cert-file"),
    (Key::Kubernetes, ClusterSpec::KUBELET_CA),
    (Key::FrontProxy, "requestheader-client-ca-file"),
    (Key::ServiceAccount, "service-account-key-file"),
    (Key::ServiceAccount, "service-account-signing-"),
    (Key::ServiceAccount, "service-account-private-key-file"),
];

/// The keys that a cluster has, or is to have.
pub fn rotatable(spec: &ClusterSpec, state: &ClusterState) -> Vec<Key> {
    let first =
        |key| key == Key::Sealing || (key == Key::Encryption && lacks_encryption(spec, state));
    let all = Key::ALL.into_iter();
    all.filter(|key| first(*key) || state.active_key(*key).is_some())
        .collect()
}

/// The settings of the spec that would keep a component on the old one of these keys.
pub fn obstacles(spec: &ClusterSpec, keys: &[Key]) -> Vec<String> {
    let mut found = Vec::new();
    for component in [KubeApiserver, KubeControllerManager, KubeScheduler] {
        let Some(arguments) = spec.control_plane.extra_args(component) else {
            continue;
        };
        for flag in arguments.keys() {
            let replaces = OVERRIDES
                .iter()
                .find(|(key, start)| keys.contains(key) && flag.starts_with(start));
            if let Some((key, _)) = replaces.filter(|_| {
                !arguments
                    .all(flag)
                    .iter()
                    .any(|path| is_khactls(component, path))
            }) {
                found.push(format!(
                    "--{flag} of {component} does not name the file in which khad rotates {}",
                    key.name()
                ));
            }
        }
    }
    if keys.contains(&Key::Kubernetes) && !spec.balancer.health.ca_file.is_empty() {
        found.push(
            "spec.balancer.health.caFile replaces the Kubernetes CA in the health checks"
                .to_owned(),
        );
    }
    found
}

/// Whether a flag's path is a file in which khad rotates a key of this component.
pub fn is_khactls(component: ComponentName, path: &str) -> bool {
    // That file never holds both CAs, because the component also signs with it.
    let signs = component == KubeControllerManager && path.ends_with("/kubernetes-ca.crt");
    !signs
        && path
            .rsplit_once('/')
            .is_some_and(|(directory, _)| directory.ends_with(&format!("/pki/{component}")))
}

/// Whether the leader has to turn encryption on. A rollout may still be removing the operator's own configuration.
pub fn lacks_encryption(spec: &ClusterSpec, state: &ClusterState) -> bool {
    spec.security.encrypts()
        && !state.manages_encryption()
        && !spec
            .control_plane
            .api_server
            .extra_args
            .contains_key(crate::spec::encryption::FLAG)
        && state.arguments.hosts.is_empty()
}

/// Whether an operator has aborted a rotation since the spec last changed. The leader then begins none by itself.
pub fn was_aborted(state: &ClusterState) -> bool {
    let since_ms = state.specs.last().map_or(0, |spec| spec.at_ms);
    let last = state
        .operations
        .values()
        .rfind(|record| record.kind == OperationKind::Rotate);
    last.is_some_and(|record| {
        record.state == OperationState::Failed && record.started_at_ms >= since_ms
    })
}

/// The command that resumes a paused rotation.
pub fn next_command(record: &Operation) -> &'static str {
    match record.steps.last() {
        Some(step) if step.name == CONFIRM_DROP => "khactl certs continue --drop",
        _ => "khactl certs continue",
    }
}

/// Why a Secret (`NAMESPACE/NAME`) is still stored under `key` after a rewrite, and what to do about it. `not_found` is the API
/// server's message if it answered the rewrite with 404.
pub fn why_not_rewritten(secret: &str, key: &str, not_found: Option<&str>) -> String {
    let namespace = secret.split('/').next().unwrap_or_default();
    let cause = match not_found {
        Some(message) if message.starts_with("namespaces ") => format!(
            "its namespace no longer exists ({message}); run `kubectl create namespace {namespace}`, which makes the Secret \
             writable again"
        ),
        Some(message) => format!(
            "etcd holds it, but the API server does not find it ({message}); check the API server's etcd-prefix and \
             etcd-servers-overrides"
        ),
        None => "the API server accepts the rewrite but does not store it with the active key; check its encryption \
                 configuration with `khactl logs kube-apiserver`"
            .to_owned(),
    };
    format!("Secret {secret} keeps its old key ({key}) because {cause}")
}

/// Adds the paused rotation to a status.
pub fn describe(status: &mut ClusterStatus, state: &ClusterState) {
    if let Some((id, record)) = state
        .running(OperationKind::Rotate)
        .filter(|(_, record)| !record.note.is_empty())
    {
        let text = format!("operation {id} (rotate) is paused: {}", record.note);
        let advice = &format!("when that is done, run `{}`", next_command(record));
        match record.steps.last().map(|step| step.name.as_str()) {
            Some(CONFIRM_SWITCH | CONFIRM_DROP) => {
                status
                    .advisories
                    .push(Problem::new(codes::ROTATION_WAITS, text).with_advice(advice));
            }
            _ => status.problems.push(
                Problem::new(codes::OPERATION_HALTED, text)
                    .about(record.kind.as_str())
                    .with_advice(advice),
            ),
        }
    }
}
