//! What the status, events, logs, metrics and support bundles show.

pub mod cluster_status;
pub mod encryption;
pub mod events;
mod keys;
pub mod logs;
pub mod metrics;
pub mod nodes;
pub mod overview;
mod people;
pub mod redaction;
pub mod support;
pub mod workloads;
