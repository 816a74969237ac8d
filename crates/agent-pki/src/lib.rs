//! Issues and renews certificates.

pub mod admins;
pub mod api_client;
pub mod clients;
pub mod company;
pub mod health_client;
pub mod issue;
pub mod kubeconfig;
pub mod new_keys;
pub mod notes;
pub mod oidc;
pub mod renewal;
mod trust;
