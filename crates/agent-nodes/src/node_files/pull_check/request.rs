//! Calls one registry or proxy. No finding repeats a server's text.

use std::error::Error;
use std::time::Duration;

use khactl_model::nodes::Secret;
use reqwest::header::WWW_AUTHENTICATE;
use reqwest::{Certificate, Client, ClientBuilder, Identity, Proxy, StatusCode, Url};

use super::targets::{Server, Target, proxy_for};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// For each of a target's requests, of which there are at most two.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A proxy checks the login before it resolves a name, and this name never resolves.
const NOWHERE: &str = "http://khactl-proxy-check.invalid/";

const PROXY_LOGIN: &str = "the proxy rejects the login, or requires one";
const PROXY_UNREACHABLE: &str = "this member cannot connect to the proxy";
const UNKNOWN_CA: &str = "its certificate is not signed by caFile or by a CA of this member";
const CLIENT_CERTIFICATE: &str = "it rejects the client certificate, or requires one";

/// Parts of the HTTP client's errors that prove a wrong setting, in lower case and without spaces. Other certificate errors prove
/// nothing, because containerd accepts some certificates that rustls does not.
const CAUSES: [(&str, &str); 10] = [
    ("proxyauthorizationrequired", PROXY_LOGIN),
    ("failedtocreateunderlyingconnection", PROXY_UNREACHABLE),
    ("unknownissuer", UNKNOWN_CA),
    ("badsignature", UNKNOWN_CA),
    ("notvalidforname", "its certificate is for another name"),
    ("alert:badcertificate", CLIENT_CERTIFICATE),
    ("alert:certificate", CLIENT_CERTIFICATE),
    ("alert:unknownca", CLIENT_CERTIFICATE),
    ("certificateexpired", "its certificate has expired"),
    ("notvalidyet", "its certificate is not valid yet"),
];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The nodes would fail too.
    Wrong(&'static str),
    /// The nodes may succeed.
    Unknown(&'static str),
}

pub(super) async fn attempt(target: &Target) -> Result<(), Finding> {
    match target {
        Target::Proxy(url) => try_proxy(url).await,
        Target::Registry(server) => try_registry(server).await,
    }
}

fn client(
    roots: Vec<Certificate>,
    configure: impl Fn(ClientBuilder) -> ClientBuilder,
) -> Result<Client, Finding> {
    let builder = || {
        let plain = Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none());
        configure(plain.connect_timeout(CONNECT_TIMEOUT).timeout(TIMEOUT))
    };
    // A host without system CAs can still use plain HTTP or a private CA.
    let merged = builder().tls_certs_merge(roots.clone()).build();
    merged
        .or_else(|_| builder().tls_certs_only(roots).build())
        .map_err(unsupported)
}

fn unsupported(_: reqwest::Error) -> Finding {
    Finding::Unknown("khad cannot use its settings")
}

async fn try_proxy(url: &Secret) -> Result<(), Finding> {
    let proxy = Proxy::all(url.0.as_str()).map_err(unsupported)?;
    let client = client(Vec::new(), |builder| builder.proxy(proxy.clone()))?;
    match client.get(NOWHERE).send().await {
        // tinyproxy answers a wrong login with 401.
        Ok(response) if matches!(response.status().as_u16(), 401 | 407) => {
            Err(Finding::Wrong(PROXY_LOGIN))
        }
        Ok(_) => Ok(()),
        Err(error) if error.is_connect() => {
            Err(Finding::Wrong(proven(&error).unwrap_or(PROXY_UNREACHABLE)))
        }
        Err(_) => Err(Finding::Unknown("it does not answer a request")),
    }
}

async fn try_registry(server: &Server) -> Result<(), Finding> {
    let client = registry_client(server)?;
    let response = client.get(server.url.clone()).send().await;
    let response = response.map_err(|error| failure(&error))?;
    if response.status() != StatusCode::UNAUTHORIZED {
        return require_success(response.status());
    }
    let Some((user, password)) = &server.settings.login else {
        return Ok(());
    };
    let challenge = response.headers().get(WWW_AUTHENTICATE);
    let challenge = challenge.and_then(|value| value.to_str().ok());
    let url = login_url(&server.url, challenge.unwrap_or_default()).ok_or(Finding::Unknown(
        "it offers no Basic or token login over HTTPS",
    ))?;
    let is_token_service = url != server.url;
    let answer = client
        .get(url)
        .basic_auth(user, Some(&password.0))
        .send()
        .await;
    let status = answer.map_err(|error| failure(&error))?.status();
    if status == StatusCode::UNAUTHORIZED || (is_token_service && status == StatusCode::FORBIDDEN) {
        return Err(Finding::Wrong("it rejects the login"));
    }
    require_success(status)
}

fn registry_client(server: &Server) -> Result<Client, Finding> {
    let ca = server.settings.ca_pem.as_deref().unwrap_or_default();
    let roots = Certificate::from_pem_bundle(ca.as_bytes()).map_err(unsupported)?;
    let pem = server.settings.client_pem.as_ref();
    let identity = pem.map(|pem| Identity::from_pem(pem.0.as_bytes()));
    let identity = identity.transpose().map_err(unsupported)?;
    let rules = server.proxy.clone();
    let proxy = Proxy::custom(move |url| proxy_for(&rules, url));
    client(roots, |builder| {
        let builder = builder.proxy(proxy.clone());
        match identity.clone() {
            Some(identity) => builder.identity(identity),
            None => builder,
        }
    })
}

fn require_success(status: StatusCode) -> Result<(), Finding> {
    match status {
        _ if status.is_success() => Ok(()),
        StatusCode::PROXY_AUTHENTICATION_REQUIRED => Err(Finding::Wrong(PROXY_LOGIN)),
        _ => Err(Finding::Unknown(
            "it answers with an unexpected HTTP status",
        )),
    }
}

/// Where containerd would send the login: to the registry itself, or to the token service that it names.
fn login_url(registry: &Url, challenge: &str) -> Option<Url> {
    let (scheme, parameters) = challenge.split_once(' ').unwrap_or((challenge, ""));
    let parameter = |name: &str| {
        let mut pairs = parameters
            .split(',')
            .filter_map(|pair| pair.split_once('='));
        let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
        Some(value.trim().trim_matches('"'))
    };
    let url = match scheme.to_ascii_lowercase().as_str() {
        "basic" => registry.clone(),
        "bearer" => {
            let mut realm = Url::parse(parameter("realm")?).ok()?;
            if let Some(service) = parameter("service") {
                realm.query_pairs_mut().append_pair("service", service);
            }
            realm
        }
        _ => return None,
    };
    (url.scheme() == "https").then_some(url)
}

fn failure(error: &reqwest::Error) -> Finding {
    proven(error).map_or(
        Finding::Unknown("this member gets no verified connection to it"),
        Finding::Wrong,
    )
}

fn proven(error: &reqwest::Error) -> Option<&'static str> {
    // The error itself contains the URL.
    let mut sources = std::iter::successors(error.source(), |&source| source.source());
    sources.find_map(|source| {
        let text = source.to_string().to_ascii_lowercase().replace(' ', "");
        let found = CAUSES.iter().find(|(part, _)| text.contains(part));
        found.map(|(_, cause)| *cause)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_goes_to_the_registry_or_its_token_service_and_only_over_https() {
        let registry = Url::parse("https://r.test/v2/").unwrap();
        for (challenge, expected) in [
            ("Basic realm=\"https://a.test\"", Some("https://r.test/v2/")),
            (
                "Bearer realm=\"https://a.test/t?x=1\", service=\"r 1\"",
                Some("https://a.test/t?x=1&service=r+1"),
            ),
            ("Bearer realm=\"http://a.test/t\"", None),
            ("Bearer service=\"r\"", None),
            ("Negotiate", None),
        ] {
            let url = login_url(&registry, challenge);
            assert_eq!(url.as_ref().map(Url::as_str), expected, "{challenge}");
        }
    }
}
