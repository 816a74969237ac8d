//! Parses the parts of a kubeconfig that a client with a certificate needs.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use khactl_tls::api::Client;
use khactl_tls::http::Tls;
use serde::Deserialize;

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

/// The API server's address and the TLS settings.
#[derive(Debug, Clone)]
pub struct Access {
    /// `HOST:PORT`. Changing it does not change the name that the certificate must have.
    pub server: String,
    tls: Tls,
    /// Whether the file has further clusters or users, which were ignored.
    pub has_others: bool,
}

impl Access {
    /// A client with connections of its own.
    pub fn client(&self) -> Client {
        Client::new(self.server.clone(), Some(self.tls.clone()))
    }
}

/// Reads the first cluster and the first user.
pub fn parse(text: &str) -> Result<Access, String> {
    // The parser's error would quote the text, which holds a key.
    let file: File = serde_saphyr::from_str(text)
        .map_err(|_| "it is not a kubeconfig with an embedded CA, client certificate and key")?;
    let has_others = file.clusters.len() > 1 || file.users.len() > 1;
    let cluster = file.clusters.into_iter().find_map(|entry| entry.cluster);
    let user = file.users.into_iter().find_map(|entry| entry.user);
    let (Some(cluster), Some(user)) = (cluster, user) else {
        return Err("it has no cluster or no user".into());
    };
    let decode = |data: &str| STANDARD.decode(data.trim()).map_err(|e| e.to_string());
    let ca = decode(&cluster.certificate_authority_data)?;
    let chain = decode(&user.client_certificate_data)?;
    let key = decode(&user.client_key_data)?;
    let config = khactl_tls::verified(&ca, Some((&chain, &key)))?;
    let (server, tls) = Tls::for_url(Arc::new(config), &cluster.server)?;
    Ok(Access {
        server,
        tls,
        has_others,
    })
}
