//! The feature level that a command or a spec requires.

use khactl_model::command::{Command, OperationKind};
use serde_json::Value;

const PROBE: &[&str] = &[
    "enabled",
    "httpGet",
    "tcpSocket",
    "exec",
    "initialDelayMs",
    "periodMs",
    "timeoutMs",
    "successThreshold",
    "failureThreshold",
];
const ELECTING: &[&str] = &["extraArgs", "probes", "leaderElection"];

/// The fields that level 0 reads in each section of a spec, by the section's name. Never add to this list: a field that it
/// lacks requires level 1, which is what keeps a new field from older agents.
const LEVEL_0_FIELDS: [(&str, &[&str]); 23] = [
    ("", &["apiVersion", "kind", "metadata", "spec"]),
    ("metadata", &["name"]),
    (
        "spec",
        &["vip", "balancer", "raft", "controlPlane", "network"],
    ),
    (
        "vip",
        &[
            "addresses",
            "interface",
            "profile",
            "leaseMs",
            "preference",
            "failback",
        ],
    ),
    (
        "balancer",
        &[
            "port",
            "method",
            "health",
            "weights",
            "proxyProtocol",
            "limits",
        ],
    ),
    (
        "health",
        &[
            "scheme",
            "path",
            "caFile",
            "periodMs",
            "timeoutMs",
            "rise",
            "fall",
        ],
    ),
    ("limits", &["connections", "halfOpen", "halfOpenMs"]),
    ("raft", &["heartbeatMs", "electionTimeoutMs"]),
    (
        "controlPlane",
        &[
            "mode",
            "external",
            "kubernetesVersion",
            "bundle",
            "apiServer",
            "controllerManager",
            "scheduler",
            "etcd",
        ],
    ),
    ("external", &["backends"]),
    ("apiServer", &["port", "extraSans", "extraArgs", "probes"]),
    ("controllerManager", ELECTING),
    ("scheduler", ELECTING),
    ("etcd", &["extraArgs", "probes"]),
    (
        "leaderElection",
        &["leaseDuration", "renewDeadline", "retryPeriod"],
    ),
    ("probes", &["startup", "liveness", "readiness"]),
    ("startup", PROBE),
    ("liveness", PROBE),
    ("readiness", PROBE),
    ("httpGet", &["scheme", "path", "port"]),
    ("tcpSocket", &["port"]),
    ("exec", &["command"]),
    ("network", &["podCidr", "serviceCidr", "clusterDomain"]),
];

/// Sections whose keys the user chooses. Level 0 reads only a scalar under each key.
const LEVEL_0_MAPS: [&str; 2] = ["extraArgs", "weights"];

/// Something that agents below a level cannot read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requirement {
    pub level: u32,
    /// The feature's name in messages, such as `spec.backup`.
    pub feature: String,
}

/// The level that a command requires; `None` if level 0 reads it. The match has no wildcard, so that each new command needs a decision.
pub fn requirement(command: &Command) -> Option<Requirement> {
    let level_1 = |feature: &str| {
        Some(Requirement {
            level: 1,
            feature: feature.to_owned(),
        })
    };
    match command {
        Command::BeginOperation { kind, .. } => operation_requirement(*kind, 1),
        Command::StartOperation { kind, .. } => operation_requirement(*kind, 0),
        Command::Manifests(_) => level_1("storing manifests"),
        Command::ChangeFiles(_) => level_1("spec.files"),
        Command::MoveHost { .. } => level_1("changing a host's address"),
        Command::AdvanceOperation(_) => level_1("advancing an operation"),
        Command::PauseOperation { .. } | Command::HaltOperation { .. } => {
            level_1("pausing an operation")
        }
        Command::Upgrade(_) => level_1("upgrading Kubernetes"),
        Command::Keys(_) => level_1("rotating keys or renewing certificates"),
        Command::AddUser(_) | Command::RevokeUser { .. } => level_1("managing users"),
        Command::SetSecret(_) => level_1("storing credentials"),
        Command::RecordBackup(_) | Command::RecordDrill(_) => {
            level_1("recording a backup or a drill")
        }
        Command::StepRestore { .. } | Command::RecordOrigin { .. } => level_1("restoring a backup"),
        Command::CreateCluster(create) => spec_requirement(&create.spec_yaml),
        Command::SetSpec { yaml, .. } | Command::ChangeArguments { yaml, .. } => {
            spec_requirement(yaml)
        }
        // Raising the level has a condition of its own: every host supports the new level.
        Command::RaiseFeatureLevel { .. }
        | Command::AdmitHost(_)
        | Command::AddToken(_)
        | Command::DropToken { .. }
        | Command::SetEtcdStage(_)
        | Command::SetLease { .. }
        | Command::RecordStep { .. }
        | Command::DrainHost { .. }
        | Command::StepArguments { .. }
        | Command::StartRemoval { .. }
        | Command::AbortRemoval { .. }
        | Command::Recover(_)
        | Command::FinishRemoval { .. } => None,
    }
}

/// The higher of the kind's level and that of the entry which begins it. Each new kind needs a decision here.
fn operation_requirement(kind: OperationKind, entry_level: u32) -> Option<Requirement> {
    use OperationKind::{
        Defrag, Init, Join, Leave, Recover, Remove, Repair, Restart, Restore, Rollout, Rotate,
        Upgrade,
    };
    let level = entry_level.max(match kind {
        Init | Join | Remove | Leave | Recover => 0,
        Rollout | Restart | Restore | Repair | Defrag | Upgrade | Rotate => 1,
    });
    (level > 0).then(|| Requirement {
        level,
        feature: format!("the operation `{}`", kind.as_str()),
    })
}

/// The level that a stored spec requires. It checks the text, because a newer agent may forward fields that this one lacks.
pub fn spec_requirement(yaml: &str) -> Option<Requirement> {
    let feature = match serde_saphyr::from_str::<Value>(yaml) {
        Ok(tree) => newer_field("", &tree)
            .or_else(|| dual_stack(&tree))
            .or_else(|| anonymous_auth(&tree))?,
        Err(_) => "a spec that is not YAML".to_owned(),
    };
    Some(Requirement { level: 1, feature })
}

/// At level 0 the health checks are anonymous.
fn anonymous_auth(tree: &Value) -> Option<String> {
    let value = &tree["spec"]["controlPlane"]["apiServer"]["extraArgs"]["anonymous-auth"];
    (!value.is_null() && value != "true" && value != true)
        .then(|| "anonymous-auth=false".to_owned())
}

/// Level 0 reads one range in each network.
fn dual_stack(tree: &Value) -> Option<String> {
    ["podCidr", "serviceCidr"].into_iter().find_map(|name| {
        let value = &tree["spec"]["network"][name];
        let two = value.is_array() || value.as_str()?.contains(',');
        two.then(|| format!("a dual-stack spec.network.{name}"))
    })
}

/// The path of the first field at or below `section` that level 0 does not read.
fn newer_field(section: &str, value: &Value) -> Option<String> {
    let known = LEVEL_0_FIELDS.iter().find(|(name, _)| *name == section);
    let known = known.map_or(&[][..], |(_, fields)| fields);
    value.as_object()?.iter().find_map(|(key, value)| {
        if LEVEL_0_MAPS.contains(&section) {
            (value.is_array() || value.is_object()).then(|| key.clone())
        } else if known.contains(&key.as_str()) {
            Some(format!("{key}.{}", newer_field(key, value)?))
        } else {
            Some(key.clone())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_model::spec::ClusterSpec;

    #[test]
    fn defaults_add_nothing_to_the_stored_text_that_level_0_cannot_read() {
        for control_plane in [
            "{mode: external, external: {backends: ['10.77.0.11:7443']}}",
            "{kubernetesVersion: v1.34.3, bundle: /b}",
            "{kubernetesVersion: v1.34.3, bundle: /b, apiServer: {extraArgs: {v: '1'}}, \
             scheduler: {leaderElection: {retryPeriod: 1s}, probes: {liveness: {enabled: false}}}, \
             etcd: {probes: {startup: {tcpSocket: {port: 1}}, readiness: {exec: {command: [/bin/true]}}}}}",
        ] {
            let text = format!(
                "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  \
                 vip: {{addresses: [10.77.0.100/24], leaseMs: 100}}\n  balancer: {{weights: {{cp1: 2}}}}\n  \
                 controlPlane: {control_plane}\n"
            );
            let stored = ClusterSpec::parse(&text).unwrap().to_yaml();
            assert_eq!(spec_requirement(&stored), None, "{stored}");
        }
    }

    #[test]
    fn a_field_or_a_shape_that_level_0_lacks_requires_level_1() {
        for (yaml, feature) in [
            ("spec: {backup: {}}", "spec.backup"),
            ("spec: {endpoint: a}", "spec.endpoint"),
            (
                "spec: {network: {serviceCidr: 'a,b'}}",
                "a dual-stack spec.network.serviceCidr",
            ),
            ("spec: {vip: {newField: false}}", "spec.vip.newField"),
            (
                "spec: {controlPlane: {etcd: {profile: fast}}}",
                "spec.controlPlane.etcd.profile",
            ),
            (
                "spec: {controlPlane: {apiServer: {extraArgs: {issuer: [a, b]}}}}",
                "spec.controlPlane.apiServer.extraArgs.issuer",
            ),
            (
                "spec: {network: {podCidr: {v4: x}}}",
                "spec.network.podCidr.v4",
            ),
        ] {
            let feature = feature.to_owned();
            assert_eq!(
                spec_requirement(yaml),
                Some(Requirement { level: 1, feature })
            );
        }
    }
}
