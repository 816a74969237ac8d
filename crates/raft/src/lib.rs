//! Consensus between the agents: openraft on RocksDB, over gRPC channels that the caller provides.
//!
//! [`Raft`] replicates opaque commands into a [`Machine`]. No openraft or RocksDB type is part of the public interface. This crate does
//! not interpret commands, open connections or read certificates.
//!
//! One RocksDB under [`Config::data_dir`] holds the store's owner, the vote, the log, the committed and purged positions, and the last
//! snapshot. The state machine is in memory, and is rebuilt from the snapshot and the log at startup.

mod acknowledged;
mod codec;
mod config;
mod convert;
mod early_election;
mod error;
mod headroom;
mod heartbeats;
mod holdoff;
mod log_store;
mod machine;
mod membership;
mod network;
mod peer;
mod quarantine;
mod raft;
mod recovery;
mod service;
mod state_machine;
mod status;
mod store;
mod types;
mod writer;

pub use config::Config;
pub use error::Error;
pub use machine::Machine;
pub use peer::{Dial, Peer};
pub use quarantine::{kept_store, needs_rebuild, set_aside};
pub use raft::Raft;
pub use service::Service;
pub use state_machine::Replica;
pub use status::Status;

#[cfg(test)]
mod storage_suite;
