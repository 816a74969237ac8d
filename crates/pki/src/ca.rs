//! Certificate authorities (CAs). Their keys are stored sealed in the replicated state.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use time::OffsetDateTime;
use zeroize::{Zeroize, Zeroizing};

use crate::cert_facts::der_of;
use crate::sealing::NONCE_BYTES;
use crate::{
    CertFacts, CertProfile, Chain, CheckedRequest, Pin, PkiError, San, SealingKey, issuer_name,
};

/// The lifetime of a CA that is not rotated: 50 years. No certificate outlives its CA.
pub const CA_LIFETIME: Duration = Duration::from_hours(50 * 365 * 24);
/// The lifetime of a certificate: 1 year, capped at its CA's expiry.
pub const CERT_LIFETIME: Duration = Duration::from_hours(365 * 24);
/// How far `notBefore` lies in the past, for hosts whose clocks are behind the signer's.
pub(crate) const BACKDATE: Duration = Duration::from_mins(5);
/// How far a CA's `notBefore` lies in the past. A cluster that is bootstrapped with a fast clock, typically due to a wrong time zone,
/// then keeps working after the clock is corrected.
const CA_BACKDATE: Duration = Duration::from_hours(48);

/// Identifies one of the cluster's CAs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CaName {
    /// Agents and their administrators.
    Agents,
    /// The Kubernetes cluster CA.
    Kubernetes,
    /// The API server as a proxy for extension API servers.
    FrontProxy,
    /// etcd's servers, peers and clients.
    Etcd,
}

impl CaName {
    pub const ALL: [Self; 4] = [Self::Agents, Self::Kubernetes, Self::FrontProxy, Self::Etcd];

    /// The stable name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Agents => "khactl-ca",
            Self::Kubernetes => "kubernetes",
            Self::FrontProxy => "front-proxy",
            Self::Etcd => "etcd",
        }
    }
}

impl fmt::Display for CaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for CaName {
    type Err = PkiError;

    fn from_str(name: &str) -> Result<Self, PkiError> {
        Self::ALL
            .into_iter()
            .find(|ca| ca.as_str() == name)
            .ok_or_else(|| PkiError::UnknownCa {
                name: name.to_owned(),
            })
    }
}

/// A serial number from 16 random bytes. Two bits are fixed, so that it is positive and has a constant length.
#[derive(Debug, Clone, Copy)]
pub struct Serial([u8; 16]);

impl Serial {
    /// A serial number from fresh random bytes.
    pub const fn new(mut random: [u8; 16]) -> Self {
        random[0] = (random[0] & 0x7f) | 0x40;
        Self(random)
    }

    fn number(self) -> SerialNumber {
        SerialNumber::from_slice(&self.0)
    }
}

/// A CA certificate with its key.
pub struct Ca {
    name: CaName,
    certificate_pem: String,
    certificate: CertificateDer<'static>,
    not_after_s: i64,
    key: KeyPair,
}

impl Ca {
    /// Generates a CA that is valid from two days before `now_s` (Unix seconds).
    pub fn generate(
        name: CaName,
        cluster: &str,
        now_s: i64,
        serial: Serial,
    ) -> Result<Self, PkiError> {
        let refused = |source: rcgen::Error| PkiError::MakeCertificate {
            what: name.to_string(),
            source: source.into(),
        };
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|source| {
            PkiError::GenerateKey {
                what: name.to_string(),
                source: source.into(),
            }
        })?;
        let mut params = CertificateParams::default();
        params.not_before = instant(now_s - seconds(CA_BACKDATE), name.as_str())?;
        params.not_after = instant(now_s + seconds(CA_LIFETIME), name.as_str())?;
        params.serial_number = Some(serial.number());
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, cluster);
        params
            .distinguished_name
            .push(DnType::CommonName, name.as_str());
        // OpenSSL selects a trusted certificate by its subject, so the two CAs of a rotation need different ones.
        let unit = hex::encode(&serial.0[..4]);
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, unit);
        // Path length 0: an intermediate CA could only be a mistake or an attack.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::CrlSign,
        ];
        let certificate = params.self_signed(&key).map_err(refused)?;
        Ok(Self {
            name,
            certificate_pem: certificate.pem(),
            certificate: certificate.der().clone(),
            not_after_s: params.not_after.unix_timestamp(),
            key,
        })
    }

    /// Loads a CA from PEM. Fails if the key does not match the certificate.
    pub fn load(name: CaName, certificate_pem: &str, key_pem: &str) -> Result<Self, PkiError> {
        let ca = name.as_str();
        let facts = CertFacts::from_pem(certificate_pem).map_err(|source| PkiError::LoadCa {
            ca,
            source: source.into(),
        })?;
        // An imported CA may have an RSA key.
        let key = KeyPair::from_pem(key_pem).map_err(|source| PkiError::LoadCa {
            ca,
            source: source.into(),
        })?;
        if !facts.is_ca || facts.pin != Pin::of_spki(&key.subject_public_key_info()) {
            return Err(PkiError::CaKeyMismatch { ca });
        }
        Ok(Self {
            name,
            certificate_pem: certificate_pem.to_owned(),
            certificate: der_of(certificate_pem)?.into(),
            not_after_s: facts.not_after_s,
            key,
        })
    }

    /// Loads a CA from the replicated state.
    pub fn unseal(
        name: CaName,
        certificate_pem: &str,
        sealing_key: &SealingKey,
        cluster_id: &str,
        sealed_key: &[u8],
    ) -> Result<Self, PkiError> {
        let key = sealing_key.unseal(cluster_id, name.as_str(), sealed_key)?;
        let key = std::str::from_utf8(&key).map_err(|source| PkiError::LoadCa {
            ca: name.as_str(),
            source: source.into(),
        })?;
        Self::load(name, certificate_pem, key)
    }

    /// The key as the replicated state holds it. The nonce is fresh random bytes.
    pub fn seal(
        &self,
        sealing_key: &SealingKey,
        cluster_id: &str,
        nonce: [u8; NONCE_BYTES],
    ) -> Result<Vec<u8>, PkiError> {
        sealing_key.seal(
            cluster_id,
            self.name.as_str(),
            nonce,
            self.key_pem().as_bytes(),
        )
    }

    pub const fn name(&self) -> CaName {
        self.name
    }

    /// The certificate as PEM, followed by an intermediate's chain.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The key as PEM. kube-controller-manager wants that of `kubernetes` in a file of its own (0600).
    pub fn key_pem(&self) -> Zeroizing<String> {
        // rcgen keeps a loaded key's encoding but labels it as PKCS#8, and Go selects its parser by the label.
        let label = match PrivateKeyDer::try_from(self.key.serialized_der()) {
            Ok(PrivateKeyDer::Pkcs1(_)) => "RSA PRIVATE KEY",
            Ok(PrivateKeyDer::Sec1(_)) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        Zeroizing::new(Zeroizing::new(self.key.serialize_pem()).replace("PRIVATE KEY", label))
    }

    /// The pin of the CA's key, as used in join tokens.
    pub fn pin(&self) -> Pin {
        Pin::of_spki(&self.key.subject_public_key_info())
    }

    /// Issues a PEM certificate. Only the public key comes from the request; the rest comes from the profile. It is valid from five
    /// minutes before `now_s` (Unix seconds) for a year, or until the CA expires. A server's certificate is followed by any intermediates.
    pub fn sign(
        &self,
        request: &CheckedRequest,
        profile: &CertProfile,
        now_s: i64,
        serial: Serial,
    ) -> Result<String, PkiError> {
        self.sign_for(CERT_LIFETIME, request, profile, now_s, serial)
    }

    /// Like `sign`, with a custom lifetime.
    pub fn sign_for(
        &self,
        lifetime: Duration,
        request: &CheckedRequest,
        profile: &CertProfile,
        now_s: i64,
        serial: Serial,
    ) -> Result<String, PkiError> {
        let what = profile.common_name.as_str();
        let refused = |source: rcgen::Error| PkiError::MakeCertificate {
            what: what.to_owned(),
            source: source.into(),
        };
        if profile.issuer != self.name {
            return Err(PkiError::WrongCa {
                what: what.to_owned(),
                ca: self.name.as_str(),
                belongs_to: profile.issuer.as_str(),
            });
        }
        let mut params = CertificateParams::default();
        params.not_before = instant(now_s - seconds(BACKDATE), what)?;
        params.not_after = instant((now_s + seconds(lifetime)).min(self.not_after_s), what)?;
        params.serial_number = Some(serial.number());
        params.distinguished_name = DistinguishedName::new();
        if let Some(organization) = profile.organization.as_deref() {
            params
                .distinguished_name
                .push(DnType::OrganizationName, organization);
        }
        params.distinguished_name.push(DnType::CommonName, what);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        if profile.server {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        if profile.client {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        for san in &profile.sans {
            params.subject_alt_names.push(match san {
                San::Ip(address) => SanType::IpAddress(*address),
                San::Dns(name) => {
                    SanType::DnsName(name.as_str().try_into().map_err(|_| PkiError::BadName {
                        what: what.to_owned(),
                        name: name.clone(),
                    })?)
                }
            });
        }
        let issuer = Issuer::from_ca_cert_der(&self.certificate, &self.key).map_err(refused)?;
        let certificate = params
            .signed_by(&request.public_key, &issuer)
            .map_err(refused)?;
        let mut pem = issuer_name::corrected(certificate.der(), &self.certificate, &self.key)
            .map_err(refused)?;
        if profile.server {
            pem.push_str(&Chain::stored(&self.certificate_pem).intermediates_pem());
        }
        Ok(pem)
    }
}

impl Drop for Ca {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl fmt::Debug for Ca {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Authority({}, {})", self.name, self.pin())
    }
}

fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

fn instant(unix_s: i64, what: &str) -> Result<OffsetDateTime, PkiError> {
    OffsetDateTime::from_unix_timestamp(unix_s).map_err(|source| PkiError::MakeCertificate {
        what: what.to_owned(),
        source: source.into(),
    })
}
