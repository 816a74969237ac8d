//! Changes in the life of a host: a new address, removal from the cluster, shutdown and reset.

pub(crate) mod address;
pub(crate) mod copies;
pub(crate) mod membership;
pub(crate) mod post_removal;
pub(crate) mod reset;
pub(crate) mod shutdown;
