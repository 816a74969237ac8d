//! `spec.authentication`. An API server exits on an invalid issuer, so its rules are checked here first.

use std::net::Ipv6Addr;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::text;
use super::problem::Code;
use super::rule::custom;
use super::section::{Shape, section};
use super::{ClusterSpec, scalars};

const PATH: &str = "spec.authentication.oidc";
const PREFIX: &str = "oidc:";
/// The API server's limit.
const ISSUERS_MAX: usize = 64;

section! {
    /// `spec.authentication`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct AuthenticationSpec {
        /// The OpenID Connect providers whose ID tokens the API servers accept. Requires Kubernetes
        /// 1.30.
        pub oidc: Vec<OidcIssuer> = custom(Shape::of::<OidcIssuer>().list(), |r, section, name| {
            r.read_items(section, name).unwrap_or_default()
        }),
    }
}

section! {
    /// One entry of `spec.authentication.oidc`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct OidcIssuer {
        /// The provider's HTTPS URL, exactly as in the `iss` claim.
        pub issuer: String =
            text(url).required("Write the provider's URL.").example("https://login.example.org"),
        /// Client IDs. A token must be for one of them. `khactl kubeconfig --oidc` uses the first.
        pub audiences: Vec<String> = text(nonempty).list().shown_required().example("kubernetes"),
        /// The CA certificates that verify the provider, as PEM. The default is the host's trust
        /// store.
        pub ca: Option<String> = text(certificates)
            .optional()
            .example("-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"),
        /// The claim with the user's name.
        pub username_claim: String = text(nonempty).or("sub".into()),
        /// The text that is put before the user's name. It may be empty.
        pub username_prefix: String = text(prefix).or(PREFIX.into()),
        /// The claim with the user's groups.
        pub groups_claim: String = text(nonempty).or("groups".into()),
        /// The text that is put before each group. It may be empty.
        pub groups_prefix: String = text(prefix).or(PREFIX.into()),
        /// String claims that a token must have, with their values.
        pub required_claims: std::collections::BTreeMap<String, String> =
            text(scalars::text).map_by(nonempty).example("example.org"),
        /// The scopes that kubelogin requests besides `openid`.
        pub scopes: Vec<String> = text(nonempty).list().example("groups"),
    }
    then require_audience
}

fn require_audience(r: &mut Reader, fields: &Fields<'_>, read: &mut OidcIssuer) {
    let path = fields.path("audiences");
    if read.audiences.is_empty() && !r.is_broken(&path) {
        r.missing(
            &path,
            "Write the client ID that the provider has for this cluster.",
        );
    }
}

fn nonempty(scalar: Scalar<'_>) -> Result<String, Refusal> {
    if scalar.text.trim().is_empty() {
        return Err(Refusal::malformed("is not allowed", "Write a name."));
    }
    scalars::text(scalar)
}

fn prefix(scalar: Scalar<'_>) -> Result<String, Refusal> {
    if scalar.text.starts_with("system:") {
        return Err(Refusal::malformed(
            "is reserved for Kubernetes",
            "Choose another prefix, such as \"oidc:\".",
        ));
    }
    scalars::text(scalar)
}

fn url(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let rest = scalar.text.strip_prefix("https://").unwrap_or_default();
    let (server, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = match server.rsplit_once(':') {
        Some((host, port)) if !port.starts_with('+') && port.parse::<u16>().is_ok() => host,
        _ => server,
    };
    let bracketed = host
        .strip_prefix('[')
        .and_then(|inner| inner.strip_suffix(']'));
    let is_host = scalars::is_dns_name(&host.to_ascii_lowercase())
        || bracketed.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if is_host
        && path
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte))
        && path.split('%').skip(1).all(is_escape)
        && !path.contains(".well-known/openid-configuration")
    {
        return Ok(scalar.text.to_owned());
    }
    Err(Refusal::secret(
        "is not an issuer URL",
        "Copy `issuer` from the provider's discovery document: https://HOST/PATH, without credentials, a query or a fragment.",
    ))
}

/// The spec is stored unsealed, so a pasted key is refused. The agent parses the certificates.
fn certificates(scalar: Scalar<'_>) -> Result<String, Refusal> {
    const MARKERS: [&str; 2] = ["-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"];
    let lines: Vec<&str> = scalar.text.trim().lines().map(str::trim).collect();
    let markers: Vec<&str> = lines
        .iter()
        .copied()
        .filter(|line| line.contains("-----"))
        .collect();
    if !markers.is_empty() && markers.chunks(2).all(|pair| pair == MARKERS) {
        return Ok(lines.join("\n") + "\n");
    }
    Err(Refusal::secret(
        "is not a list of PEM certificates",
        "Paste the CA's certificate, without its key, after `ca: |`.",
    ))
}

pub(super) fn validate(spec: &ClusterSpec, r: &mut Reader) {
    let issuers = &spec.authentication.oidc;
    if issuers.is_empty() {
        return;
    }
    if issuers.len() > ISSUERS_MAX {
        r.problem(
            PATH,
            Code::OutOfRange,
            format!("there are {} issuers", issuers.len()),
            format!("Keep at most {ISSUERS_MAX}."),
        );
    }
    if spec
        .control_plane
        .kubernetes_version
        .is_some_and(|version| version.minor < 30)
    {
        r.problem(
            PATH,
            Code::Exclusive,
            "this section requires Kubernetes 1.30 or newer",
            "Upgrade Kubernetes first, or use the oidc-* flags in extraArgs.",
        );
    }
    let arguments = &spec.control_plane.api_server.extra_args;
    for flag in arguments.keys() {
        if flag.starts_with("oidc-") || flag == "authentication-config" {
            r.problem(
                PATH,
                Code::Exclusive,
                format!("the API server also has {flag} in extraArgs"),
                "Keep one of the two.",
            );
        }
    }
    let own = format!(
        "https://kubernetes.default.svc.{}",
        spec.network.cluster_domain
    );
    for (index, OidcIssuer { issuer, .. }) in issuers.iter().enumerate() {
        let path = format!("{PATH}[{index}].issuer");
        if r.is_broken(&path) {
            continue;
        }
        if issuers[..index].iter().any(|other| other.issuer == *issuer) {
            r.problem(
                &path,
                Code::Duplicate,
                "this issuer is listed twice",
                "List it once, with all of its audiences.",
            );
        } else if *issuer == own || arguments.all("service-account-issuer").contains(issuer) {
            r.problem(
                &path,
                Code::Exclusive,
                "this is the issuer of the cluster's service accounts",
                "Remove it: the API server already accepts those tokens.",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{ClusterSpec, SpecProblems, ValidSpec};

    const PLANE: &str = "kubernetesVersion: v1.30.3, bundle: /b";
    const ISSUER: &str = "issuer: 'https://a.example', audiences: k";

    fn parse(plane: &str, issuer: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{{plane}}}\n  authentication: {{oidc: [{{{issuer}}}]}}\n"
        ))
    }

    #[track_caller]
    fn assert_refused(plane: &str, issuer: &str, why: &str) {
        let problems = parse(plane, issuer).unwrap_err().problems;
        assert!(
            matches!(&problems[..], [only] if only.message.contains(why)),
            "{issuer}: {problems:?}"
        );
    }

    #[test]
    fn prefixes_and_certificates_survive_storage() {
        let ca = r#""-----BEGIN CERTIFICATE-----\r\n MIIB\n-----END CERTIFICATE-----""#;
        let spec = parse(PLANE, &format!("{ISSUER}, groupsPrefix: '', ca: {ca}")).unwrap();
        assert_eq!(spec.authentication.oidc[0].username_prefix, "oidc:");
        assert_eq!(spec.authentication.oidc[0].groups_prefix, "");
        assert_eq!(ClusterSpec::parse(&spec.to_yaml()).unwrap(), spec);
    }

    #[test]
    fn an_unusable_issuer_is_refused() {
        for url in [
            "http://a",
            "https://u:p@a",
            "https://a/?b",
            "https://a:b",
            "https://a/%z",
        ] {
            assert_refused(PLANE, &format!("issuer: '{url}', audiences: k"), "URL");
        }
        assert_refused(PLANE, "issuer: 'https://[fd00::1]:8443/a%20b'", "required");
        assert_refused(
            PLANE,
            "issuer: 'https://kubernetes.default.svc.cluster.local', audiences: k",
            "service accounts",
        );
        assert_refused(PLANE, &format!("{ISSUER}}}, {{{ISSUER}"), "twice");
        assert_refused(PLANE, &format!("{ISSUER}, ca: /etc/ca.crt"), "PEM");
        assert_refused(
            PLANE,
            &format!("{ISSUER}, groupsPrefix: 'system:'"),
            "reserved",
        );
    }

    #[test]
    fn a_control_plane_that_cannot_use_the_section_is_refused() {
        assert_refused("kubernetesVersion: v1.29.9, bundle: /b", ISSUER, "1.30");
        assert_refused(
            "mode: external, external: {backends: ['10.77.0.11:7443']}",
            ISSUER,
            "external",
        );
        for flag in ["oidc-ca-file", "authentication-config"] {
            assert_refused(
                &format!("{PLANE}, apiServer: {{extraArgs: {{{flag}: /a}}}}"),
                ISSUER,
                flag,
            );
        }
    }
}
