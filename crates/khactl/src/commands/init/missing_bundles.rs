//! Finds the bundles that `khactl init -f` can download: those that are missing at a path which khactl itself would choose.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use khactl_bundle::{Source, host_arch};
use khactl_model::spec::{ClusterSpec, KubernetesVersion, NodesSpec, complete_version};

use crate::commands::bundle::versions;
use crate::commands::new_spec::{Bundle, UNDECLARED_ETCD};

/// Separates the versions in the name of a second bundle for one Kubernetes release.
const ETCD: &str = "-etcd-";

/// Returns the spec with its whole Kubernetes version, and each bundle with its architecture. An invalid spec has no bundles, and the
/// agent reports its errors.
pub(super) fn of(
    text: &str,
    store: &Path,
    source: &Source,
) -> (String, Vec<(Bundle, &'static str)>) {
    let completed = complete_version(text, |path, _| {
        KubernetesVersion::parse(&control_plane(store, path, source)?.kubernetes)
    });
    let text = completed.unwrap_or_else(|| text.to_owned());
    let Ok(spec) = ClusterSpec::read_fields(&text) else {
        return (text, Vec::new());
    };
    let plane = &spec.control_plane;
    let version = plane.kubernetes_version.map(|version| version.to_string());
    let own = plane.bundle.as_deref();
    let own = own.and_then(|path| control_plane(store, path, source));
    let own = own.filter(|bundle| Some(&bundle.kubernetes) == version.as_ref());
    // `config init --etcd` records that release only in a comment, with the command that creates the bundle.
    let named = text.split_once(" --etcd ");
    let named = named.and_then(|(_, rest)| rest.split_whitespace().next());
    let own = own.filter(|bundle| {
        let default = versions::etcd(&bundle.kubernetes, &Source::Upstream);
        named.is_none_or(|etcd| etcd == bundle.etcd || Some(etcd) == default.as_deref())
    });
    let of_nodes = spec.nodes.iter().flat_map(NodesSpec::bundles);
    let of_nodes: BTreeSet<_> = of_nodes.map(Path::new).collect();
    let of_nodes = of_nodes.into_iter().filter_map(|path| nodes(store, path));
    let own = own.map(|bundle| (bundle, host_arch()));
    (text, own.into_iter().chain(of_nodes).collect())
}

/// The name of a directory that is missing in the store.
fn missing<'a>(store: &Path, path: &'a Path) -> Option<&'a str> {
    let is_missing =
        matches!(path.symlink_metadata(), Err(error) if error.kind() == ErrorKind::NotFound);
    path.file_name()?
        .to_str()
        .filter(|_| is_missing && path.parent() == Some(store))
}

/// For `v1.34.3` or `v1.34.3-etcd-3.6.7`.
fn control_plane(store: &Path, path: &str, source: &Source) -> Option<Bundle> {
    let name = missing(store, Path::new(path))?;
    let (kubernetes, etcd) = match name.split_once(ETCD) {
        Some((kubernetes, etcd)) => {
            KubernetesVersion::parse(&format!("v{etcd}"))?;
            (kubernetes, Some(etcd.to_owned()))
        }
        None => (name, versions::etcd(name, source)),
    };
    Some(Bundle {
        path: store.join(name),
        kubernetes: KubernetesVersion::parse(kubernetes)?.to_string(),
        etcd: etcd.unwrap_or_else(|| UNDECLARED_ETCD.to_owned()),
        present: false,
    })
}

/// For `nodes-v1.34.3` or `nodes-v1.34.3-arm64`.
fn nodes(store: &Path, path: &Path) -> Option<(Bundle, &'static str)> {
    let name = missing(store, path)?;
    let rest = name.strip_prefix("nodes-")?;
    let (kubernetes, arch) = ["amd64", "arm64"]
        .into_iter()
        .find_map(|arch| Some((rest.strip_suffix(arch)?.strip_suffix('-')?, arch)))
        .unwrap_or((rest, host_arch()));
    let bundle = Bundle {
        path: store.join(name),
        kubernetes: KubernetesVersion::parse(kubernetes)?.to_string(),
        etcd: String::new(),
        present: false,
    };
    Some((bundle, arch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_bundle_at_a_default_path_is_downloaded() {
        let store = tempfile::tempdir().unwrap();
        std::fs::create_dir(store.path().join("v1.33.4")).unwrap();
        let wanted = |version: &str, bundle: &str, nodes: &str| {
            let text = format!(
                "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: 10.77.0.100\n  \
                 controlPlane: {{kubernetesVersion: {version}, bundle: {bundle}}}\n  {nodes}\n"
            );
            let text = text.replace("STORE", store.path().to_str().unwrap());
            let (_, missing) = of(&text, store.path(), &Source::Upstream);
            let shown = missing.iter().map(|(bundle, arch)| {
                let arch = arch.replace(host_arch(), "own");
                format!("{} {} {arch}", bundle.kubernetes, bundle.etcd)
            });
            shown.collect::<Vec<_>>().join(", ")
        };
        for (version, bundle, expected) in [
            ("v1.34.3", "STORE/v1.34.3", "v1.34.3 3.5.37 own"),
            ("v1.34", "STORE/v1.34.3/", "v1.34.3 3.5.37 own"),
            ("v1.34.3", "STORE/v1.34.3-etcd-3.6.7", "v1.34.3 3.6.7 own"),
            ("v1.33.4", "STORE/v1.33.4", ""),
            ("v1.34.4", "STORE/v1.34.3", ""),
            ("v1.34.3", "STORE/mine", ""),
            ("v1.34.3", "STORE/other/v1.34.3", ""),
            ("latest", "STORE/v1.34.3", ""),
        ] {
            assert_eq!(wanted(version, bundle, ""), expected, "{version} {bundle}");
        }
        for (etcd, expected) in [("3.5.37", "v1.34.3 3.5.37 own"), ("3.6.7", "")] {
            let comment = format!("# khactl bundle create --etcd {etcd} --out a");
            assert_eq!(wanted("v1.34.3", "STORE/v1.34.3", &comment), expected);
        }
        let other = if host_arch() == "arm64" {
            "amd64"
        } else {
            "arm64"
        };
        let nodes = format!(
            "nodes: {{bundle: STORE/nodes-v1.33.4, pools: {{a: {{bundle: STORE/nodes-v1.33.4}}, b: {{bundle: STORE/nodes-v1.33.4-{other}}}}}}}"
        );
        assert_eq!(
            wanted("v1.33.4", "STORE/v1.33.4", &nodes),
            format!("v1.33.4  own, v1.33.4  {other}")
        );
    }
}
