//! The trusted CAs and the proxy for downloads.
//!
//! Only this module reads the environment, once per bundle.

mod proxy;

use rustls::pki_types::CertificateDer;
use ureq::Proxy;

use crate::error::BundleError;
use crate::source::Source;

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
        let proxy = proxy::choose(source, |name| std::env::var(name).ok())?;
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
        self.proxy = Some(proxy::parse("the proxy", proxy, &[])?);
        Ok(self)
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
    }

    #[test]
    fn a_directory_ignores_the_environment() {
        let access = Access::to(&Source::Directory("/srv/programs".into())).unwrap();
        assert!(access.cas.is_empty() && access.proxy.is_none());
    }
}
