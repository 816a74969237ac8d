//! khad: the agent of a control-plane host. It owns the loops and their tasks, and serves operators and the other agents. What
//! hosts and the leader do next is decided in `khactl_plan`.
//!
//! Each module below is a layer, and imports only from the groups after its own. `scripts/layers` checks that.

mod daemon;

mod service;

mod operation;

mod reconcile;

mod backup;

mod preflight;

mod lifecycle;

mod bundle;
mod pki;
mod status;
mod vip;

mod node_files;
mod nodes;

mod state;

mod config;
mod error;
pub use khactl_net as net;
mod tasks;
mod time;

pub use daemon::main;

// For the integration tests.
pub use config::Config;
pub use operation::bootstrap::Bootstrap;
pub use pki::issue::{secret, unseal_ca_key};
pub use state::local_store::LocalStore;
pub use state::machine::ClusterMachine;
pub use state::reports::Reports;
pub use vip::spare_sockets::SpareSockets;
