use khactl_model::spec::{ClusterSpec, ValidSpec};

use crate::nodes::{causes_rollout, config};

const BALANCER: &str = "endpoint: api.example.org";

fn spec(entrance: &str, nodes: &str) -> ValidSpec {
    let text = format!(
        "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  {entrance}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {nodes}}}\n"
    );
    ClusterSpec::parse(&text).unwrap()
}

#[test]
fn only_turning_it_on_updates_the_nodes() {
    let [unset, off, on] =
        ["", "apiKeepalive: false", "apiKeepalive: true"].map(|line| spec(BALANCER, line));
    // The ID of a node's configuration is a digest of this JSON.
    let sent = |spec: &ValidSpec| serde_json::json!(config(spec, "digest", "v1.34.3"));
    assert!(sent(&unset).get("api_keepalive").is_none());
    assert_eq!(sent(&on)["api_keepalive"], true);
    assert!(causes_rollout(&unset, &on) && !causes_rollout(&unset, &off));
    assert!(unset.with_defaults_of(&on).has_api_keepalive());
}
