//! Synchronous netlink requests, and raw frames, ICMP echoes and TCP segments, shared by khavip, the pod network and khad's probes.

pub mod channel;
pub mod frames;
pub mod icmp;
pub mod message;
pub mod route;
pub mod segment;
pub mod sockets;
