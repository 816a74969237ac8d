//! Adjusts the spec from which an add-on is rendered to the objects that its set already has.

use khactl_model::spec::ClusterSpec;
use serde_json::Value;

use super::{
    COREDNS, KUBE_PROXY, LOCAL_STORAGE, METRICS_SERVER, NETWORK_POLICY, addon_objects, image_of,
};

/// What kube-proxy uses on Linux when its configuration names no mode. Kubernetes is going to change that default.
const PROXY_MODE: &str = "iptables";

/// Whether the spec asks for another image than the stored set has.
pub fn changes_image(name: &str, spec: &ClusterSpec, stored: &[Value]) -> bool {
    let images = image_of(stored).zip(image_of(&addon_objects(name, spec)));
    images.is_some_and(|(present, wanted)| present != wanted)
}

/// Pins the add-on to the image of its stored set. Its other settings still follow the spec.
pub fn keep_image(name: &str, spec: &mut ClusterSpec, stored: &[Value]) {
    let addons = &mut spec.addons;
    let image = match name {
        COREDNS => addons.coredns.as_mut().map(|addon| &mut addon.image),
        KUBE_PROXY => addons.kube_proxy.as_mut().map(|addon| &mut addon.image),
        METRICS_SERVER => addons.metrics_server.as_mut().map(|addon| &mut addon.image),
        LOCAL_STORAGE => addons.local_storage.as_mut().map(|addon| &mut addon.image),
        NETWORK_POLICY => addons.network_policy.as_mut().map(|addon| &mut addon.image),
        _ => None,
    };
    if let Some(image) = image {
        *image = image_of(stored);
    }
}

/// Names kube-proxy's mode if the spec leaves it open. A stored set without one gets it when its Pods restart for another reason.
pub fn pin_proxy_mode(spec: &mut ClusterSpec, stored: &[Value]) {
    let open = addon_objects(KUBE_PROXY, spec);
    let mut of_pods = stored
        .iter()
        .filter(|object| object["kind"] == "ConfigMap" || object["kind"] == "DaemonSet");
    let is_unchanged = !stored.is_empty() && of_pods.all(|object| open.contains(object));
    if let Some(addon) = spec.addons.kube_proxy.as_mut().filter(|_| !is_unchanged)
        && addon.config.get("mode").is_none_or(|mode| mode == "")
    {
        addon.config.insert("mode".to_owned(), PROXY_MODE.into());
    }
}

/// A stored set with the former default Corefile gets the present one only when its Pods restart for another reason.
pub fn keep_corefile(spec: &mut ClusterSpec, stored: &[Value]) {
    let (text, mut former) = (super::coredns::former_corefile(spec), spec.clone());
    if let Some(addon) = &mut former.addons.coredns {
        addon.corefile.get_or_insert(text);
    }
    // The template has the Corefile's hash, and differs from the second Node on.
    let template = |objects: &[Value]| {
        let mut objects = objects.iter();
        objects.find_map(|object| object.pointer("/spec/template").cloned())
    };
    let is_unchanged = [0, 2].into_iter().any(|nodes| {
        let inputs = super::Inputs {
            spec: &former,
            ca_pem: "",
            nodes,
        };
        template(&super::objects_of(COREDNS, &inputs)) == template(stored)
    });
    if is_unchanged {
        *spec = former;
    }
}

#[cfg(test)]
mod tests {
    use khactl_model::manifests::Manifests;

    use super::*;
    use crate::builtin::{Inputs, render};
    use crate::fixtures;
    use crate::manifest::unpack;

    fn spec(version: &str, control_plane: &str, rest: &str) -> ClusterSpec {
        ClusterSpec::clone(&fixtures::spec(version, control_plane, rest))
    }

    fn store(name: &str, spec: &ClusterSpec) -> Vec<Value> {
        let inputs = Inputs {
            spec,
            ca_pem: "CA",
            nodes: 2,
        };
        unpack(
            render(name, &inputs, &Manifests::default())
                .unwrap()
                .package
                .bytes,
        )
        .unwrap()
    }

    #[test]
    fn the_corefile_changes_only_when_the_pods_start_or_restart_anyway() {
        let dns = |version: &str| spec(version, "", "addons: {coredns: {}}");
        let kept = |mut spec: ClusterSpec, stored: &[Value]| {
            keep_corefile(&mut spec, stored);
            store(COREDNS, &spec)
        };
        let mut old = dns("v1.30.1");
        let text = crate::builtin::coredns::former_corefile(&old);
        old.addons.coredns.as_mut().unwrap().corefile = Some(text);
        let (released, present) = (store(COREDNS, &old), store(COREDNS, &dns("v1.34.3")));
        assert_eq!(kept(dns("v1.30.1"), &released), released);
        for stored in [&released, &present, &Vec::new()] {
            assert_eq!(kept(dns("v1.34.3"), stored), present);
        }
    }

    #[test]
    fn a_kept_image_holds_back_no_other_setting() {
        let both = "addons: {coredns: {}, kubeProxy: {}, metricsServer: {}}";
        let changed = "addons: {coredns: {replicas: 3}, kubeProxy: {config: {mode: nftables}}, metricsServer: {replicas: 1}}";
        for name in [COREDNS, KUBE_PROXY, METRICS_SERVER] {
            let stored = store(name, &spec("v1.30.1", "", both));
            let mut next = spec("v1.34.3", "", changed);
            assert!(changes_image(name, &next, &stored), "{name}");
            assert!(!changes_image(name, &next, &[]));
            assert!(!changes_image(name, &spec("v1.34.3", "", ""), &stored));
            keep_image(name, &mut next, &stored);
            assert_eq!(
                store(name, &next),
                store(name, &spec("v1.30.1", "", changed))
            );
        }
    }

    #[test]
    fn the_mode_is_written_only_when_the_pods_start_or_restart_anyway() {
        let proxy = |version: &str, config: &str| {
            spec(
                version,
                "",
                &format!("addons: {{kubeProxy: {{config: {config}}}}}"),
            )
        };
        let pinned = |mut spec: ClusterSpec, stored: &[Value]| {
            pin_proxy_mode(&mut spec, stored);
            store(KUBE_PROXY, &spec)
        };
        let explicit = store(KUBE_PROXY, &proxy("v1.34.3", "{mode: iptables}"));
        for config in ["{}", "{mode: ''}"] {
            let released = store(KUBE_PROXY, &proxy("v1.34.2", config));
            assert_eq!(pinned(proxy("v1.34.2", config), &released), released);
            for stored in [&released, &explicit, &Vec::new()] {
                assert_eq!(pinned(proxy("v1.34.3", config), stored), explicit);
            }
        }
        for config in ["{mode: nftables}", "{mode: null}"] {
            let own = proxy("v1.34.3", config);
            assert_eq!(pinned(own.clone(), &[]), store(KUBE_PROXY, &own));
        }
    }
}
