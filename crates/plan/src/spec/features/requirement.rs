//! The feature level that a command or a spec requires.

use khactl_model::command::{Command, KeyCommand, OperationKind};
use khactl_model::manifests::ManifestCommand;
use khactl_model::state::{BATCH_LEVEL, PEOPLE_LEVEL, Role, SUPPORTED_LEVEL};
use serde_json::Value;

use super::released_fields::newer_field;

/// Something that agents below a level cannot read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requirement {
    pub level: u32,
    /// The feature's name in messages, such as `spec.backup`.
    pub feature: String,
}

impl Requirement {
    pub fn new(level: u32, feature: impl Into<String>) -> Self {
        let feature = feature.into();
        Self { level, feature }
    }
}

/// The level that a command requires; `None` if level 0 reads it. The match has no wildcard, so that each new command needs a decision.
pub fn requirement(command: &Command) -> Option<Requirement> {
    let level_1 = |feature: &str| Some(Requirement::new(1, feature));
    let level_2 = |feature: &str| Some(Requirement::new(2, feature));
    match command {
        Command::BeginOperation { kind, .. } => operation_requirement(*kind, 1),
        Command::StartOperation { kind, .. } => operation_requirement(*kind, 0),
        Command::Manifests(command) => match command {
            ManifestCommand::Stage { .. }
            | ManifestCommand::Activate(_)
            | ManifestCommand::Forget { .. } => level_1("storing manifests"),
            ManifestCommand::SetPaused { .. } => level_2("pausing a manifest set"),
            ManifestCommand::Release { .. } => level_2("keeping the objects of a deleted set"),
        },
        Command::Nodes(khactl_model::state::NodeCommand::Pool(_)) => {
            Some(Requirement::new(3, "node pools"))
        }
        Command::Nodes(khactl_model::state::NodeCommand::Fence(_)) => {
            Some(Requirement::new(3, "fencing a node"))
        }
        Command::Nodes(khactl_model::state::NodeCommand::Power(_)) => Some(Requirement::new(
            4,
            "recording a node's shutdown or power-on",
        )),
        Command::Nodes(_) => level_2("managing nodes, reboots or maintenance"),
        Command::AddToken(token) if token.role == Role::Node => level_2("a node token"),
        Command::RecordOrigin { tokens, .. }
            if tokens.iter().any(|token| token.role == Role::Node) =>
        {
            level_2("restoring a node token")
        }
        Command::Batch(commands) => {
            let own = Requirement::new(BATCH_LEVEL, "several commands in one log entry");
            let all = commands.iter().filter_map(requirement).chain([own]);
            all.max_by_key(|needed| needed.level)
        }
        Command::ChangeFiles(_) => level_1("spec.files"),
        Command::MoveHost { .. } => level_1("changing a host's address"),
        Command::AdvanceOperation(_) => level_1("advancing an operation"),
        Command::PauseOperation { .. } | Command::HaltOperation { .. } => {
            level_1("pausing an operation")
        }
        Command::Upgrade(_) => level_1("upgrading Kubernetes"),
        Command::Keys(KeyCommand::Replace { .. }) => level_2("replacing an expired CA"),
        Command::Keys(_) => level_1("rotating keys or renewing certificates"),
        Command::AddUser(_) | Command::RevokeUser { .. } => level_1("managing users"),
        Command::People(_) => Some(Requirement::new(
            PEOPLE_LEVEL,
            "recording kubeconfigs and renewing identities",
        )),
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

/// The higher of the kind's level and that of the entry which begins it.
fn operation_requirement(kind: OperationKind, entry_level: u32) -> Option<Requirement> {
    let level = entry_level.max(kind.level());
    (level > 0).then(|| Requirement {
        level,
        feature: format!("the operation `{}`", kind.as_str()),
    })
}

/// The level that a stored spec requires. It checks the text, because a newer agent may forward fields that this one lacks.
pub fn spec_requirement(yaml: &str) -> Option<Requirement> {
    let Ok(tree) = serde_saphyr::from_str::<Value>(yaml) else {
        return Some(Requirement::new(SUPPORTED_LEVEL, "a spec that is not YAML"));
    };
    if tree["spec"]["backup"]["targets"] == serde_json::json!({}) {
        return Some(Requirement::new(7, "spec.backup without targets"));
    }
    if tree["spec"]["controlPlane"]["etcd"]["compareEvery"] == "never" {
        return Some(Requirement::new(7, "compareEvery: never"));
    }
    for (released, level) in [(6, 7), (5, 6), (4, 5), (3, 4), (2, 3), (1, 2)] {
        if let Some(feature) = newer_field(released, "", &tree) {
            return Some(Requirement::new(level, feature));
        }
    }
    newer_field(0, "", &tree)
        .or_else(|| dual_stack(&tree))
        .or_else(|| anonymous_auth(&tree))
        .map(|feature| Requirement::new(1, feature))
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
            (
                "spec: {addons: {kubelet: {config: {any: {thing: 1}}}}}",
                "spec.addons",
            ),
            (
                "spec: {backup: {targets: {config: {directory: /b}}}}",
                "spec.backup",
            ),
            ("spec: {files: {a: {sha256: x}}}", "spec.files"),
            (
                "spec: {controlPlane: {etcd: {profile: fast}}}",
                "spec.controlPlane.etcd.profile",
            ),
            (
                "spec: {controlPlane: {apiServer: {extraArgs: {issuer: [a, b]}}}}",
                "spec.controlPlane.apiServer.extraArgs.issuer",
            ),
        ] {
            assert_eq!(spec_requirement(yaml), Some(Requirement::new(1, feature)));
        }
    }

    #[test]
    fn the_fields_and_forms_of_level_4_require_that_level() {
        for (level, nodes) in [
            (
                2,
                "maxUnavailable: '3', taints: [{key: a, effect: NoSchedule}]",
            ),
            (3, "proxy: {https: 'http://p', noProxy: 'a,b'}"),
            (4, "maxUnavailable: 25%"),
            (4, "pools: {a: {maxUnavailable: 25%}}"),
            (4, "registries: {'*': {mirrors: ['https://m']}}"),
            (
                4,
                "vxlanPort: 4789, fencing: {command: [/a], powerOnCommand: [/b], maxFenced: 2, delay: 1m, shutdownGrace: 1m, startupGrace: 1m}}\n  \
                 addons: {networkPolicy: {image: a/b, resources: {limits: {cpu: 1}}}, localStorage: {defaultClass: false, image: a/b, \
                 helperImage: a/c, nodeSelector: {a: b}, tolerations: [{operator: Exists}], resources: {requests: {cpu: 1}}}",
            ),
        ] {
            let text = format!(
                "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
                 controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {nodes}}}\n"
            );
            let spec = ClusterSpec::parse(&text).unwrap();
            let stored = spec.to_yaml();
            assert_eq!(ClusterSpec::parse_stored(&stored).unwrap(), spec);
            assert_eq!(spec_requirement(&stored).unwrap().level, level, "{nodes}");
        }
    }

    #[test]
    fn a_field_requires_the_first_level_that_reads_it() {
        for (level, path) in [
            (2, "spec.vip.onAcquire"),
            (2, "spec.nodes"),
            (2, "spec.addons.coredns.resources"),
            (2, "spec.addons.kubeProxy.tolerations"),
            (3, "spec.failover"),
            (3, "spec.vip.track"),
            (3, "spec.nodes.kubelet"),
            (7, "spec.nodes.kubelet.config"),
            (7, "spec.nodes.pools.gpu.containerd.runtimes.a.newField"),
            (7, "spec.nodes.registries.quay.newField"),
            (7, "spec.vip.newField"),
            (5, "spec.failover.earlyElection"),
            (5, "spec.addons.metricsServer.minVersion"),
            (6, "spec.controlPlane.etcd.compareEvery"),
            (6, "spec.nodes.apiKeepalive"),
            (7, "spec.backup.builtIn"),
            (4, "spec.addons.localStorage"),
            (4, "spec.addons.networkPolicy"),
            (4, "spec.nodes.fencing.powerOnCommand"),
            (7, "spec.network.podCidr.v4"),
            (7, "spec.backup.targets.config.newField"),
            (7, "spec.nodes.newField"),
            (7, "spec.balancer.limits.cpu"),
            (7, "spec.addons.coredns.resources.limits.connections"),
        ] {
            let nest = |inner, key| format!("{{{key}: {inner}}}");
            let yaml = path.rsplit('.').fold("1".to_owned(), nest);
            assert_eq!(spec_requirement(&yaml), Some(Requirement::new(level, path)));
        }
    }

    #[test]
    fn a_new_field_in_a_list_item_or_a_new_shape_in_a_map_requires_the_newest_level() {
        for (yaml, feature) in [
            (
                "spec: {authentication: {oidc: [{issuer: a}, {newField: 1}]}}",
                "spec.authentication.oidc.newField",
            ),
            (
                "spec: {nodes: {registryMirrors: {quay: [a, b]}}}",
                "spec.nodes.registryMirrors.quay",
            ),
        ] {
            assert_eq!(
                spec_requirement(yaml),
                Some(Requirement::new(SUPPORTED_LEVEL, feature))
            );
        }
    }

    #[test]
    fn every_field_of_level_2_and_the_defaults_of_level_3_are_stored_at_level_2() {
        let pod = "{nodeSelector: {a: b}, resources: {requests: {cpu: 1, memory: 1Gi}, limits: {ephemeral-storage: 1Gi}}, \
            tolerations: [{key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 1}]}";
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  \
             vip: {{mode: routed, addresses: [10.77.0.100], onAcquire: {{command: [/bin/true]}}, track: []}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  addons: {{coredns: {pod}, kubeProxy: {pod}}}\n  \
             nodes: {{bundle: /n, labels: {{a: b}}, taints: ['a:NoSchedule'], registryMirrors: {{docker.io: 'https://m.test'}}}}\n  \
             authentication: {{oidc: [{{issuer: 'https://i.test', audiences: [a], requiredClaims: {{hd: a}}, scopes: [groups]}}]}}\n  \
             servingCertificates: {{names: [a.test], addresses: [10.77.0.0/24]}}\n  failover: {{impairedHosts: avoid}}\n"
        );
        let level = |text: &str| {
            let stored = ClusterSpec::parse(text).unwrap().to_yaml();
            spec_requirement(&stored).unwrap().level
        };
        assert_eq!(level(&text), 2);
        assert_eq!(level(&text.replace("avoid", "report")), 3);
        assert_eq!(level(&text.replace("track: []", "track: [10.77.0.1]")), 3);
    }

    #[test]
    fn defaults_add_nothing_to_the_stored_text_that_level_1_cannot_read() {
        let text = "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: prod}\nspec:\n  \
            vip: {addresses: [10.77.0.100/24]}\n  controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}\n  \
            addons: {coredns: {}, kubeProxy: {}, kubelet: {}}\n  security: {audit: true}\n  repair: {automatic: false}\n  \
            metrics: {remote: true}\n  alerts: {webhooks: ['http://127.0.0.1:1/']}\n";
        let stored = ClusterSpec::parse(text).unwrap().to_yaml();
        assert_eq!(spec_requirement(&stored).unwrap().level, 1, "{stored}");
    }
}
