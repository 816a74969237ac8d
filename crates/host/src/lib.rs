//! Applies effects on one host (files, users, verified binaries, supervised processes, logs, probes, etcd calls) and collects the facts
//! that planning needs.
//!
//! This crate makes no decisions: `khactl_plan` decides what to run, when to restart it and what a failed probe means. Components keep
//! running when the agent exits, and the next agent adopts them.

pub mod access;
pub mod activity;
pub mod bundle;
pub mod disk_probe;
pub mod error;
pub mod etcd;
pub mod files;
pub mod leader_lease;
pub mod logs;
pub mod memory;
pub mod metrics;
pub mod neighbor;
pub mod network;
mod offload;
pub mod own_node;
pub mod ports;
pub mod preflight;
pub mod probe;
pub mod process;
mod procfs;
pub mod reboot;
pub mod resources;
pub mod tcp_timeouts;
pub mod tls;
pub mod users;

pub use error::HostError;
pub use khactl_bundle::digest;
