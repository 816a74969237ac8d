//! `spec.nodes.proxy`: the proxy through which containerd pulls images.

use std::net::IpAddr;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::text;
use super::problem::Code;
use super::registries::{has_web_scheme, is_authority, require_both, split_url, username};
use super::rule::custom;
use super::scalars;
use super::section::{Shape, section};

section! {
    /// `spec.nodes.proxy`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ProxySpec {
        /// The proxy's URL for mirrors that use plain HTTP.
        pub http: Option<String> = text(url).optional().example("http://proxy.example.org:3128"),
        /// The proxy's URL for registries and mirrors that use HTTPS.
        pub https: Option<String> = text(url).optional().example("http://proxy.example.org:3128"),
        /// Names, domains, addresses and ranges that are reached directly. khactl adds loopback,
        /// the node's address, the VIPs, the endpoint, the pod and Service ranges, and the
        /// cluster's domain. Entries may also be separated by commas, as in `NO_PROXY`.
        pub no_proxy: Vec<String> = custom(Shape::Text.list(), |r, proxy, name| {
            r.list(proxy, name, exceptions).unwrap_or_default().concat()
        })
            .omitted()
            .example(".example.org"),
        /// The user that the nodes log in to the proxy as. Requires `passwordFile`.
        pub username: Option<String> = text(username).optional(),
        /// A file with the password. A final line break is ignored.
        pub password_file: Option<String> = text(scalars::absolute_path).optional(),
    }
    then check
}

impl ProxySpec {
    /// Whether `http` and `https` accept this value.
    pub fn is_url(text: &str) -> bool {
        let (host, path) = split_url(text);
        has_web_scheme(text) && is_authority(&host.to_ascii_lowercase()) && path.is_empty()
    }

    /// Whether `noProxy` accepts this entry. These are the forms that Go's HTTP client understands.
    pub fn is_exception(text: &str) -> bool {
        if let Some((address, prefix)) = text.split_once('/') {
            return match (address.parse::<IpAddr>(), prefix.parse::<u8>()) {
                (Ok(address), Ok(prefix)) => prefix <= if address.is_ipv4() { 32 } else { 128 },
                _ => false,
            };
        }
        let name = text.strip_prefix("*.").or_else(|| text.strip_prefix('.'));
        text == "*"
            || text.parse::<IpAddr>().is_ok()
            || is_authority(&name.unwrap_or(text).to_ascii_lowercase())
    }
}

fn check(r: &mut Reader, section: &Fields<'_>, _: &mut ProxySpec) {
    let path = section.path("https");
    if !section.has("https") && !r.is_broken(&path) {
        let advice = "Write the proxy's URL there, for example http://proxy.example.org:3128.";
        if section.has("http") {
            let message = "this field is not set, so pulls over HTTPS bypass the proxy".to_owned();
            r.warning(&path, Code::Missing, message, advice.to_owned());
        } else {
            r.missing(&path, advice);
        }
    }
    require_both(r, section, ["username", "passwordFile"]);
}

fn url(scalar: Scalar<'_>) -> Result<String, Refusal> {
    if ProxySpec::is_url(scalar.text) {
        return Ok(scalar.text.to_owned());
    }
    Err(Refusal::secret(
        "is not the URL of a proxy without a login",
        "Write it like http://proxy.example.org:3128. For a login, set username and passwordFile.",
    ))
}

/// Splits at commas, so that the stored spec has a list, which every version reads.
fn exceptions(scalar: Scalar<'_>) -> Result<Vec<String>, Refusal> {
    let entries = scalar.text.split(',').map(str::trim_ascii);
    let entries = entries.filter(|entry| !entry.is_empty());
    let Some(wrong) = entries
        .clone()
        .position(|entry| !ProxySpec::is_exception(entry))
    else {
        return Ok(entries.map(str::to_owned).collect());
    };
    let subject = if scalar.text.contains(',') {
        format!("is invalid: its entry {} ", wrong + 1)
    } else {
        String::new()
    };
    Err(Refusal::malformed(
        format!("{subject}is not a name, a domain, an address or a range"),
        "Write a list, for example [registry.example.org, .example.org, 10.0.0.0/8].",
    ))
}

#[cfg(test)]
mod tests {
    use crate::spec::ClusterSpec;
    use crate::spec::registries::tests::{assert_refused, parse};

    #[test]
    fn a_proxy_round_trips_through_the_stored_text() {
        let spec = parse(
            "proxy: {https: 'http://Proxy.test:3128/', noProxy: ['*', '*.a.test', .b.test, 'c.test:5000', '::1', 10.0.0.0/8]}",
        )
        .unwrap();
        assert!(spec.warnings().is_empty());
        assert_eq!(ClusterSpec::parse_stored(&spec.to_yaml()).unwrap(), spec);
    }

    #[test]
    fn exceptions_with_commas_are_stored_as_a_list() {
        let stored = |text: &str| {
            parse(&format!("proxy: {{https: 'http://p', noProxy: {text}}}"))
                .unwrap()
                .to_yaml()
        };
        for text in ["'a, .b,10.0.0.0/8,'", "['a,.b', 10.0.0.0/8]"] {
            assert_eq!(stored(text), stored("[a, .b, 10.0.0.0/8]"));
        }
    }

    #[test]
    fn a_proxy_that_https_would_bypass_has_a_warning() {
        let spec = parse("proxy: {http: 'http://p'}").unwrap();
        assert_eq!(spec.warnings()[0].path, "spec.nodes.proxy.https");
    }

    #[test]
    fn an_unusable_proxy_is_refused_at_its_field() {
        for (fields, path) in [
            ("noProxy: [a]", "https"),
            ("https: 'p:3128'", "https"),
            ("https: 'http://a:c4nary@p'", "https"),
            ("https: 'http://a:1/c4nary@p'", "https"),
            ("https: 'http://p', noProxy: ['a,b c']", "noProxy[0]"),
            ("https: 'http://p', noProxy: [10.0.0.0/33]", "noProxy[0]"),
            ("https: 'http://p', username: a", "passwordFile"),
        ] {
            assert_refused(&format!("proxy: {{{fields}}}"), &format!("proxy.{path}"));
        }
    }
}
