//! The data model of khactl: the cluster spec, the replicated state, host reports and shared timing. No async, no IO, no clock: time is
//! an argument.

pub mod automation;
pub mod carried_keys;
pub mod command;
pub mod component;
pub mod etcd;
pub mod event;
pub mod facts;
pub mod health;
pub mod leader_lease;
pub mod manifests;
pub mod metrics;
pub mod nodes;
pub mod preflight;
mod problem;
pub mod rehearsal;
pub mod releases;
pub mod restart;
pub mod spec;
pub mod state;
pub mod status;
pub mod text;
pub mod upgrade_plan;

/// The port of the agents' API (TCP) and of the lease protocol (UDP).
pub const AGENT_PORT: u16 = 9443;
/// The port on which etcd's members reach each other.
pub const ETCD_PEER_PORT: u16 = 2380;
