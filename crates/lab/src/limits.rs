//! The maximum size of a lab.

/// More hosts than any quorum needs, and far below the VIP's own address.
pub const HOSTS_MAX: usize = 50;

/// This many nodes and this many workers fit between the VIP and the client.
pub const WORKERS_MAX: usize = 40;
