//! What the nodes need to pull images, from the spec and the contents of its files.

use khactl_model::nodes::{Proxy, Pulls, Registry, Secret};
use khactl_model::spec::{
    ANY_REGISTRY, ClusterSpec, NodeFileContents, NodeFileKind, ProxySpec, RegistrySpec,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub fn pulls(spec: &ClusterSpec, contents: &NodeFileContents) -> Pulls {
    let Some(nodes) = &spec.nodes else {
        return Pulls::default();
    };
    let entries = nodes.registries.iter();
    Pulls {
        registries: entries
            .map(|(name, entry)| (directory(name).to_owned(), registry(name, entry, contents)))
            .collect(),
        proxy: nodes.proxy.as_ref().map(|one| proxy(spec, one, contents)),
    }
}

/// Nodes of every version use an entry's name as its directory, and containerd falls back to the directory `_default`.
fn directory(name: &str) -> &str {
    if name == ANY_REGISTRY {
        "_default"
    } else {
        name
    }
}

fn registry(name: &str, entry: &RegistrySpec, contents: &NodeFileContents) -> Registry {
    let content = |kind: NodeFileKind| contents.get(&kind.field(Some(name)));
    let client = content(NodeFileKind::Certificate).zip(content(NodeFileKind::Key));
    let password = content(NodeFileKind::Password).cloned();
    Registry {
        mirrors: entry.mirrors.clone(),
        ca_pem: content(NodeFileKind::Ca).map(|pem| pem.0.clone()),
        client_pem: client
            .map(|(certificate, key)| Secret(format!("{}\n{}\n", certificate.0, key.0))),
        login: entry.username.clone().zip(password),
    }
}

fn proxy(spec: &ClusterSpec, given: &ProxySpec, contents: &NodeFileContents) -> Proxy {
    let password = contents.get(&NodeFileKind::Password.field(None));
    let login = given.username.as_ref().zip(password);
    let login = login.map_or_else(String::new, |(user, password)| {
        format!(
            "{}:{}@",
            percent_encoded(user),
            percent_encoded(&password.0)
        )
    });
    let with_login = |url: &String| Secret(url.replacen("://", &format!("://{login}"), 1));
    Proxy {
        http: given.http.as_ref().map(with_login),
        https: given.https.as_ref().map(with_login),
        no_proxy: [given.no_proxy.clone(), own_destinations(spec)].concat(),
    }
}

/// The other hosts' addresses are left out, because every join would then restart containerd on all nodes.
fn own_destinations(spec: &ClusterSpec) -> Vec<String> {
    let mut found = Vec::from(["localhost", "127.0.0.1", "::1", ".svc"].map(str::to_owned));
    found.push(format!(".{}", spec.network.cluster_domain));
    let vips = spec.vip.addresses.iter();
    found.extend(vips.map(|vip| vip.address().to_string()));
    found.extend(spec.endpoint.iter().map(|endpoint| endpoint.host.clone()));
    for networks in [spec.effective_pod_cidr(), spec.effective_service_cidr()] {
        found.extend(networks.ranges().map(|range| range.to_string()));
    }
    found
}

fn percent_encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(nodes: &str) -> Pulls {
        let spec = ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             endpoint: api.test\n  controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {nodes}}}\n"
        ))
        .unwrap();
        let files = spec.node_files().into_iter();
        let contents = files.map(|file| (file.field(), Secret(format!("c4nary{}", file.path))));
        pulls(&spec, &contents.collect())
    }

    #[test]
    fn a_registry_gets_only_its_own_files() {
        let found = of(
            "registries: {a: {mirrors: ['https://b'], username: ann, passwordFile: /a}, b: {certFile: /c, keyFile: /k}}",
        );
        let (a, b) = (&found.registries["a"], &found.registries["b"]);
        assert_eq!(a.login, Some(("ann".into(), Secret("c4nary/a".into()))));
        assert_eq!(b.client_pem, Some(Secret("c4nary/c\nc4nary/k\n".into())));
        assert!(a.client_pem.is_none() && b.login.is_none() && found.proxy.is_none());
        assert!(!format!("{found:?}").contains("c4nary"));
    }

    #[test]
    fn nodes_get_the_entry_for_all_registries_under_the_name_that_containerd_reads() {
        let found = of("registries: {'*': {mirrors: ['https://m']}}");
        assert_eq!(found.registries.len(), 1);
        assert_eq!(found.registries["_default"].mirrors, ["https://m"]);
    }

    #[test]
    fn the_proxy_has_its_login_and_is_bypassed_inside_the_cluster() {
        let found = of(
            "proxy: {https: 'http://p:3128', noProxy: [.a], username: 'x@y', passwordFile: '/ ü'}",
        );
        assert!(!format!("{found:?}").contains("c4nary"));
        let proxy = found.proxy.unwrap();
        assert_eq!(proxy.http, None);
        assert_eq!(
            proxy.https.unwrap().0,
            "http://x%40y:c4nary%2F%20%C3%BC@p:3128"
        );
        assert_eq!(
            proxy.no_proxy.join(","),
            ".a,localhost,127.0.0.1,::1,.svc,.cluster.local,10.77.0.100,api.test,10.244.0.0/16,10.96.0.0/12"
        );
    }
}
