//! Points to patch releases that are newer than an upgrade's target. khactl knows those that preceded its own release.

use khactl_model::releases::{DEFAULT_COREDNS, DEFAULT_COREDNS_SINCE, ETCD, Minor};
use khactl_model::spec::{ClusterSpec, KubernetesVersion};
use khactl_model::state::Release;

use crate::version::numbers;

/// The warnings about Kubernetes, etcd and CoreDNS.
pub fn warnings(to: &Release, spec: &ClusterSpec) -> Vec<String> {
    let etcd = ETCD.iter().find_map(|row| {
        newer(
            &to.bundle,
            "etcd",
            &to.etcd,
            &format!("3.{}.{}", row.number, row.newest),
        )
    });
    let row = Minor::nearest_to(&to.kubernetes);
    let newest = format!("v1.{}.{}", row.number, row.patch);
    let kubernetes = newer(&to.bundle, "Kubernetes", &to.kubernetes, &newest);
    [kubernetes, etcd, coredns(to, spec)]
        .into_iter()
        .flatten()
        .collect()
}

/// A warning if `newest` is a later patch release of the minor version of `found`. In lower case, `name` is the option of
/// `khactl bundle create` that selects it.
pub fn newer(bundle: &str, name: &str, found: &str, newest: &str) -> Option<String> {
    let (old, new) = (numbers(found)?, numbers(newest)?);
    ((old.0, old.1) == (new.0, new.1) && old < new).then(|| {
        format!(
            "{bundle} has {name} {found}, and a newer patch release exists; create a bundle with `--{} {newest}` or later",
            name.to_lowercase()
        )
    })
}

fn coredns(to: &Release, spec: &ClusterSpec) -> Option<String> {
    let addon = spec
        .addons
        .coredns
        .as_ref()
        .filter(|addon| addon.enabled && addon.image.is_none())?;
    let version = KubernetesVersion::parse(&to.kubernetes)?;
    let tag = addon.tag(version);
    (version.minor >= DEFAULT_COREDNS_SINCE && numbers(tag) < numbers(DEFAULT_COREDNS)).then(|| {
        format!("CoreDNS {tag} lacks security fixes; set `minVersion: {DEFAULT_COREDNS}` under spec.addons.coredns, which replaces its Pods")
    })
}

#[cfg(test)]
mod tests {
    use khactl_model::releases::{DEFAULT_ETCD, DEFAULT_KUBERNETES};
    use khactl_model::spec::ValidSpec;

    use super::*;

    fn yaml(coredns: &str) -> String {
        format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  addons: {{coredns: {{{coredns}}}}}\n"
        )
    }

    fn spec(coredns: &str) -> ValidSpec {
        ClusterSpec::parse(&yaml(coredns)).unwrap()
    }

    fn warned(kubernetes: &str, etcd: &str, coredns: &str) -> String {
        let to = Release {
            bundle: "/b".to_owned(),
            kubernetes: kubernetes.to_owned(),
            etcd: etcd.to_owned(),
        };
        warnings(&to, &spec(coredns)).join("\n")
    }

    #[test]
    fn only_a_later_patch_release_of_the_same_minor_version_is_named() {
        let current = format!("minVersion: {DEFAULT_COREDNS}");
        let old = warned("v1.36.3", "v3.6.9", "");
        for advice in [
            &format!("--kubernetes {DEFAULT_KUBERNETES}"),
            &format!("--etcd {DEFAULT_ETCD}"),
            &current,
        ] {
            assert!(old.contains(advice), "{old}");
        }
        assert_eq!(warned(DEFAULT_KUBERNETES, DEFAULT_ETCD, &current), "");
        assert_eq!(warned("v1.34.99", "3.5.99", "image: own"), "");
        assert_eq!(warned("v1.99.0", "unknown", "enabled: false"), "");
        assert_eq!(warned("v1.20.15", "3.4.16", ""), "");
        assert_eq!(newer("/n", "containerd", "2.1.9", "2.3.7"), None);
    }

    #[test]
    fn a_minimum_version_never_holds_coredns_back() {
        let tag = |spec: ValidSpec, kubernetes| {
            let version = KubernetesVersion::parse(kubernetes).unwrap();
            spec.addons
                .coredns
                .as_ref()
                .unwrap()
                .tag(version)
                .to_owned()
        };
        let raised = || spec("minVersion: 1.12.10");
        assert_eq!(tag(spec(""), "v1.34.13"), "v1.12.1");
        assert_eq!(tag(raised(), "v1.34.13"), "v1.12.10");
        assert_eq!(tag(raised(), "v1.35.0"), "v1.13.1");
        assert_eq!(
            tag(spec("").with_addon_versions_of(&raised()), "v1.34.13"),
            "v1.12.10"
        );
        assert!(ClusterSpec::parse(&yaml("minVersion: latest")).is_err());
    }
}
