//! The agent's gRPC services: `Admin` for users, `Enrol` for joining hosts and `Peer` for the other agents. The Raft service is in
//! `khactl_raft`.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod alerts;
mod automation;
mod backup;
pub(crate) mod backup_copies;
pub(crate) mod bundle;
mod calls;
pub(crate) mod enrol;
mod hosts;
mod keys;
mod kubeconfigs;
mod maintenance;
mod manifests;
pub(crate) mod metrics;
mod monitoring;
mod node_list;
pub(crate) mod node_service;
pub(crate) mod peer;
mod pools;
pub(crate) mod refusals;
mod tokens;
mod upgrade;
mod users;
mod write_check;
