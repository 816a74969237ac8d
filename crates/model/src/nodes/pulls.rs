//! How a node pulls images: `spec.nodes.registries` and `spec.nodes.proxy`, with the content of their files.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Text that `Debug` does not print.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The settings apply at once, without a drain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pulls {
    /// By `HOST` or `HOST:PORT`, or `_default` for all others.
    pub registries: BTreeMap<String, Registry>,
    /// `None`: the node agent's environment applies.
    pub proxy: Option<Proxy>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Registry {
    /// The URLs to try before the registry itself.
    pub mirrors: Vec<String>,
    pub ca_pem: Option<String>,
    /// The client certificate, followed by its key.
    pub client_pem: Option<Secret>,
    /// The user name and the password.
    pub login: Option<(String, Secret)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Proxy {
    /// A URL that includes the login.
    pub http: Option<Secret>,
    /// A URL that includes the login.
    pub https: Option<Secret>,
    /// The node adds its own address.
    pub no_proxy: Vec<String>,
}
