//! Moving work away from a failed host: the VIP, the controllers' Leases, and the endpoints of the `kubernetes` Service.

pub mod early_election;
pub mod endpoints;
pub(crate) mod lease_profile;
pub mod lost_writes;
pub(crate) mod placement;
pub mod reachability;
pub mod services;
pub mod spreading;
pub mod takeover;
