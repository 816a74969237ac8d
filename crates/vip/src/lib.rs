//! khavip, the data plane: the lease thread, the VIP address and its announcements, and the balancer. khad pushes the configuration
//! over a Unix socket; while khad is down, khavip keeps running with the last one. It does not use Raft or write to disk. Its only
//! child processes are `nft`, for the fallback gate, and the supervisor of `vip.onAcquire`.

pub mod address;
pub mod config;
pub mod control;
pub mod error;
pub mod fence;
pub mod gate;
pub mod hand_over;
mod instance;
pub mod lease;
pub mod on_acquire;
mod orphans;
pub mod problem;
mod reason;
pub mod release;
pub mod run;
pub mod service;
mod services;
