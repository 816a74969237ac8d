//! Chooses the proxy for a source. ureq's own choice prefers `ALL_PROXY`, and knows no domains or networks in `NO_PROXY`.

use std::net::IpAddr;

use ipnet::IpNet;
use ureq::http::Uri;
use ureq::{Proxy, ProxyBuilder, ProxyProtocol};

use crate::error::BundleError;
use crate::source::Source;

/// In order of preference for HTTPS. Plain HTTP uses the reverse order.
const VARIABLES: [[&str; 2]; 3] = [
    ["HTTPS_PROXY", "https_proxy"],
    ["ALL_PROXY", "all_proxy"],
    ["HTTP_PROXY", "http_proxy"],
];

/// Returns the proxy even if the mirror bypasses it, because a redirect may lead to a site that does not.
pub(super) fn choose(
    source: &Source,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<Proxy>, BundleError> {
    let first_set = |names: &[&'static str]| {
        names.iter().find_map(|&name| {
            let value = variable(name).filter(|value| !value.is_empty())?;
            Some((name, value))
        })
    };
    let mirror = match source {
        Source::Mirror(site) => site.parse::<Uri>().ok(),
        _ => None,
    };
    let mut order = VARIABLES;
    if mirror.as_ref().and_then(Uri::scheme_str) == Some("http") {
        order.reverse();
    }
    let Some((name, url)) = first_set(order.as_flattened()) else {
        return Ok(None);
    };
    let (_, list) = first_set(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let direct = patterns(&list, mirror.as_ref());
    let bypassed = mirror.is_some_and(|mirror| {
        let matcher = excluding(ProxyProtocol::Http, &direct).build();
        matcher.is_ok_and(|matcher| matcher.is_no_proxy(&mirror))
    });
    match parse(name, &url, &direct) {
        Err(_) if bypassed => Ok(None),
        parsed => parsed.map(Some),
    }
}

/// Validates a proxy. Errors omit its URL, which may contain a password.
pub(super) fn parse(
    what: &'static str,
    url: &str,
    direct: &[String],
) -> Result<Proxy, BundleError> {
    let refused = |value: &str| BundleError::Argument {
        what,
        value: value.to_owned(),
        advice: "write it as http://proxy.example.org:3128; the proxy has to allow CONNECT",
    };
    let proxy = Proxy::new(url).map_err(|_| refused("…"))?;
    let protocol = proxy.protocol();
    if !matches!(protocol, ProxyProtocol::Http | ProxyProtocol::Https) {
        return Err(refused(&protocol.to_string()));
    }
    let mut builder = excluding(protocol, direct)
        .host(proxy.host())
        .port(proxy.port());
    if let Some(username) = proxy.username() {
        builder = builder.username(username);
    }
    if let Some(password) = proxy.password() {
        builder = builder.password(password);
    }
    builder.build().map_err(|_| refused("…"))
}

fn excluding(protocol: ProxyProtocol, direct: &[String]) -> ProxyBuilder {
    direct
        .iter()
        .map(String::as_str)
        .fold(Proxy::builder(protocol), ProxyBuilder::no_proxy)
}

/// Translates `NO_PROXY` into ureq's patterns. They cannot express a network or a port, so those apply only to the mirror.
fn patterns(list: &str, mirror: Option<&Uri>) -> Vec<String> {
    let mut found = Vec::new();
    for entry in list.split(',').flat_map(str::split_whitespace) {
        found.extend([entry.to_owned(), format!(".{entry}")]);
        let covered = mirror.filter(|mirror| covers(entry, mirror));
        found.extend(covered.and_then(Uri::host).map(str::to_owned));
    }
    found
}

/// Whether the entry is the site's address, its network, or its host and port.
fn covers(entry: &str, site: &Uri) -> bool {
    let host = site.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let default_port = if site.scheme_str() == Some("http") {
        80
    } else {
        443
    };
    let port = site.port_u16().unwrap_or(default_port);
    entry.eq_ignore_ascii_case(&format!("{host}:{port}"))
        || address.is_ok_and(|address| {
            entry.parse::<IpAddr>() == Ok(address)
                || entry
                    .parse::<IpNet>()
                    .is_ok_and(|network| network.contains(&address))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(from: Option<&str>, environment: &[(&str, &str)]) -> Option<Proxy> {
        let variable = |name: &str| {
            let found = environment.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        choose(&Source::of(from), variable).unwrap()
    }

    #[test]
    fn no_proxy_matches_domains_networks_and_ports() {
        let list = "corp.test, 10.0.0.0/8,,fd00::/64 fd01::1,*.lab.test,192.168.*,one.test:443";
        let environment = [("HTTPS_PROXY", "proxy.test:3128"), ("no_proxy", list)];
        for (host, direct) in [
            ("corp.test", true),
            ("Mirror.Corp.test:8443", true),
            ("notcorp.test", false),
            ("10.1.2.3", true),
            ("192.0.2.3", false),
            ("[fd00::5]:8443", true),
            ("[fd01:0::1]", true),
            ("[fd01::2]", false),
            ("a.lab.test", true),
            ("192.168.0.1", true),
            ("one.test", true),
            ("one.test:8443", false),
        ] {
            let site = format!("https://{host}");
            let proxy = chosen(Some(&site), &environment).unwrap();
            assert_eq!(proxy.is_no_proxy(&site.parse().unwrap()), direct, "{host}");
            assert!(!proxy.is_no_proxy(&Uri::from_static("https://redirected.test")));
        }
    }

    #[test]
    fn the_variable_of_the_scheme_wins_and_keeps_its_credentials() {
        let environment = [
            ("ALL_PROXY", "socks5://socks.test:1080"),
            ("HTTPS_PROXY", ""),
            ("https_proxy", "http://ann:p%40ss@secure.test:3128"),
            ("HTTP_PROXY", "plain.test:8080"),
        ];
        let proxy = chosen(None, &environment).unwrap();
        assert_eq!((proxy.host(), proxy.port()), ("secure.test", 3128));
        assert_eq!(
            (proxy.username(), proxy.password()),
            (Some("ann"), Some("p@ss"))
        );
        for (from, set) in [
            (Some("http://mirror.test"), &environment[..]),
            (None, &environment[3..]),
        ] {
            assert_eq!(chosen(from, set).unwrap().host(), "plain.test");
        }
        assert!(chosen(None, &[]).is_none());
    }
}
