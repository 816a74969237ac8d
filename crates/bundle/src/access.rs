//! The trusted CAs and the proxy for downloads, and the HTTP client that uses them.
//!
//! Only this module reads the environment, once per bundle.

use std::fmt;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::blocking::Client;
use reqwest::redirect::Policy;
use reqwest::{Certificate, NoProxy, Proxy};
use rustls::pki_types::CertificateDer;

use crate::error::BundleError;
use crate::source::Source;

/// In order of preference for HTTPS. Plain HTTP uses the reverse order.
const VARIABLES: [[&str; 2]; 3] = [
    ["HTTPS_PROXY", "https_proxy"],
    ["ALL_PROXY", "all_proxy"],
    ["HTTP_PROXY", "http_proxy"],
];

/// Connection settings for a download site. The default trusts no CA, which suffices for a
/// directory or plain HTTP.
#[derive(Clone, Default)]
pub struct Access {
    cas: Vec<CertificateDer<'static>>,
    proxy: Option<Proxy>,
}

/// Omits the proxy, whose URL may contain a password.
impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Access")
    }
}

impl Access {
    /// Reads the system's settings for `source`: the CAs from `SSL_CERT_FILE`, `SSL_CERT_DIR` or
    /// the system store, and the proxy from `HTTPS_PROXY`, `NO_PROXY` and related variables. A
    /// directory needs neither.
    ///
    /// # Errors
    /// [`BundleError::Argument`] if the proxy for this site is unusable, because a direct
    /// connection would probably just time out.
    pub fn to(source: &Source) -> Result<Self, BundleError> {
        if matches!(source, Source::Directory(_)) {
            return Ok(Self::default());
        }
        // A missing trust store is reported at the handshake.
        Self::trusting(rustls_native_certs::load_native_certs().certs)
            .with_environment(source, |name| std::env::var(name).ok())
    }

    /// Connects directly and trusts these CAs.
    pub fn trusting(cas: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        Self {
            cas: cas.into_iter().collect(),
            proxy: None,
        }
    }

    /// Sets the proxy that these environment variables name for `source`.
    ///
    /// # Errors
    /// As [`Self::to`]. The error omits the proxy's URL, which may contain a password.
    pub fn with_environment(
        mut self,
        source: &Source,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, BundleError> {
        let first_set = |names: &[&'static str]| {
            let mut values = names.iter().filter_map(|&it| Some((it, variable(it)?)));
            values.find(|(_, value)| !value.is_empty())
        };
        let site = source.kubernetes_site();
        let mut order = VARIABLES;
        if site.starts_with("http:") {
            order.reverse();
        }
        let Some((what, url)) = first_set(order.as_flattened()) else {
            return Ok(self);
        };
        let (_, list) = first_set(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
        // reqwest knows neither spaces nor `*.example.org`, and its `*` covers only names.
        let direct = (list.replace(' ', ",").replace("*.", ".").split(','))
            .map(|entry| {
                if entry == "*" {
                    "*,0.0.0.0/0,::/0"
                } else {
                    entry
                }
            })
            .collect::<Vec<_>>()
            .join(",");
        let scheme = url.split_once("://").map_or("http", |(scheme, _)| scheme);
        let is_http = ["http", "https"].contains(&scheme.to_lowercase().as_str());
        let proxy = Proxy::all(&url).ok().filter(|_| is_http);
        // It is set even if the mirror bypasses it, because a redirect may lead elsewhere.
        self.proxy = proxy.map(|proxy| proxy.no_proxy(NoProxy::from_string(&direct)));
        let needs_proxy = Matcher::builder().all("proxy").no(direct).build();
        let is_direct = site
            .parse()
            .is_ok_and(|it| needs_proxy.intercept(&it).is_none());
        if self.proxy.is_none() && !is_direct {
            let is_socks = scheme.to_lowercase().starts_with("socks");
            return Err(BundleError::Argument {
                what,
                value: if is_socks { scheme } else { "…" }.to_owned(),
                advice: "write it as http://proxy.example.org:3128; the proxy has to allow CONNECT",
            });
        }
        Ok(self)
    }

    /// `timeout` applies to the head of an answer, and to each read of its body.
    pub(crate) fn client(&self, timeout: Duration, redirects: Policy) -> reqwest::Result<Client> {
        // One unusable certificate in the system's store must not fail every download.
        let usable =
            |der: &&CertificateDer<'_>| rustls::RootCertStore::empty().add((*der).clone()).is_ok();
        let cas = self.cas.iter().filter(usable);
        let builder = Client::builder()
            .tls_certs_only(cas.flat_map(|der| Certificate::from_der(der)))
            .http1_only()
            .redirect(redirects)
            .referer(false)
            .timeout(timeout)
            .user_agent(concat!("khactl/", env!("CARGO_PKG_VERSION")));
        match self.proxy.clone() {
            Some(proxy) => builder.proxy(proxy).build(),
            None => builder.no_proxy().build(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_ignores_the_environment() {
        let access = Access::to(&Source::Directory("/srv/programs".into())).unwrap();
        assert!(access.cas.is_empty() && access.proxy.is_none());
    }
}
