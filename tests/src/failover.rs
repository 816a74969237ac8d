//! Injects faults on the VIP's holder in a running cluster, and records what the oracle and a client observe.
//!
//! Nothing here asserts timings. The oracle detects two hosts answering at once, the cluster's state shows whether it recovered, and
//! outages are only reported.

mod fault;
mod history;
mod inject;
mod table;
mod timeline;
mod trial;
mod watched;

pub use fault::{Fault, Placement};
pub use inject::InjectedFault;
pub use table::table;
pub use trial::Trial;
pub use watched::{PERIOD, Watched};
