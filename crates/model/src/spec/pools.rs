//! `spec.nodes.pools`: settings that differ between groups of nodes.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::extra_args::FLAG_VALUES;
use super::fields::Reader;
use super::form::text;
use super::pod_settings::{label_key, label_value};
use super::problem::Code;
use super::rule::{custom, unless_default};
use super::section::section;
use super::{
    ClusterSpec, ContainerdSpec, ExtraArgs, KubeletSpec, MaxUnavailable, NodesSpec, addons,
    kubelet_args, scalars, taints,
};

/// The label with a Node's pool. The API server does not let a kubelet set a label with this prefix.
pub const POOL_LABEL: &str = "node-restriction.kubernetes.io/khactl-pool";

section! {
    /// `spec.nodes.pools.NAME`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct PoolSpec {
        /// The directory of the pool's node bundle, which may be for another CPU architecture.
        pub bundle: Option<String> = text(scalars::absolute_path).optional(),
        /// The most nodes that are drained at the same time while one of this pool is: 1 to 1000,
        /// or a percentage of the pool's nodes.
        pub max_unavailable: Option<MaxUnavailable> = MaxUnavailable::form().optional().live(),
        /// Added to `spec.nodes.labels`. A label replaces one with the same key.
        pub labels: BTreeMap<String, String> = text(label_value).map_by(label_key).omitted().live(),
        /// Added to `spec.nodes.taints`. A taint replaces one with the same key and effect.
        pub taints: Vec<String> = taints::rule().live(),
        /// Settings for the pool's kubelets.
        pub kubelet: Option<PoolKubeletSpec> = unless_default(),
        /// Overrides fields of `spec.nodes.containerd`.
        pub containerd: Option<ContainerdSpec> = unless_default(),
    }
}

section! {
    /// `spec.nodes.pools.NAME.kubelet`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct PoolKubeletSpec {
        /// Fields of a `KubeletConfiguration`, merged over `spec.addons.kubelet.config`. A null
        /// removes a field.
        pub config: Map<String, Value> = addons::config().omitted(),
        /// Added to `spec.nodes.kubelet.extraArgs`. A flag replaces one with the same name.
        pub extra_args: ExtraArgs = custom(FLAG_VALUES.map(), kubelet_args::arguments).omitted(),
    }
}

impl NodesSpec {
    /// The pools that have a bundle of their own, each with its directory.
    pub fn pool_bundles(&self) -> impl Iterator<Item = (&str, &str)> {
        let pools = self.pools.iter();
        pools.filter_map(|(name, pool)| Some((name.as_str(), pool.bundle.as_deref()?)))
    }

    /// The directories of all node bundles, `bundle` first. One may be repeated.
    pub fn bundles(&self) -> impl Iterator<Item = &str> {
        let own = self.pool_bundles().map(|(_, directory)| directory);
        std::iter::once(self.bundle.as_str()).chain(own)
    }

    /// The directory of the bundle for a pool's nodes, or for those without a pool.
    pub fn bundle_for(&self, pool: Option<&str>) -> &str {
        pool.and_then(|name| self.pools.get(name)?.bundle.as_deref())
            .unwrap_or(&self.bundle)
    }

    /// The limit for a node of that pool. `size` counts the nodes of a pool or, given `None`, of the cluster.
    pub fn max_unavailable_for(
        &self,
        pool: Option<&str>,
        size: impl FnOnce(Option<&str>) -> usize,
    ) -> u16 {
        match pool.and_then(|name| self.pools.get(name)?.max_unavailable) {
            Some(own) => own.of(|| size(pool)),
            None => self.max_unavailable.of(|| size(None)),
        }
    }
}

impl ClusterSpec {
    pub fn pool_names(&self) -> impl Iterator<Item = &str> {
        let pools = self.nodes.iter().flat_map(|nodes| nodes.pools.keys());
        pools.map(String::as_str)
    }

    /// The spec that applies to a pool's nodes, or to those without a pool: the pool's settings are in the places of those for
    /// all nodes. `None` if there is no such pool.
    pub fn for_pool(&self, name: Option<&str>) -> Option<Cow<'_, Self>> {
        let Some(name) = name else {
            return Some(Cow::Borrowed(self));
        };
        let mut spec = self.clone();
        let nodes = spec.nodes.as_mut()?;
        let pool = std::mem::take(&mut nodes.pools).remove(name)?;
        if let Some(bundle) = pool.bundle {
            nodes.bundle = bundle;
        }
        nodes.max_unavailable = pool.max_unavailable.unwrap_or(nodes.max_unavailable);
        nodes.labels.extend(pool.labels);
        nodes.labels.insert(POOL_LABEL.to_owned(), name.to_owned());
        // Of two taints with the same key and effect, a Node gets the first.
        nodes.taints.splice(..0, pool.taints);
        nodes.containerd = match (nodes.containerd.take(), pool.containerd) {
            (Some(shared), Some(own)) => Some(shared.overridden_by(&own)),
            (shared, own) => own.or(shared),
        };
        let PoolKubeletSpec { config, extra_args } = pool.kubelet.unwrap_or_default();
        for flag in extra_args.keys() {
            let shared = &mut nodes.kubelet.get_or_insert_default().extra_args;
            shared.set(flag, extra_args.all(flag).to_vec());
        }
        if !config.is_empty() {
            let empty = KubeletSpec { config: Map::new() };
            merge(&mut spec.addons.kubelet.get_or_insert(empty).config, config);
        }
        Some(Cow::Owned(spec))
    }
}

/// Merges mappings, and replaces every other value. A null stays, because it also removes a default on the node.
fn merge(shared: &mut Map<String, Value>, own: Map<String, Value>) {
    for (key, value) in own {
        match (shared.entry(key).or_insert(Value::Null), value) {
            (Value::Object(inner), Value::Object(changes)) => merge(inner, changes),
            (present, value) => *present = value,
        }
    }
}

pub(super) fn check_name(r: &mut Reader, path: &str, name: &str) {
    if !scalars::is_dns_label(name) {
        r.problem(
            path,
            Code::Malformed,
            "the pool's name is not a DNS label",
            "Use 1 to 63 lower-case letters, digits and dashes, with a letter or a digit at both \
             ends, for example gpu.",
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::{SpecProblems, ValidSpec};

    fn parse(nodes: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {nodes}}}\n  \
             addons: {{kubelet: {{config: {{maxPods: 50, systemReserved: {{cpu: '1', memory: 1Gi}}}}}}}}\n"
        ))
    }

    #[test]
    fn a_pool_overrides_only_what_it_names_and_survives_storage() {
        let spec = parse(
            "labels: {site: a, tier: app}, kubelet: {extraArgs: {v: '2', cloud-provider: external}}, pools: {plain: , \
             gpu: {bundle: /gpu, maxUnavailable: 3, labels: {tier: gpu}, \
             kubelet: {config: {maxPods: null, systemReserved: {cpu: '2'}}, extraArgs: {v: '4'}}}}",
        )
        .unwrap();
        assert_eq!(ClusterSpec::parse_stored(&spec.to_yaml()).unwrap(), spec);
        let gpu = spec.for_pool(Some("gpu")).unwrap();
        let nodes = gpu.nodes.as_ref().unwrap();
        assert_eq!(
            (nodes.bundle.as_str(), nodes.max_unavailable),
            ("/gpu", MaxUnavailable::Count(3))
        );
        assert_eq!(
            json!(nodes.labels),
            json!({"site": "a", "tier": "gpu", POOL_LABEL: "gpu"})
        );
        assert_eq!(
            json!(nodes.kubelet),
            json!({"extraArgs": {"v": "4", "cloud-provider": "external"}})
        );
        assert_eq!(
            json!(gpu.addons.kubelet)["config"],
            json!({"maxPods": null, "systemReserved": {"cpu": "2", "memory": "1Gi"}})
        );
        assert_eq!(spec.for_pool(Some("plain")).unwrap().addons, spec.addons);
        assert_eq!(spec.for_pool(Some("other")), None);
    }

    #[test]
    fn a_wrong_setting_is_refused_at_its_path() {
        for (nodes, path) in [
            ("pools: {GPU: {}}", "pools.GPU"),
            ("pools: {a: {network: none}}", "pools.a.network"),
            ("pools: {a: {bundle: here}}", "pools.a.bundle"),
            ("pools: {a: {maxUnavailable: 0}}", "pools.a.maxUnavailable"),
            ("pools: {a: {taints: [b]}}", "pools.a.taints[0]"),
            (
                "pools: {a: {kubelet: {config: {maxPods: many}}}}",
                "pools.a.kubelet.config.maxPods",
            ),
            (
                "pools: {a: {kubelet: {extraArgs: {root-dir: /k}}}}",
                "pools.a.kubelet.extraArgs.root-dir",
            ),
            (
                "kubelet: {extraArgs: {--node-ip: 10.0.0.1}}",
                "kubelet.extraArgs.node-ip",
            ),
        ] {
            let problems = parse(nodes).unwrap_err().problems;
            assert!(
                matches!(&problems[..], [only] if only.path == format!("spec.nodes.{path}")),
                "{nodes}: {problems:?}"
            );
        }
        let many: Vec<_> = (0..=64).map(|n| format!("p{n}: {{}}")).collect();
        assert!(parse(&format!("pools: {{{}}}", many.join(", "))).is_err());
    }
}
