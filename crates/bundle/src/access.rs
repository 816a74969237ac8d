//! The trusted CAs and the proxy for downloads.
//!
//! Only this module reads the environment, once per bundle.

use rustls::pki_types::CertificateDer;
use ureq::http::Uri;
use ureq::{Proxy, ProxyProtocol};

use crate::error::BundleError;
use crate::source::Source;

/// The variables from which ureq reads a proxy. The first valid one wins.
const PROXY_VARIABLES: [&str; 6] = [
    "ALL_PROXY",
    "all_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
];

/// Connection settings for a download site. The default trusts no CA, which suffices for a directory or plain HTTP.
#[derive(Debug, Clone, Default)]
pub struct Access {
    pub(crate) cas: Vec<CertificateDer<'static>>,
    pub(crate) proxy: Option<Proxy>,
}

impl Access {
    /// Reads the system's settings for `source`: the CAs from `SSL_CERT_FILE`, `SSL_CERT_DIR` or the system store, and the proxy from
    /// `HTTPS_PROXY`, `NO_PROXY` and related variables. A directory needs neither.
    ///
    /// # Errors
    /// [`BundleError::Argument`] if the proxy for this site is unusable, because a direct connection would probably just time out.
    pub fn to(source: &Source) -> Result<Self, BundleError> {
        if matches!(source, Source::Directory(_)) {
            return Ok(Self::default());
        }
        let setting = PROXY_VARIABLES
            .into_iter()
            .find(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
        let found = Proxy::try_from_env();
        let proxy = if found
            .as_ref()
            .is_some_and(|proxy| bypasses_proxy(proxy, source))
        {
            found
        } else {
            usable(found, setting)?
        };
        Ok(Self {
            // A missing trust store is reported at the handshake.
            cas: rustls_native_certs::load_native_certs().certs,
            proxy,
        })
    }

    /// Connects directly and trusts these CAs.
    pub fn trusting(cas: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        Self {
            cas: cas.into_iter().collect(),
            proxy: None,
        }
    }

    /// Sets a proxy, such as `http://proxy.example.org:3128`.
    ///
    /// # Errors
    /// [`BundleError::Argument`] if the proxy is invalid or unsupported.
    pub fn through(mut self, proxy: &str) -> Result<Self, BundleError> {
        self.proxy = usable(Proxy::new(proxy).ok(), Some("the proxy"))?;
        Ok(self)
    }
}

/// Whether `NO_PROXY` matches the mirror.
fn bypasses_proxy(proxy: &Proxy, source: &Source) -> bool {
    let Source::Mirror(site) = source else {
        return false;
    };
    let site = site.parse::<Uri>();
    site.is_ok_and(|site| proxy.is_no_proxy(&site))
}

/// Validates the proxy. Errors omit its URL, which may contain a password.
fn usable(
    proxy: Option<Proxy>,
    setting: Option<&'static str>,
) -> Result<Option<Proxy>, BundleError> {
    let refused = |value: &str| BundleError::Argument {
        what: setting.unwrap_or("the proxy"),
        value: value.to_owned(),
        advice: "write it as http://proxy.example.org:3128; the proxy has to allow CONNECT",
    };
    match proxy.as_ref().map(Proxy::protocol) {
        Some(ProxyProtocol::Http | ProxyProtocol::Https) => Ok(proxy),
        Some(other) => Err(refused(&other.to_string())),
        None if setting.is_some() => Err(refused("…")),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_that_cannot_be_used_is_refused_without_its_password() {
        let through = |proxy: &str| Access::default().through(proxy);
        assert!(through("http://ann:secret@proxy:3128").is_ok());
        for proxy in [
            "socks5://ann:secret@proxy:1080",
            "ftp://ann:secret@proxy:21",
        ] {
            let error = through(proxy).unwrap_err();
            assert_eq!(error.code(), "KHA1201", "{proxy}");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
        assert!(usable(None, None).unwrap().is_none());
    }

    #[test]
    fn a_directory_ignores_the_environment() {
        let access = Access::to(&Source::Directory("/srv/programs".into())).unwrap();
        assert!(access.cas.is_empty() && access.proxy.is_none());
    }
}
