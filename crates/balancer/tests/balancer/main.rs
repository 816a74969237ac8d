//! The balancer between real sockets on loopback.

mod balancing;
mod ca;
mod closing;
mod failing;
mod methods;
mod node_ports;
mod server;
mod threads;
mod tls_health;
