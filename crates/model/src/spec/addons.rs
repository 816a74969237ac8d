//! `spec.addons`: what khactl installs in the cluster.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::pod_settings::{self, Resources, Toleration};
use super::problem::Code;
use super::{ClusterSpec, KubernetesVersion, PodNetwork, scalars};
use crate::releases::Minor;

/// Where the Kubernetes project publishes its images.
pub const IMAGE_REPOSITORY: &str = "registry.k8s.io";

/// `spec.addons`
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct AddonsSpec {
    /// The registry and path of the add-ons' images and the sandbox image. A change drains and updates the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"mirror.example.org/k8s", extend("default" = IMAGE_REPOSITORY)))]
    pub image_repository: Option<String>,
    /// Whether to overwrite objects of an add-on, or of `kubeadm join`, that exist and that khactl did not create.
    #[cfg_attr(feature = "schema", schemars(extend("default" = false)))]
    pub take_over: bool,
    /// Cluster DNS. It is installed if this section is present.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coredns: Option<CorednsSpec>,
    /// The Service proxy on every node. It is installed if this section is present.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kube_proxy: Option<KubeProxySpec>,
    /// The metrics API for `kubectl top` and autoscaling. It is installed if this section is present. Requires feature level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics_server: Option<MetricsServerSpec>,
    /// A StorageClass whose volumes are directories on the nodes. It is installed if this section is present. Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_storage: Option<LocalStorageSpec>,
    /// Enforces NetworkPolicies on the built-in network. A new cluster gets it, and only
    /// `enabled: false` removes it. Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_policy: Option<NetworkPolicySpec>,
    /// Settings for all kubelets. A change drains and updates the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubelet: Option<KubeletSpec>,
}

/// `spec.addons.coredns`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct CorednsSpec {
    /// Set to false to remove the add-on.
    #[cfg_attr(feature = "schema", schemars(extend("default" = true)))]
    pub enabled: bool,
    /// The complete image name, instead of the version that matches the Kubernetes minor.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"registry.k8s.io/coredns/coredns:v1.12.1"))]
    pub image: Option<String>,
    /// The release to run unless the one that matches the Kubernetes minor is newer. `image` overrides it. Requires feature level 3.
    #[serde(rename = "minVersion", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"v1.14.7"))]
    pub min_version: Option<String>,
    /// The number of Pods. An autoscaler that targets the Deployment overrides it.
    #[cfg_attr(feature = "schema", schemars(range(min = 2, max = 100), extend("default" = 2)))]
    pub replicas: u8,
    /// The complete Corefile, instead of the default. It must keep the `health` and `ready` plugins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub corefile: Option<String>,
    /// The container's requests and limits. They replace all the default ones. Requires feature level 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// The Pods' tolerations, instead of those for `CriticalAddonsOnly` and the control-plane taint. Requires feature level 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerations: Option<Vec<Toleration>>,
    /// Labels that a node must have, in addition to `kubernetes.io/os: linux`. Requires feature level 2.
    #[serde(rename = "nodeSelector", skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
}

impl CorednsSpec {
    /// The tag that runs beside this version of Kubernetes, unless `image` is set.
    pub fn tag(&self, kubernetes: KubernetesVersion) -> &str {
        let usual = Minor::nearest(kubernetes).coredns;
        self.min_version
            .as_deref()
            .filter(|least| KubernetesVersion::parse(least) > KubernetesVersion::parse(usual))
            .unwrap_or(usual)
    }
}

/// `spec.addons.kubeProxy`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct KubeProxySpec {
    /// Set to false to remove the add-on.
    #[cfg_attr(feature = "schema", schemars(extend("default" = true)))]
    pub enabled: bool,
    /// The complete image name, instead of the cluster's Kubernetes version.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"registry.k8s.io/kube-proxy:v1.34.3"))]
    pub image: Option<String>,
    /// Fields of a `KubeProxyConfiguration`, merged over khactl's defaults. A null removes a default.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub config: Map<String, Value>,
    /// The container's requests and limits. By default it has none. Requires feature level 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// The Pods' tolerations, instead of the one for every taint. Requires feature level 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerations: Option<Vec<Toleration>>,
    /// Labels that a node must have, in addition to `kubernetes.io/os: linux`. Requires feature level 2.
    #[serde(rename = "nodeSelector", skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
}

/// `spec.addons.metricsServer`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct MetricsServerSpec {
    /// Set to false to remove the add-on.
    #[cfg_attr(feature = "schema", schemars(extend("default" = true)))]
    pub enabled: bool,
    /// The complete image name, instead of the version that matches the Kubernetes minor.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"registry.k8s.io/metrics-server/metrics-server:v0.9.0"))]
    pub image: Option<String>,
    /// The release to run unless the one that matches the Kubernetes minor is newer. `image` overrides it. Requires feature level 5.
    #[serde(rename = "minVersion", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"v0.9.0"))]
    pub min_version: Option<String>,
    /// The number of Pods. Each one reads every kubelet.
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 10), extend("default" = 2)))]
    pub replicas: u8,
    /// The container's requests and limits, instead of requests for `50m` CPU and `70Mi` memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// The Pods' tolerations, instead of those for `CriticalAddonsOnly` and the control-plane taint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerations: Option<Vec<Toleration>>,
    /// Labels that a node must have, in addition to `kubernetes.io/os: linux`.
    #[serde(rename = "nodeSelector", skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
}

/// `spec.addons.localStorage`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct LocalStorageSpec {
    /// Set to false to remove the add-on. Existing volumes keep their data.
    #[cfg_attr(feature = "schema", schemars(extend("default" = true)))]
    pub enabled: bool,
    /// Whether the class is the default one while no other class is.
    #[cfg_attr(feature = "schema", schemars(extend("default" = true)))]
    pub default_class: bool,
    /// The complete name of local-path-provisioner's image.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"docker.io/rancher/local-path-provisioner:v0.0.37"))]
    pub image: Option<String>,
    /// The complete name of the BusyBox image that creates and deletes the directories.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"docker.io/library/busybox:1.37.0"))]
    pub helper_image: Option<String>,
    /// The provisioner's requests and limits, instead of requests for `10m` CPU and `32Mi` memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// The provisioner's tolerations, instead of those for `CriticalAddonsOnly` and the control-plane taint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerations: Option<Vec<Toleration>>,
    /// Labels that the provisioner's node must have, in addition to `kubernetes.io/os: linux`. Volumes can be on any node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
}

/// `spec.addons.networkPolicy`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct NetworkPolicySpec {
    /// Set to false to remove the add-on and its firewall rules.
    #[cfg_attr(feature = "schema", schemars(extend("default" = true)))]
    pub enabled: bool,
    /// The complete name of kube-router's image.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"docker.io/cloudnativelabs/kube-router:v2.12.1"))]
    pub image: Option<String>,
    /// The container's requests and limits. By default it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
}

/// `spec.addons.kubelet`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct KubeletSpec {
    /// Fields of a `KubeletConfiguration`, merged over khactl's defaults. A null removes a default. A change drains and
    /// updates the nodes, except kubeadm workers, which read these fields only when they join.
    pub config: Map<String, Value>,
}

impl AddonsSpec {
    /// Whether the spec configures no add-ons.
    pub fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    /// Whether `localStorage` is present and enabled.
    pub fn has_local_storage(&self) -> bool {
        self.local_storage
            .as_ref()
            .is_some_and(|addon| addon.enabled)
    }

    /// Whether `networkPolicy` is present and enabled.
    pub fn has_network_policy(&self) -> bool {
        self.network_policy
            .as_ref()
            .is_some_and(|addon| addon.enabled)
    }

    /// Where images are pulled from.
    pub fn repository(&self) -> &str {
        self.image_repository.as_deref().unwrap_or(IMAGE_REPOSITORY)
    }
}

pub(super) fn read(r: &mut Reader, spec: &Fields<'_>) -> AddonsSpec {
    let known = [
        "imageRepository",
        "takeOver",
        "coredns",
        "kubeProxy",
        "metricsServer",
        "localStorage",
        "networkPolicy",
        "kubelet",
    ];
    let addons = r.section(spec, "addons", &known);
    let known = [
        "enabled",
        "image",
        "minVersion",
        "replicas",
        "corefile",
        "resources",
        "tolerations",
        "nodeSelector",
    ];
    let section = r.section_or(&addons, "coredns", &known, "enabled");
    let replicas = scalars::number("a replica count", 2_u8..=100);
    let coredns = CorednsSpec {
        enabled: r.value(&section, "enabled", true, scalars::flag),
        image: r.optional(&section, "image", image),
        min_version: r.optional(&section, "minVersion", release),
        replicas: r.value(&section, "replicas", 2, replicas),
        corefile: r.optional(&section, "corefile", corefile),
        resources: pod_settings::resources(r, &section),
        tolerations: pod_settings::tolerations(r, &section),
        node_selector: pod_settings::node_selector(r, &section),
    };
    let known = [
        "enabled",
        "image",
        "config",
        "resources",
        "tolerations",
        "nodeSelector",
    ];
    let section = r.section_or(&addons, "kubeProxy", &known, "enabled");
    let kube_proxy = KubeProxySpec {
        enabled: r.value(&section, "enabled", true, scalars::flag),
        image: r.optional(&section, "image", image),
        config: config(r, &section),
        resources: pod_settings::resources(r, &section),
        tolerations: pod_settings::tolerations(r, &section),
        node_selector: pod_settings::node_selector(r, &section),
    };
    let section = r.section(&addons, "kubelet", &["config"]);
    let config = config(r, &section);
    AddonsSpec {
        image_repository: r.optional(&addons, "imageRepository", image),
        take_over: r.value(&addons, "takeOver", false, scalars::flag),
        coredns: addons.names("coredns").then_some(coredns),
        kube_proxy: addons.names("kubeProxy").then_some(kube_proxy),
        metrics_server: metrics_server(r, &addons),
        local_storage: local_storage(r, &addons),
        network_policy: network_policy(r, &addons),
        kubelet: (!config.is_empty()).then_some(KubeletSpec { config }),
    }
}

fn metrics_server(r: &mut Reader, addons: &Fields<'_>) -> Option<MetricsServerSpec> {
    let known = [
        "enabled",
        "image",
        "minVersion",
        "replicas",
        "resources",
        "tolerations",
        "nodeSelector",
    ];
    let section = r.section_or(addons, "metricsServer", &known, "enabled");
    let replicas = scalars::number("a replica count", 1_u8..=10);
    let addon = MetricsServerSpec {
        enabled: r.value(&section, "enabled", true, scalars::flag),
        image: r.optional(&section, "image", image),
        min_version: r.optional(&section, "minVersion", release),
        replicas: r.value(&section, "replicas", 2, replicas),
        resources: pod_settings::resources(r, &section),
        tolerations: pod_settings::tolerations(r, &section),
        node_selector: pod_settings::node_selector(r, &section),
    };
    addons.names("metricsServer").then_some(addon)
}

fn local_storage(r: &mut Reader, addons: &Fields<'_>) -> Option<LocalStorageSpec> {
    let known = [
        "enabled",
        "defaultClass",
        "image",
        "helperImage",
        "resources",
        "tolerations",
        "nodeSelector",
    ];
    let section = r.section_or(addons, "localStorage", &known, "enabled");
    let addon = LocalStorageSpec {
        enabled: r.value(&section, "enabled", true, scalars::flag),
        default_class: r.value(&section, "defaultClass", true, scalars::flag),
        image: r.optional(&section, "image", image),
        helper_image: r.optional(&section, "helperImage", image),
        resources: pod_settings::resources(r, &section),
        tolerations: pod_settings::tolerations(r, &section),
        node_selector: pod_settings::node_selector(r, &section),
    };
    addons.names("localStorage").then_some(addon)
}

fn network_policy(r: &mut Reader, addons: &Fields<'_>) -> Option<NetworkPolicySpec> {
    let known = ["enabled", "image", "resources"];
    let section = r.section_or(addons, "networkPolicy", &known, "enabled");
    let addon = NetworkPolicySpec {
        enabled: r.value(&section, "enabled", true, scalars::flag),
        image: r.optional(&section, "image", image),
        resources: pod_settings::resources(r, &section),
    };
    addons.names("networkPolicy").then_some(addon)
}

pub(super) fn validate(spec: &ClusterSpec, r: &mut Reader) {
    let network = spec.nodes.as_ref().map(|nodes| nodes.network);
    if spec.addons.has_network_policy() && network != Some(PodNetwork::Builtin) {
        r.problem(
            "spec.addons.networkPolicy",
            Code::Exclusive,
            "it is enabled, but the cluster does not have the built-in network of spec.nodes",
            "Remove it, and let your network plug-in enforce the policies.",
        );
    }
}

pub(super) fn config(r: &mut Reader, section: &Fields<'_>) -> Map<String, Value> {
    let config = r.mapping(section, "config");
    for name in ["apiVersion", "kind"] {
        if config.get(name).is_some_and(|value| !value.is_string()) {
            let path = format!("{}.{name}", section.path("config"));
            r.problem(&path, Code::Malformed, "it is not a name", "Remove it.");
        }
    }
    config
}

fn image(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let text = scalar.text.trim_end_matches('/');
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@[]".contains(&byte);
    if text.is_empty() || text.contains("://") || !text.bytes().all(allowed) {
        return Err(Refusal::malformed(
            "is not an image or repository name",
            "Write it without a scheme, for example mirror.example.org/k8s.",
        ));
    }
    Ok(text.to_owned())
}

/// CoreDNS and metrics-server write their versions as Kubernetes does.
fn release(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let numbers = scalar.text.strip_prefix('v').unwrap_or(scalar.text);
    KubernetesVersion::parse(&format!("v{numbers}"))
        .map(|version| version.to_string())
        .ok_or_else(|| {
            Refusal::malformed(
                "is not a released version",
                "Write it as vMAJOR.MINOR.PATCH, for example v1.14.7.",
            )
        })
}

fn corefile(scalar: Scalar<'_>) -> Result<String, Refusal> {
    if !scalar.text.contains('{') {
        return Err(Refusal::malformed(
            "has no server block",
            "Write the text of the Corefile, not its path: `corefile: |`, and the lines below it.",
        ));
    }
    Ok(scalar.text.to_owned())
}
