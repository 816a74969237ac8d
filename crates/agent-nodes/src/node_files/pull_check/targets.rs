//! The servers that containerd would call, each with the settings that it would use.

use std::collections::BTreeSet;
use std::net::IpAddr;

use khactl_model::nodes::{Proxy, Pulls, Registry, Secret};
use khactl_model::spec::{ClusterSpec, split_url};
use reqwest::Url;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The URL includes the login.
    Proxy(Secret),
    Registry(Box<Server>),
}

/// A registry or a mirror.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Server {
    /// The root of its API.
    pub(super) url: Url,
    /// The entry with this server's own name, without mirrors.
    pub(super) settings: Registry,
    pub(super) proxy: Proxy,
}

impl Target {
    /// For messages. It has no login.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Proxy(url) => {
                let (authority, _) = split_url(&url.0);
                let host = authority.rsplit('@').next().unwrap_or_default();
                format!("proxy {host}")
            }
            Self::Registry(server) => format!("registry {}", server.url.authority()),
        }
    }
}

pub(super) fn of(spec: &ClusterSpec, pulls: &Pulls) -> Vec<Target> {
    let proxy = pulls.proxy.clone().unwrap_or_default();
    let proxies = proxy.https.iter().chain(&proxy.http);
    let mut targets: Vec<_> = proxies.cloned().map(Target::Proxy).collect();
    targets.dedup();
    let settings_of = |name: &str| Registry {
        mirrors: Vec::new(),
        ..pulls.registries.get(name).cloned().unwrap_or_default()
    };
    let listed = pulls.registries.values().flat_map(|one| &one.mirrors);
    let single = spec
        .nodes
        .iter()
        .flat_map(|nodes| nodes.registry_mirrors.values());
    let mirrors: BTreeSet<_> = listed.chain(single).map(|url| api_root(url)).collect();
    let mut servers = Vec::new();
    for url in &mirrors {
        servers.push((url.clone(), settings_of(split_url(url).0)));
    }
    for name in pulls.registries.keys() {
        let settings = settings_of(name);
        let is_mirror = mirrors.iter().any(|url| split_url(url).0 == name);
        if !is_mirror && settings != Registry::default() {
            let host = if name == "docker.io" {
                "registry-1.docker.io"
            } else {
                name.as_str()
            };
            servers.push((format!("https://{host}/v2/"), settings));
        }
    }
    for (text, settings) in servers {
        // A node's loopback address is not this member's.
        if let Some(url) = Url::parse(&text).ok().filter(|url| !is_loopback(url)) {
            let proxy = proxy.clone();
            targets.push(Target::Registry(Box::new(Server {
                url,
                settings,
                proxy,
            })));
        }
    }
    targets
}

/// A mirror's URL up to `/v2/`. What follows is a part of the repositories' names.
fn api_root(mirror: &str) -> String {
    let (_, path) = split_url(mirror);
    let origin = mirror[..mirror.len() - path.len()].trim_end_matches('/');
    let prefix = path
        .split('/')
        .filter(|part| !part.is_empty())
        .take_while(|part| *part != "v2");
    let parts: Vec<_> = [origin].into_iter().chain(prefix).chain(["v2/"]).collect();
    parts.join("/")
}

fn address_of(url: &Url) -> Option<IpAddr> {
    url.host_str()?.trim_matches(['[', ']']).parse().ok()
}

fn is_loopback(url: &Url) -> bool {
    url.host_str() == Some("localhost") || address_of(url).is_some_and(|own| own.is_loopback())
}

/// The proxy that containerd chooses. Its rules for `noProxy` differ from those of reqwest.
pub(super) fn proxy_for(proxy: &Proxy, url: &Url) -> Option<String> {
    let chosen = if url.scheme() == "https" {
        &proxy.https
    } else {
        &proxy.http
    };
    let is_direct = proxy.no_proxy.iter().any(|entry| exempts(entry, url));
    chosen
        .as_ref()
        .filter(|_| !is_direct)
        .map(|secret| secret.0.clone())
}

fn exempts(entry: &str, url: &Url) -> bool {
    if let Some((network, prefix)) = entry.split_once('/') {
        let shared_bits = match (network.parse::<IpAddr>(), address_of(url)) {
            (Ok(IpAddr::V4(a)), Some(IpAddr::V4(b))) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (Ok(IpAddr::V6(a)), Some(IpAddr::V6(b))) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        return prefix.parse::<u32>().is_ok_and(|bits| bits <= shared_bits);
    }
    if let Ok(address) = entry.parse::<IpAddr>() {
        return address_of(url) == Some(address);
    }
    let host = url.host_str().unwrap_or_default();
    let with_port = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());
    let name = entry.trim_start_matches('*').to_ascii_lowercase();
    let domain = format!(".{}", name.trim_start_matches('.'));
    let covers = |given: &str| given == name || given.ends_with(&domain);
    entry == "*" || covers(host) || covers(&with_port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_has_only_its_own_login() {
        let spec = ClusterSpec::parse(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: a}\nspec:\n  vip: {addresses: [10.77.0.100/24]}\n  \
             controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}\n  nodes: {bundle: /n, \
             proxy: {https: 'http://p.test:1', http: 'http://p.test:1', username: eve, passwordFile: /p}, registries: {\
             docker.io: {mirrors: ['https://m.test/v2/hub', 'http://o.test/a', 'http://localhost:1'], username: ann, passwordFile: /p}, \
             r.test: {mirrors: ['https://m.test']}, m.test: {username: bob, passwordFile: /p}}}\n",
        )
        .unwrap();
        let files = spec.node_files().into_iter();
        let contents = files.map(|file| (file.field(), Secret("c4n@ry".to_owned())));
        let pulls = khactl_plan::nodes::pulls(&spec, &contents.collect());
        let describe = |target: &Target| match target {
            Target::Proxy(_) => target.name(),
            Target::Registry(server) => {
                let user = server.settings.login.as_ref().map_or("-", |login| &login.0);
                format!("{} {user}", server.url)
            }
        };
        assert_eq!(
            of(&spec, &pulls).iter().map(describe).collect::<Vec<_>>(),
            [
                "proxy p.test:1",
                "http://o.test/a/v2/ -",
                "https://m.test/v2/ bob",
                "https://registry-1.docker.io/v2/ ann"
            ]
        );
    }

    #[test]
    fn exceptions_follow_the_rules_of_containerd() {
        for (entry, host, expected) in [
            ("*", "a.test", true),
            ("A.test", "a.test", true),
            ("a.test", "b.a.test:1", true),
            ("a.test", "ba.test", false),
            (".a.test", "a.test", false),
            ("*.a.test", "b.a.test", true),
            ("a.test:443", "a.test", true),
            ("a.test:1", "a.test", false),
            ("10.0.0.0/8", "10.1.2.3:1", true),
            ("10.0.0.0/16", "10.1.2.3", false),
            ("fd00::1", "[fd00::1]:1", true),
        ] {
            let url = Url::parse(&format!("https://{host}")).unwrap();
            assert_eq!(exempts(entry, &url), expected, "{entry} {host}");
        }
    }
}
