//! Parses the parts of a kubeconfig that a client with a certificate needs.

use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use khactl_errors::{chain, codes};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde::Deserialize;

use crate::failure::Failure;

#[derive(Deserialize)]
struct File {
    clusters: Vec<Named>,
    users: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    cluster: Option<ClusterEntry>,
    user: Option<UserEntry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ClusterEntry {
    server: String,
    certificate_authority_data: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct UserEntry {
    client_certificate_data: String,
    client_key_data: String,
}

/// The API server's address and the TLS configuration.
#[derive(Clone)]
pub struct Access {
    /// `ADDRESS:PORT`
    pub(crate) server: String,
    /// The name that the server's certificate must have.
    pub(crate) name: ServerName<'static>,
    pub(crate) config: Arc<ClientConfig>,
    /// Whether the file has further clusters or users, which were ignored.
    pub(crate) has_others: bool,
}

pub fn read(path: &Path) -> Result<Access, Failure> {
    let unusable = |cause: String| {
        Failure::new(
            codes::LAB_KUBECONFIG_INVALID,
            format!("read {}", path.display()),
            cause,
            "create a new one with `khactl kubeconfig`",
        )
    };
    let text = crate::small_file::read_to_string(path).map_err(|error| unusable(chain(&error)))?;
    parse(&text).map_err(unusable)
}

pub(crate) fn parse(text: &str) -> Result<Access, String> {
    // The parser's error would quote the text, which holds a key.
    let file: File = serde_saphyr::from_str(text)
        .map_err(|_| "it is not a kubeconfig with an embedded CA, client certificate and key")?;
    let has_others = file.clusters.len() > 1 || file.users.len() > 1;
    let cluster = file.clusters.into_iter().find_map(|entry| entry.cluster);
    let user = file.users.into_iter().find_map(|entry| entry.user);
    let (Some(cluster), Some(user)) = (cluster, user) else {
        return Err("it has no cluster or no user".into());
    };
    let url = cluster.server.parse::<hyper::Uri>().unwrap_or_default();
    let (Some("https"), Some(host)) = (url.scheme_str(), url.host()) else {
        return Err("its server is not an https:// URL".into());
    };
    let server = format!("{host}:{}", url.port_u16().unwrap_or(443));
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|error| chain(&error))?;
    let mut roots = RootCertStore::empty();
    for ca in certificates(&cluster.certificate_authority_data)? {
        roots.add(ca).map_err(|error| chain(&error))?;
    }
    let key = PrivateKeyDer::from_pem_slice(&decode(&user.client_key_data)?)
        .map_err(|error| chain(&error))?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| chain(&error))?
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates(&user.client_certificate_data)?, key)
        .map_err(|error| chain(&error))?;
    Ok(Access {
        server,
        name,
        config: Arc::new(config),
        has_others,
    })
}

fn decode(data: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(data.trim()).map_err(|error| chain(&error))
}

fn certificates(data: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    CertificateDer::pem_slice_iter(&decode(data)?)
        .collect::<Result<_, _>>()
        .map_err(|error| chain(&error))
}
