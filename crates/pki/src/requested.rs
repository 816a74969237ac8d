//! What a certificate request asks for. khactl signs none of it: it decides whether Kubernetes may.

use std::net::IpAddr;

use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;
use x509_parser::x509::AttributeTypeAndValue;

use crate::{PkiError, San};

/// The subject and the alternative names of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedIdentity {
    /// Every CN.
    pub common_names: Vec<String>,
    /// Every O.
    pub organizations: Vec<String>,
    /// DNS names and addresses.
    pub sans: Vec<San>,
}

impl RequestedIdentity {
    /// Reads a request with a key of any kind. One that asks for a name that `sans` cannot show is refused.
    pub fn from_pem(pem: &[u8]) -> Result<Self, PkiError> {
        let refused = |reason| PkiError::BadRequest { reason };
        // Kubernetes reads the first block that it can decode; with text before it the two might read different ones.
        if !pem.starts_with(b"-----BEGIN CERTIFICATE REQUEST-----") {
            return Err(refused("its PEM block is not a CERTIFICATE REQUEST"));
        }
        let (_, block) =
            x509_parser::pem::parse_x509_pem(pem).map_err(|_| refused("it is not PEM"))?;
        if pem.windows(10).filter(|text| text == b"-----BEGIN").count() != 1 {
            return Err(refused("it has trailing data"));
        }
        let (_, request) = X509CertificationRequest::from_der(&block.contents)
            .map_err(|_| refused("it is not a PKCS#10 request"))?;
        let info = &request.certification_request_info;
        // Only the first attribute with extensions is read below, and Kubernetes reads all of them.
        if info.attributes().len() > 1 {
            return Err(refused("it has more than one attribute"));
        }
        let mut sans = Vec::new();
        for extension in request.requested_extensions().into_iter().flatten() {
            match extension {
                ParsedExtension::SubjectAlternativeName(names) => {
                    for name in &names.general_names {
                        sans.push(san(name).ok_or(refused(
                            "it asks for a name that is neither a DNS name nor an address",
                        ))?);
                    }
                }
                ParsedExtension::ParseError { .. } => {
                    return Err(refused("one of its extensions cannot be read"));
                }
                _ => {}
            }
        }
        let text = |part: &AttributeTypeAndValue<'_>| part.as_str().unwrap_or_default().to_owned();
        Ok(Self {
            common_names: info.subject.iter_common_name().map(text).collect(),
            organizations: info.subject.iter_organization().map(text).collect(),
            sans,
        })
    }
}

fn san(name: &GeneralName<'_>) -> Option<San> {
    match *name {
        GeneralName::DNSName(name) => Some(San::dns(name)),
        GeneralName::IPAddress(bytes) => <[u8; 4]>::try_from(bytes)
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
            .ok()
            .map(San::Ip),
        _ => None,
    }
}
