//! `spec.nodes.registries`: each registry's mirrors, certificates and login.

use std::net::Ipv6Addr;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::text;
use super::problem::Code;
use super::section::{Section, section};
use super::{ClusterSpec, scalars};

/// The entry with the mirrors of every registry that has no mirrors or certificates of its own.
pub const ANY_REGISTRY: &str = "*";

section! {
    /// One entry of `spec.nodes.registries`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct RegistrySpec {
        /// The URLs that containerd tries before the registry itself, in this order. A path that
        /// contains `/v2/` is used as it is, and `/v2` is added to any other. A mirror's own CA and
        /// login are in an entry with the mirror's name.
        pub mirrors: Vec<String> =
            text(mirror).list().omitted().example("https://harbor.example.org/v2/hub"),
        /// A PEM file with CAs to trust for this registry, in addition to the node's own.
        pub ca_file: Option<String> = text(scalars::absolute_path).optional(),
        /// A PEM file with the nodes' client certificate. Requires `keyFile`.
        pub cert_file: Option<String> = text(scalars::absolute_path).optional(),
        /// A PEM file with the unencrypted key of `certFile`.
        pub key_file: Option<String> = text(scalars::absolute_path).optional(),
        /// The user that the nodes log in as. Requires `passwordFile`.
        pub username: Option<String> = text(username).optional(),
        /// A file with the password or access token. A final line break is ignored.
        pub password_file: Option<String> = text(scalars::absolute_path).optional(),
    }
    then check
}

pub(super) fn check_name(r: &mut Reader, path: &str, name: &str) {
    if name != ANY_REGISTRY && !is_authority(name) {
        r.problem(
            path,
            Code::Malformed,
            "this is not a registry",
            "Write HOST or HOST:PORT in lower case, as in an image's name, for example docker.io.",
        );
    }
}

fn check(r: &mut Reader, section: &Fields<'_>, _: &mut RegistrySpec) {
    let mut names = RegistrySpec::names().into_iter();
    if section.path.strip_prefix("spec.nodes.registries.") == Some(ANY_REGISTRY)
        && let Some(field) = names.find(|field| *field != "mirrors" && section.has(field))
    {
        r.problem(
            &section.path(field),
            Code::Exclusive,
            "the entry for all registries can have only mirrors",
            "Put certificates and logins into an entry with the name of the mirror or registry.",
        );
    }
    require_both(r, section, ["certFile", "keyFile"]);
    require_both(r, section, ["username", "passwordFile"]);
}

/// Refuses a login that containerd would send unencrypted. It chooses a login by host and port, whatever the scheme.
pub(super) fn validate(spec: &ClusterSpec, r: &mut Reader) {
    let Some(nodes) = &spec.nodes else { return };
    let listed = nodes.registries.values().flat_map(|one| &one.mirrors);
    let plain = listed
        .chain(nodes.registry_mirrors.values())
        .filter(|url| url.starts_with("http://"));
    for url in plain {
        let (host, _) = split_url(url);
        let entry = nodes.registries.get(host);
        if entry.is_some_and(|entry| entry.username.is_some()) {
            r.problem(
                &format!("spec.nodes.registries.{host}.username"),
                Code::Exclusive,
                format!("the mirror {url} would receive this login unencrypted"),
                "Use https:// for the mirror, or remove the login.",
            );
        }
    }
}

/// The `HOST` or `HOST:PORT` of a URL, and its path without the first slash.
pub fn split_url(url: &str) -> (&str, &str) {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split_once('/').unwrap_or((rest, ""))
}

/// Whether it is `HOST` or `HOST:PORT`. Such a text is also a safe directory name.
pub(super) fn is_authority(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) if !text.ends_with(']') => parts,
        _ => (text, "443"),
    };
    let literal = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let is_host = match literal {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => scalars::is_dns_name(host),
    };
    is_host && !port.starts_with(['+', '0']) && port.parse::<u16>().is_ok()
}

pub(super) fn has_web_scheme(url: &str) -> bool {
    url.starts_with("http://") || url.starts_with("https://")
}

pub(super) fn require_both(r: &mut Reader, section: &Fields<'_>, [one, other]: [&str; 2]) {
    for (present, absent) in [(one, other), (other, one)] {
        if section.has(present) && !section.has(absent) {
            r.missing(
                &section.path(absent),
                &format!("Set it, or remove {present}."),
            );
        }
    }
}

/// Basic authentication ends the user name at the first colon, so what follows one is probably a password.
pub(super) fn username(scalar: Scalar<'_>) -> Result<String, Refusal> {
    if scalar.text.is_empty() || scalar.text.contains(':') {
        return Err(Refusal::secret(
            "is not a user name",
            "Write it without a colon, and put the password into passwordFile.",
        ));
    }
    scalars::text(scalar)
}

fn mirror(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let (host, path) = split_url(scalar.text);
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
    if has_web_scheme(scalar.text) && is_authority(host) && path.bytes().all(allowed) {
        return Ok(scalar.text.to_owned());
    }
    Err(Refusal::secret(
        "is not the URL of a mirror",
        "Write it with a lower-case host and without a login, for example https://harbor.example.org/v2/hub.",
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::spec::{ClusterSpec, SpecProblems, ValidSpec};

    pub(in crate::spec) fn parse(nodes: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {nodes}}}\n"
        ))
    }

    /// Asserts that the only problem is at `path`, and does not repeat the password `c4nary`.
    pub(in crate::spec) fn assert_refused(nodes: &str, path: &str) {
        let problems = parse(nodes).unwrap_err().problems;
        assert!(
            matches!(&problems[..], [only] if only.path == format!("spec.nodes.{path}")),
            "{nodes}: {problems:?}"
        );
        assert!(!format!("{problems:?}").contains("c4nary"), "{problems:?}");
    }

    #[test]
    fn registries_round_trip_through_the_stored_text() {
        let spec = parse(
            "registries: {docker.io: {mirrors: ['https://[fd00::1]:5000/v2/hub', 'http://m.test']}, \
             '[fd00::1]:5000': {caFile: /ca, certFile: /crt, keyFile: /key, username: 'robot$a', passwordFile: /p}}",
        )
        .unwrap();
        assert_eq!(spec.nodes.as_ref().unwrap().registries.len(), 2);
        assert_eq!(ClusterSpec::parse_stored(&spec.to_yaml()).unwrap(), spec);
    }

    #[test]
    fn an_unusable_registry_is_refused_at_its_field() {
        for (entry, path) in [
            ("'..': {}", ".."),
            ("'r/project': {}", "r/project"),
            ("'r:0': {}", "r:0"),
            ("'*.test': {}", "*.test"),
            ("'*': {username: a, passwordFile: /p}", "*.username"),
            ("r: {mirrors: [m.test]}", "r.mirrors[0]"),
            ("r: {mirrors: ['https://a:c4nary@m.test']}", "r.mirrors[0]"),
            ("r: {mirrors: ['https://m.test/a?c4nary']}", "r.mirrors[0]"),
            ("r: {caFile: ca.pem}", "r.caFile"),
            ("r: {certFile: /c}", "r.keyFile"),
            ("r: {passwordFile: /p}", "r.username"),
            ("r: {username: 'a:c4nary', passwordFile: /p}", "r.username"),
            ("r: {password: c4nary}", "r.password"),
        ] {
            assert_refused(
                &format!("registries: {{{entry}}}"),
                &format!("registries.{path}"),
            );
        }
    }

    #[test]
    fn a_login_is_refused_for_a_plain_http_mirror() {
        let login = "'m:80': {username: a, passwordFile: /p}";
        for nodes in [
            format!("registries: {{r: {{mirrors: ['http://m:80/v2/a']}}, {login}}}"),
            format!("registryMirrors: {{r: 'http://m:80'}}, registries: {{{login}}}"),
        ] {
            assert_refused(&nodes, "registries.m:80.username");
            assert!(parse(&nodes.replace("http://m:80", "http://m:81")).is_ok());
        }
    }
}
