//! Generated wire and log formats, their conversion into `khactl_model`, and the error that calls return.
//!
//! Contains no policy. A message that cannot be converted is rejected with the name of the invalid field.

pub mod entry;
mod error;
mod refusal;

pub use error::Error;
pub use refusal::{refusal, status};

/// The user agent of a client that ends every command at its own timeout, so that khad needs no limit for a step.
pub const TIMED_CLIENT: &str = "khactl-with-timeout";
/// The response header with the ID of a call that streams its progress; see `calls.proto`.
pub const CALL_HEADER: &str = "khactl-call";
/// How long khad follows one step for any other client, or for one that has gone.
pub const STEP_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(10);

/// khavip's lock in the run directory. khad recognizes a held lock by this name in khavip's error.
pub const KHAVIP_LOCK: &str = "khavip.lock";

/// khactl's own messages and services (`/proto/khactl/v1`).
#[allow(unreachable_pub, clippy::pedantic, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("khactl.v1");
}

/// The part of etcd's API that khactl uses (`/proto/etcd`).
#[allow(unreachable_pub, clippy::pedantic, reason = "generated code")]
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}
