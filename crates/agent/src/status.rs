//! What `khactl status` and `khactl logs` show.

pub(crate) mod cluster_status;
pub(crate) mod encryption;
mod keys;
pub(crate) mod logs;
pub(crate) mod overview;
pub(crate) mod workloads;
