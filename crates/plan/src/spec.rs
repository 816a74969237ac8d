//! What a spec implies and which changes are safe: addresses, arguments, files, encryption and feature levels.

pub mod addresses;
pub mod argument_files;
pub(crate) mod change;
pub mod defaults;
pub mod encryption;
pub mod features;
pub(crate) mod implied_args;
pub mod kubeadm;
pub(crate) mod oidc;
pub mod overrides;
pub mod pod_security;
pub mod spec_files;
pub(crate) mod vip_preference;
