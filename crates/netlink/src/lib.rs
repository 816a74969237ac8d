//! Synchronous netlink requests and raw TCP segments, shared by khavip and the pod network.

pub mod channel;
pub mod message;
pub mod segment;
