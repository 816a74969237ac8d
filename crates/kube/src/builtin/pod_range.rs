//! Publishes the pod range where Calico looks for it: in `kubeadm-config`. It grants no permission.

use http::Method;
use khactl_model::spec::{ClusterSpec, PodNetwork};

use super::objects::SYSTEM;
use super::{KUBEADM, kubeadm};
use crate::node::{self, Node};
use crate::reconcile::{CREATED, SET};
use crate::{Api, ApiError};

/// Creates the ConfigMap for a network plug-in that is yet to be installed. One that already works may have another range, and
/// Calico's operator would reject its own configuration.
///
/// The object has the marks of [`KUBEADM`], so that set takes it over with the first worker token. Until then,
/// [`super::imported::update`] keeps it current.
pub async fn publish(api: &Api, spec: &ClusterSpec) -> Result<(), ApiError> {
    let needs_plugin = spec.nodes.as_ref().map(|nodes| nodes.network) == Some(PodNetwork::None);
    let version = spec.control_plane.kubernetes_version;
    let Some(version) = version.filter(|_| needs_plugin) else {
        return Ok(());
    };
    let collection = format!("/api/v1/namespaces/{SYSTEM}/configmaps");
    let path = format!("{collection}/kubeadm-config");
    if api.find::<serde_json::Value>(&path).await?.is_some()
        || node::list(api).await?.iter().any(Node::counts_for_spread)
    {
        return Ok(());
    }
    let mut object = kubeadm::configuration(spec, version);
    object["metadata"]["annotations"][SET] = KUBEADM.into();
    object["metadata"]["annotations"][CREATED] = "true".into();
    api.write(Method::POST, &collection, &object).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{fake, fixtures};

    #[tokio::test]
    async fn only_a_cluster_that_still_needs_a_plugin_gets_the_object() {
        for (network, ready, exists, created) in [
            ("none", "False", false, true),
            ("none", "True", false, false),
            ("none", "Unknown", false, false),
            ("none", "False", true, false),
            ("builtin", "False", false, false),
        ] {
            let (api, server) = fake::start();
            let node = json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}});
            {
                let mut server = server.lock().unwrap();
                server.put("/api/v1/nodes", json!({"metadata": {}, "items": [node]}));
                if exists {
                    let path = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config";
                    server.put(path, json!({}));
                }
            }
            let nodes = format!("nodes: {{bundle: /n, network: {network}}}");
            // The fake server rejects every POST.
            let result = publish(&api, &fixtures::spec("v1.34.3", "", &nodes)).await;
            let server = server.lock().unwrap();
            let posted = server.requests.iter().any(|line| line.starts_with("POST"));
            assert_eq!((posted, result.is_err()), (created, created), "{ready}");
        }
    }

    /// Calico does not parse the YAML.
    #[test]
    fn the_ranges_are_one_unquoted_line() {
        let network =
            "network: {podCidr: '10.9.0.0/16,fd44::/56', serviceCidr: '10.96.0.0/12,fd96::/108'}";
        let spec = fixtures::spec("v1.34.3", "", network);
        let version = spec.control_plane.kubernetes_version.unwrap();
        let object = kubeadm::configuration(&spec, version);
        let text = object["data"]["ClusterConfiguration"].as_str().unwrap();
        assert!(
            text.contains("podSubnet: 10.9.0.0/16,fd44::/56\n"),
            "{text}"
        );
    }
}
