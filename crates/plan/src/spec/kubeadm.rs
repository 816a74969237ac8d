//! What an import takes over from the static Pod of a kubeadm cluster's API server.

use khactl_model::spec::{ClusterSpec, KubernetesVersion, ValidSpec};
use serde_json::Value;
use std::collections::BTreeMap;

use crate::spec::encryption;

const ISSUER: &str = "service-account-issuer";
const POD_RANGE: &str = "cluster-cidr";
const SERVICE_RANGE: &str = "service-cluster-ip-range";
/// They decide where the stored objects are, and which tokens are valid.
const CARRIED_OVER: [&str; 3] = [ISSUER, "api-audiences", "etcd-prefix"];

/// A static Pod of a kubeadm cluster: its API server, unless a method says otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubeadmPod {
    flags: BTreeMap<String, Vec<String>>,
    version: Option<KubernetesVersion>,
}

impl KubeadmPod {
    /// Reads `manifests/kube-apiserver.yaml`; `None` if it is no such Pod.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let pod: Value = serde_saphyr::from_slice(text).ok()?;
        let container = &pod["spec"]["containers"][0];
        let arguments = container["args"].as_array().into_iter().flatten();
        let mut flags: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for word in container["command"].as_array()?.iter().chain(arguments) {
            if let Some((name, value)) = word
                .as_str()?
                .strip_prefix("--")
                .and_then(|flag| flag.split_once('='))
            {
                flags
                    .entry(name.to_owned())
                    .or_default()
                    .push(value.to_owned());
            }
        }
        let image = container["image"].as_str()?.split('@').next()?;
        let version = image
            .rsplit_once(':')
            .and_then(|(_, tag)| KubernetesVersion::parse(tag));
        Some(Self { flags, version })
    }

    /// The path of its encryption configuration.
    pub fn encryption_file(&self) -> Option<&str> {
        self.flag(encryption::FLAG)
    }

    /// What is wrong if this is the Pod of a controller manager that has given Nodes their ranges from another network.
    pub fn pod_network_conflict(&self, spec: &ValidSpec) -> Option<String> {
        let ours = spec
            .control_plane
            .controller_manager
            .extra_args
            .get(POD_RANGE)
            .cloned();
        let ours = ours.unwrap_or_else(|| spec.network.pod_cidr.to_string());
        let theirs = self.flag(POD_RANGE).filter(|theirs| *theirs != ours)?;
        Some(format!(
            "the cluster's pod network is {theirs}, and the spec's is {ours}"
        ))
    }

    fn flag(&self, name: &str) -> Option<&str> {
        self.flags.get(name)?.last().map(String::as_str)
    }

    /// `spec` with the flags that the imported data and tokens depend on. `encryption_file` is added unless the spec names one.
    ///
    /// # Errors
    /// One line for each thing in which the spec contradicts the cluster.
    pub fn adapt(
        &self,
        spec: &ValidSpec,
        encryption_file: Option<&str>,
    ) -> Result<ValidSpec, Vec<String>> {
        let mut arguments = spec.control_plane.api_server.extra_args.clone();
        let mut conflicts = Vec::new();
        if let Some((theirs, ours)) = self.version.zip(spec.control_plane.kubernetes_version)
            && theirs.minor != ours.minor
        {
            conflicts.push(format!(
                "the cluster runs Kubernetes {theirs}, and the spec names {ours}"
            ));
        }
        let ours = arguments.get(SERVICE_RANGE).cloned();
        let ours = ours.unwrap_or_else(|| spec.network.service_cidr.to_string());
        if let Some(theirs) = self.flag(SERVICE_RANGE).filter(|theirs| *theirs != ours) {
            conflicts.push(format!(
                "the cluster's Service range is {theirs}, and the spec's is {ours}"
            ));
        }
        let default_issuer = format!(
            "https://kubernetes.default.svc.{}",
            spec.network.cluster_domain
        );
        for name in CARRIED_OVER {
            let Some(all) = self.flags.get(name) else {
                continue;
            };
            // The last prefix counts; issuers and audiences add up.
            let values = if name == "etcd-prefix" {
                &all[all.len() - 1..]
            } else {
                all
            };
            let theirs = values.join(",");
            match arguments.get(name) {
                Some(ours) if theirs != *ours => {
                    conflicts.push(format!(
                        "the cluster's --{name} is {theirs}, and the spec's is {ours}"
                    ));
                }
                None if name != ISSUER || theirs != default_issuer => {
                    arguments.set(name, values.to_vec());
                }
                _ => {}
            }
        }
        if let Some(path) = encryption_file.filter(|_| !arguments.contains_key(encryption::FLAG)) {
            arguments.set(encryption::FLAG, vec![path.to_owned()]);
        }
        if !conflicts.is_empty() {
            return Err(conflicts);
        }
        let mut tree = serde_json::to_value(spec).map_err(|error| vec![error.to_string()])?;
        tree["spec"]["controlPlane"]["apiServer"]["extraArgs"] = serde_json::json!(arguments);
        ClusterSpec::parse(&tree.to_string())
            .map(|adapted| adapted.with_files_of(spec))
            .map_err(|problems| vec![problems.to_string()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adapt(tag: &str, flags: &str) -> Result<ValidSpec, Vec<String>> {
        let spec = ClusterSpec::parse(
            "{apiVersion: khactl.io/v1alpha1, kind: Cluster, metadata: {name: a}, spec: {vip: {addresses: [10.77.0.100/24]}, \
             controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}}}",
        );
        let pod = format!(
            "spec: {{containers: [{{image: 'r:5000/kube-apiserver:{tag}', command: [kube-apiserver, {flags}]}}]}}"
        );
        KubeadmPod::parse(pod.as_bytes())
            .unwrap()
            .adapt(&spec.unwrap(), Some("/e.yaml"))
    }

    #[test]
    fn an_import_keeps_the_issuer_and_the_encryption_and_adds_nothing_else() {
        let spec = adapt(
            "v1.34.1",
            "'--service-account-issuer=https://id.example', --v=9",
        )
        .unwrap();
        let arguments = &spec.control_plane.api_server.extra_args;
        assert_eq!(
            arguments.values().collect::<Vec<_>>(),
            ["/e.yaml", "https://id.example"]
        );
    }

    #[test]
    fn an_import_keeps_every_issuer_in_its_order() {
        let spec = adapt(
            "v1.34.1",
            "--service-account-issuer=b, --service-account-issuer=a",
        )
        .unwrap();
        assert_eq!(
            spec.control_plane.api_server.extra_args.all(ISSUER),
            ["b", "a"]
        );
    }

    #[test]
    fn another_minor_version_or_service_range_is_refused() {
        let conflicts = adapt("v1.33.4", "--service-cluster-ip-range=10.32.0.0/16").unwrap_err();
        assert!(
            conflicts[0].contains("v1.33.4") && conflicts[1].contains("10.32.0.0/16"),
            "{conflicts:?}"
        );
    }
}
