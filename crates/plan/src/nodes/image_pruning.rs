//! `spec.nodes.pruneImages`: the kubelet deletes unused images before they take the space of the
//! built-in backup and of the trash, which both yield before its default threshold of 85 %.
//!
//! The figures are part of a node's configuration, so other figures would drain every node.

use khactl_model::nodes::NodeConfig;

/// The kubelet's field, its flag, and the disk usage in percent. A backup leaves up to a quarter of
/// the disk free. The 5 % between that and the high threshold are for the images that are pulled
/// between two collections.
const THRESHOLDS: [(&str, &str, u64); 2] = [
    (
        "imageGCHighThresholdPercent",
        "--image-gc-high-threshold=",
        70,
    ),
    (
        "imageGCLowThresholdPercent",
        "--image-gc-low-threshold=",
        65,
    ),
];

/// The kubelet refuses thresholds that contradict each other, so one in the spec replaces both.
pub(super) fn apply(config: &mut NodeConfig) {
    let is_configured = THRESHOLDS.iter().any(|(field, flag, _)| {
        config.kubelet.contains_key(*field)
            || config.kubelet_args.iter().any(|arg| arg.starts_with(*flag))
    });
    if !is_configured {
        let settings = THRESHOLDS.map(|(field, _, percent)| (field.to_owned(), percent.into()));
        config.kubelet.extend(settings);
    }
}

#[cfg(test)]
mod tests {
    use khactl_model::spec::{ClusterSpec, ValidSpec};

    use crate::nodes::causes_rollout;

    fn spec(nodes: &str, kubelet: &str) -> ValidSpec {
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  \
             vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  \
             nodes: {{bundle: /n, {nodes}}}\n  addons: {{kubelet: {{config: {{{kubelet}}}}}}}\n"
        );
        ClusterSpec::parse(&text).unwrap()
    }

    #[test]
    fn nothing_changes_if_the_field_is_off_or_the_spec_has_a_threshold() {
        let flag = "kubelet: {extraArgs: {image-gc-high-threshold: '60'}}";
        for (value, nodes, kubelet) in [
            (false, "", ""),
            (true, "", "imageGCLowThresholdPercent: 75"),
            (true, "", "imageGCHighThresholdPercent: 90"),
            (true, flag, ""),
        ] {
            let next = spec(&format!("pruneImages: {value}, {nodes}"), kubelet);
            assert!(!causes_rollout(&spec(nodes, kubelet), &next), "{kubelet}");
        }
    }
}
