//! What a restore with another spec changes for the backup's nodes.

use khactl_model::spec::ValidSpec;
use khactl_model::state::ClusterState;
use khactl_plan::nodes::pools::drain_note;
use khactl_plan::spec_changes;

/// `None` if `spec` has no nodes, which has its own warning, or the same settings for them.
pub(super) fn warning(backup: &ClusterState, spec: &ValidSpec) -> Option<String> {
    let earlier = backup.readable_spec()?;
    let differences = differences(&earlier, spec)?;
    let drain = drain_note(backup, &earlier, spec);
    Some(format!(
        "compared with the backup's spec, this one {differences}; {}. To keep the backup's settings, restore without `-f`, or \
         copy them into the file",
        drain.as_deref().unwrap_or("this drains no node")
    ))
}

fn differences(earlier: &ValidSpec, spec: &ValidSpec) -> Option<String> {
    if earlier.nodes.is_none() || spec.nodes.is_none() {
        return None;
    }
    let (mut dropped, mut altered) = (Vec::new(), Vec::new());
    for change in spec_changes(earlier, spec) {
        // Each file with another content has its own warning.
        if !change.path.starts_with("spec.nodes.") || change.path == "spec.nodes.filesId" {
            continue;
        }
        if change.after.is_empty() {
            dropped.push(change.path);
        } else {
            altered.push(change.path);
        }
    }
    let mut parts = Vec::new();
    if !altered.is_empty() {
        parts.push(format!("changes {}", altered.join(", ")));
    }
    if !dropped.is_empty() {
        parts.push(format!("drops {}", dropped.join(", ")));
    }
    if earlier
        .node_files()
        .iter()
        .any(|file| dropped.contains(&file.field()))
    {
        parts.push("loses the stored content of the dropped files".to_owned());
    }
    (!parts.is_empty()).then(|| parts.join(", and "))
}

#[cfg(test)]
mod tests {
    use khactl_model::spec::ClusterSpec;

    use super::*;

    fn spec(nodes: &str) -> ValidSpec {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {nodes}}}\n"
        ))
        .unwrap()
    }

    #[test]
    fn changed_and_dropped_settings_are_named() {
        let earlier = spec("registries: {r: {username: ann, passwordFile: /p}}");
        assert_eq!(differences(&earlier, &earlier), None);
        let text = differences(&earlier, &spec("containerd: {standardPaths: true}")).unwrap();
        for part in [
            "changes spec.nodes.containerd.standardPaths",
            "drops spec.nodes.registries.r.passwordFile",
            "loses the stored content",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
