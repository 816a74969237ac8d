//! What the status, events, logs, metrics and support bundles show.

pub(crate) mod cluster_status;
pub(crate) mod encryption;
pub(crate) mod events;
mod keys;
pub(crate) mod logs;
pub(crate) mod metrics;
pub(crate) mod nodes;
pub(crate) mod overview;
mod people;
pub(crate) mod redaction;
pub(crate) mod support;
pub(crate) mod workloads;
