//! khavip on real interfaces and real sockets, in network namespaces. Needs root.

mod address;
mod client_reset;
mod conflict;
mod failover;
mod fence;
mod flood;
mod links;
mod load;
mod neighbours;
mod network;
mod on_acquire;
mod orphans;
mod routed;
mod services;
mod sniffer;
mod threads;
