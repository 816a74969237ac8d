//! Connects a node to any member of its cluster. The server's name and address are not verified, so the VIP and the endpoint work.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use khactl_pki::CertFacts;
use rustls::client::{ResolvesClientCert, verify_server_cert_signed_by_trust_anchor};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tonic::transport::Channel;
use tower::service_fn;

use super::certificate::LiveCertificate;
use super::dial::{DialError, dial};
use super::identity::Identity;
use super::pinned::addresses;
use super::tls::{Presented, ServerPolicy, client, provider};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// One ping for each held call. A node notices a lost leader well before the next leader considers it silent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(6);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects to `endpoint` ("HOST:9443") if a member answers there whose certificate is from a CA in `ca_pem`, and not from before
/// the restore at `restored_at_ms`. Every reconnect verifies that again.
pub async fn connect_member(
    endpoint: &str,
    ca_pem: &str,
    restored_at_ms: i64,
    own: Option<Arc<LiveCertificate>>,
) -> Result<Channel, DialError> {
    let mut failed = DialError::Resolve {
        endpoint: endpoint.into(),
        source: None,
    };
    for address in addresses(endpoint).await? {
        match connect(
            address,
            MemberPolicy::new(ca_pem, restored_at_ms),
            own.clone(),
        )
        .await
        {
            Ok(channel) => return Ok(channel),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

async fn connect(
    address: SocketAddr,
    policy: MemberPolicy,
    own: Option<Arc<LiveCertificate>>,
) -> Result<Channel, DialError> {
    let own = own.map(|own| own as Arc<dyn ResolvesClientCert>);
    let config = client(policy, own).map_err(|source| DialError::Handshake {
        address,
        source: io::Error::other(source),
    })?;
    let mut first = Some(dial(address, Arc::clone(&config), CONNECT_TIMEOUT).await?);
    let connector = service_fn(move |_| {
        let (ready, config) = (first.take(), Arc::clone(&config));
        async move {
            match ready {
                Some(stream) => Ok(TokioIo::new(stream)),
                None => dial(address, config, CONNECT_TIMEOUT)
                    .await
                    .map(TokioIo::new),
            }
        }
    });
    Ok(super::peers::endpoint(address)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .connect_with_connector_lazy(connector))
}

#[derive(Debug)]
struct MemberPolicy {
    roots: RootCertStore,
    restored_at_ms: i64,
}

impl MemberPolicy {
    fn new(ca_pem: &str, restored_at_ms: i64) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            CertificateDer::pem_slice_iter(ca_pem.as_bytes()).map_while(Result::ok),
        );
        Self {
            roots,
            restored_at_ms,
        }
    }
}

impl ServerPolicy for MemberPolicy {
    fn check(&self, presented: &Presented<'_>) -> Result<(), Error> {
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(presented.cert)?,
            &self.roots,
            presented.intermediates,
            presented.now,
            provider().signature_verification_algorithms.all,
        )?;
        let current = CertFacts::from_der(presented.cert)
            .is_ok_and(|facts| facts.restored_at_ms() >= self.restored_at_ms);
        if current
            && matches!(
                Identity::of_certificate(presented.cert),
                Identity::Host { .. }
            )
        {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use khactl_pki::{Ca, CaName, CertKey, CertProfile, CheckedRequest, Serial, restored_name};
    use rustls_pki_types::{ServerName, UnixTime};

    use super::*;

    #[test]
    fn only_a_member_of_the_newest_restore_is_accepted() {
        const NOW_S: i64 = 1_800_000_000;
        let new_ca = || Ca::generate(CaName::Agents, "prod", NOW_S, Serial::new([1; 16])).unwrap();
        let (trusted, other) = (new_ca(), new_ca());
        let accepts = |ca: &Ca, kind: &str, restored_at_ms: i64| {
            let request = CertKey::generate("a").unwrap().request("a").unwrap();
            let profile = CertProfile {
                issuer: CaName::Agents,
                common_name: format!("khactl:{kind}:a"),
                organization: Some(format!("khactl:{kind}s")),
                sans: vec![restored_name(restored_at_ms)],
                server: true,
                client: true,
            };
            let pem = ca
                .sign(
                    &CheckedRequest::from_pem(&request).unwrap(),
                    &profile,
                    NOW_S,
                    Serial::new([2; 16]),
                )
                .unwrap();
            let presented = Presented {
                cert: &CertificateDer::from_pem_slice(pem.as_bytes()).unwrap(),
                intermediates: &[],
                name: &ServerName::try_from("vip.test").unwrap(),
                now: UnixTime::since_unix_epoch(Duration::from_secs(NOW_S.unsigned_abs())),
            };
            MemberPolicy::new(trusted.certificate_pem(), 5)
                .check(&presented)
                .is_ok()
        };
        assert!(accepts(&trusted, "host", 5) && accepts(&trusted, "host", 6));
        assert!(!accepts(&trusted, "host", 4));
        assert!(!accepts(&trusted, "node", 5));
        assert!(!accepts(&other, "host", 5));
    }
}
