//! Changes in the life of a host: a new address, removal from the cluster, shutdown and reset.

pub mod address;
pub mod copies;
pub mod membership;
pub mod post_removal;
pub mod reset;
pub mod shutdown;
