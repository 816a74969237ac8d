//! Lets `kubernetesVersion` name only a minor version, such as `v1.36`. It then means the release in the bundle.

use super::KubernetesVersion;
use super::tree::Tree;

/// Returns the text with the whole version, if it names the minor version of the release that `release_of` returns. That gets the
/// bundle's path and the minor version's first release. Every other value keeps its line.
pub fn complete_version(
    text: &str,
    release_of: impl FnOnce(&str, KubernetesVersion) -> Option<KubernetesVersion>,
) -> Option<String> {
    let root = Tree::read(text).root?;
    let plane = root.field("spec")?.field("controlPlane")?;
    let node = plane.field("kubernetesVersion")?;
    let written = node.text()?;
    let first =
        KubernetesVersion::parse(&format!("v{}.0", written.trim_start_matches(['v', 'V'])))?;
    let release = release_of(plane.field("bundle")?.text()?, first)
        .filter(|found| (found.major, found.minor) == (first.major, first.minor))?;
    let mut lines: Vec<String> = text.split_inclusive('\n').map(str::to_owned).collect();
    let line = lines.get_mut(node.position.line - 1)?;
    let (column, _) = line.char_indices().nth(node.position.column - 1)?;
    let start = column + line[column..].find(written)?;
    line.replace_range(start..start + written.len(), &release.to_string());
    Some(lines.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bundles_own_minor_version_is_completed() {
        let text = |version: &str| {
            format!("spec:\n  controlPlane: {{bundle: /v1.36, kubernetesVersion: {version}}}\n")
        };
        let complete = |version: &str| {
            complete_version(&text(version), |bundle, _| {
                KubernetesVersion::parse("v1.36.7").filter(|_| bundle == "/v1.36")
            })
        };
        assert_eq!(complete("v1.36"), Some(text("v1.36.7")));
        assert_eq!(complete("'1.36'"), Some(text("'v1.36.7'")));
        for version in ["v1.35", "v1.36.2", "stable"] {
            assert_eq!(complete(version), None, "{version}");
        }
    }
}
