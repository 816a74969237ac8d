//! The spec fields that each released feature level reads. Never add to these lists: a field that they lack requires the next
//! level, which is what keeps a new field from older agents.

use serde_json::Value;

type Sections = &'static [(&'static str, &'static [&'static str])];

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

/// The fields that level 0 reads in each section of a spec, by the section's name.
const LEVEL_0_FIELDS: Sections = &[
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

/// The fields that level 1 adds.
const LEVEL_1_FIELDS: Sections = &[
    (
        "spec",
        &[
            "addons", "alerts", "backup", "endpoint", "files", "metrics", "repair", "security",
        ],
    ),
    (
        "addons",
        &[
            "coredns",
            "imageRepository",
            "kubeProxy",
            "kubelet",
            "takeOver",
        ],
    ),
    ("coredns", &["corefile", "enabled", "image", "replicas"]),
    ("kubeProxy", &["config", "enabled", "image"]),
    ("kubelet", &["config"]),
    (
        "alerts",
        &["afterSeconds", "alertmanagers", "caFile", "webhooks"],
    ),
    (
        "backup",
        &[
            "continuous",
            "drillSchedule",
            "recipients",
            "retention",
            "schedule",
            "targets",
        ],
    ),
    (
        "retention",
        &["count", "daily", "hourly", "monthly", "weekly"],
    ),
    (
        "target",
        &[
            "allHosts",
            "directory",
            "ca",
            "endpoint",
            "instanceCredentials",
            "region",
            "url",
            "virtualHosted",
        ],
    ),
    ("balancer", &["replayHandshake"]),
    ("apiServer", &["extraEnv"]),
    ("controllerManager", &["extraEnv"]),
    ("scheduler", &["extraEnv"]),
    ("etcd", &["extraEnv", "profile"]),
    ("file", &["components", "content", "sha256"]),
    ("metrics", &["remote"]),
    ("repair", &["automatic", "minInterval"]),
    (
        "security",
        &[
            "audit",
            "controllerCertificates",
            "encryptSecrets",
            "profiling",
            "serviceAccountKey",
        ],
    ),
];

/// The fields that level 2 adds.
const LEVEL_2_FIELDS: Sections = &[
    ("spec", &["authentication", "nodes", "servingCertificates"]),
    ("vip", &["mode", "onAcquire"]),
    ("onAcquire", &["command", "periodSeconds", "timeoutSeconds"]),
    ("coredns", &["nodeSelector", "resources", "tolerations"]),
    ("kubeProxy", &["nodeSelector", "resources", "tolerations"]),
    ("resources", &["limits", "requests"]),
    ("quantities", &["cpu", "ephemeral-storage", "memory"]),
    (
        "tolerations",
        &["effect", "key", "operator", "tolerationSeconds", "value"],
    ),
    ("authentication", &["oidc"]),
    (
        "oidc",
        &[
            "audiences",
            "ca",
            "groupsClaim",
            "groupsPrefix",
            "issuer",
            "requiredClaims",
            "scopes",
            "usernameClaim",
            "usernamePrefix",
        ],
    ),
    (
        "nodes",
        &[
            "bundle",
            "controlPlane",
            "labels",
            "maxUnavailable",
            "network",
            "registryMirrors",
            "taints",
        ],
    ),
    ("servingCertificates", &["addresses", "names"]),
];

/// The fields that level 3 adds.
const LEVEL_3_FIELDS: Sections = &[
    ("spec", &["failover"]),
    ("failover", &["impairedHosts", "lostNodes"]),
    ("vip", &["servicePorts", "track"]),
    ("addons", &["metricsServer"]),
    ("coredns", &["minVersion"]),
    (
        "metricsServer",
        &[
            "enabled",
            "image",
            "nodeSelector",
            "replicas",
            "resources",
            "tolerations",
        ],
    ),
    (
        "nodes",
        &[
            "containerd",
            "fencing",
            "filesId",
            "kubelet",
            "mtu",
            "pools",
            "protectHosts",
            "proxy",
            "registries",
        ],
    ),
    ("containerd", &["runtimes", "selinux", "standardPaths"]),
    ("runtime", &["binary", "type"]),
    ("fencing", &["checkCommand", "command", "timeoutSeconds"]),
    ("nodeKubelet", &["extraArgs"]),
    (
        "pool",
        &[
            "bundle",
            "containerd",
            "kubelet",
            "labels",
            "maxUnavailable",
            "taints",
        ],
    ),
    ("poolKubelet", &["config", "extraArgs"]),
    (
        "proxy",
        &["http", "https", "noProxy", "passwordFile", "username"],
    ),
    (
        "registry",
        &[
            "caFile",
            "certFile",
            "keyFile",
            "mirrors",
            "passwordFile",
            "username",
        ],
    ),
];

/// The fields that level 4 adds.
const LEVEL_4_FIELDS: Sections = &[
    ("addons", &["localStorage", "networkPolicy"]),
    (
        "localStorage",
        &[
            "defaultClass",
            "enabled",
            "helperImage",
            "image",
            "nodeSelector",
            "resources",
            "tolerations",
        ],
    ),
    ("networkPolicy", &["enabled", "image", "resources"]),
    ("nodes", &["vxlanPort"]),
    (
        "fencing",
        &[
            "delay",
            "maxFenced",
            "powerOnCommand",
            "shutdownGrace",
            "startupGrace",
        ],
    ),
];

/// The fields that level 5 adds.
const LEVEL_5_FIELDS: Sections = &[
    ("failover", &["earlyElection"]),
    ("metricsServer", &["minVersion"]),
];

/// The fields that level 6 adds.
const LEVEL_6_FIELDS: Sections = &[("etcd", &["compareEvery"]), ("nodes", &["apiKeepalive"])];

/// The path of the first field at or below `section` that `level` does not read.
pub(super) fn newer_field(level: usize, section: &str, value: &Value) -> Option<String> {
    if let Value::Array(items) = value {
        let mut items = items.iter();
        return items.find_map(|item| newer_field(level, section, item));
    }
    let is_known = |key: &str| {
        let mut sections = [
            LEVEL_0_FIELDS,
            LEVEL_1_FIELDS,
            LEVEL_2_FIELDS,
            LEVEL_3_FIELDS,
            LEVEL_4_FIELDS,
            LEVEL_5_FIELDS,
            LEVEL_6_FIELDS,
        ]
        .into_iter()
        .take(level + 1)
        .flatten();
        sections.any(|(name, fields)| *name == section && fields.contains(&key))
    };
    value.as_object()?.iter().find_map(|(key, value)| {
        let below = |section| Some(format!("{key}.{}", newer_field(level, section, value)?));
        // The named sections have keys that the user chooses.
        match section {
            "config" => None,
            "extraArgs" | "extraEnv" | "weights" => {
                (value.is_object() || (level == 0 && value.is_array())).then(|| key.clone())
            }
            "labels" | "nodeSelector" | "registryMirrors" | "requiredClaims" => {
                (value.is_object() || value.is_array()).then(|| key.clone())
            }
            // Up to level 3, these fields exist, but not in these forms.
            "registries" if level <= 3 && key == khactl_model::spec::ANY_REGISTRY => {
                Some(key.clone())
            }
            "nodes" | "pool" if level <= 3 && key == "maxUnavailable" && value.is_string() => {
                Some(format!("{key} as a percentage"))
            }
            "targets" => below("target"),
            "files" => below("file"),
            "pools" => below("pool"),
            "registries" => below("registry"),
            "runtimes" => below("runtime"),
            // The add-ons have another section named `kubelet`.
            "nodes" if key == "kubelet" && is_known(key) => below("nodeKubelet"),
            "pool" if key == "kubelet" => below("poolKubelet"),
            // The balancer has another section named `limits`.
            "resources" if is_known(key) => below("quantities"),
            _ if is_known(key) => below(key),
            _ => Some(key.clone()),
        }
    })
}
