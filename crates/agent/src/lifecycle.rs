//! The ends of a host: removal from the cluster, shutdown and reset.

pub(crate) mod membership;
pub(crate) mod post_removal;
pub(crate) mod reset;
pub(crate) mod shutdown;
