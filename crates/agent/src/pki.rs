//! Issues and renews certificates.

pub(crate) mod admins;
pub(crate) mod api_client;
pub(crate) mod clients;
pub(crate) mod company;
pub(crate) mod health_client;
pub(crate) mod issue;
pub(crate) mod kubeconfig;
pub(crate) mod new_keys;
pub(crate) mod notes;
pub(crate) mod oidc;
pub(crate) mod renewal;
mod trust;
