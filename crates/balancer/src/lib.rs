//! A TCP load balancer for API servers, and for the node ports of a Service. It listens on the VIP and on loopback, forwards each
//! connection to a healthy backend, and stops using a failed backend immediately.
//!
//! [`Balancer`] is the handle; the caller runs [`BalancerTask`] on its runtime. The balancer never terminates TLS and manages neither
//! the lease nor the VIP.

mod backend;
mod balancer;
mod check;
mod check_history;
mod check_loop;
mod clients;
mod config;
mod connection;
mod dial;
mod error;
mod half_open;
mod health;
mod latency;
mod limit;
mod listener;
mod lull;
mod node_check;
mod node_dial;
mod permits;
mod pick;
mod proxy;
mod relay;
mod rendezvous;
mod replay;
mod retry_history;
mod schedule;
mod speculative_retry;
mod suspension;
mod suspicion;
mod task;
mod tls;
mod worker;

pub use backend::{BackendStatus, LastReset};
pub use balancer::{Balancer, BalancerStatus, Suspension};
pub use check_history::{CheckHistory, Failure, Peer, Reset};
pub use clients::{ClientSet, Clients, Flow};
pub use config::{
    BackendConfig, BalancerConfig, HealthConfig, Identity, Limits, Method, Network, NodeCheck,
    Scheme,
};
pub use error::BalancerError;
pub use health::Health;
pub use node_dial::NODE_CLIENT_DESCRIPTORS;
pub use pick::{Candidate, Picker};
pub use suspicion::{Evidence, Suspicion};
pub use task::BalancerTask;
