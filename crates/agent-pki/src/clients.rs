//! Client certificates which khad keeps in memory or hands to a user.

use std::time::Duration;

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time::agreed_s;
use khactl_pki::{CaName, CertFacts, CertKey, CertProfile, CheckedRequest, PkiError};
use zeroize::Zeroizing;

use super::issue::{load_ca, pki_error, serial};

/// The subject and lifetime of a new client certificate.
pub struct Client<'a> {
    pub user: &'a str,
    pub group: Option<&'a str>,
    pub life: Duration,
}

/// A certificate and its key, in PEM.
pub struct Issued {
    pub certificate: String,
    pub key: Zeroizing<String>,
    pub facts: CertFacts,
}

impl Issued {
    /// The certificate followed by the key.
    pub fn pem(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{}{}", self.certificate, *self.key))
    }
}

/// A certificate for a new key.
///
/// # Errors
/// The cluster state lacks that CA.
pub fn issue(
    cluster: &Cluster,
    issuer: CaName,
    client: &Client<'_>,
    context: &str,
) -> Result<Issued, AgentError> {
    let to_error = |error: PkiError| pki_error(context, &error);
    let key = CertKey::generate(client.user).map_err(to_error)?;
    let request =
        CheckedRequest::from_pem(&key.request(client.user).map_err(to_error)?).map_err(to_error)?;
    let (certificate, facts) = sign(cluster, issuer, client, &request, context)?;
    Ok(Issued {
        certificate,
        key: key.pem(),
        facts,
    })
}

/// A certificate in PEM for the key of a request.
///
/// # Errors
/// The cluster state lacks that CA.
pub fn sign(
    cluster: &Cluster,
    issuer: CaName,
    client: &Client<'_>,
    request: &CheckedRequest,
    context: &str,
) -> Result<(String, CertFacts), AgentError> {
    let to_error = |error: PkiError| pki_error(context, &error);
    let ca = load_ca(&cluster.state(), &cluster.sealing(), issuer)?;
    let profile = CertProfile {
        issuer,
        common_name: client.user.to_owned(),
        organization: client.group.map(str::to_owned),
        sans: Vec::new(),
        server: false,
        client: true,
    };
    let certificate = ca
        .sign_for(client.life, request, &profile, agreed_s(), serial()?)
        .map_err(to_error)?;
    let facts = CertFacts::from_pem(&certificate).map_err(to_error)?;
    Ok((certificate, facts))
}
