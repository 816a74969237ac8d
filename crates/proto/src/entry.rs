//! Log entries: versioned protobuf on the wire and on the disk, `khactl_model` in memory.

mod answer;
mod decoding;
mod encoding;
mod error;
mod manifests;
mod secrets;
mod upgrades;
mod users;

#[cfg(test)]
mod tests;

pub use answer::{decode_answer, encode_answer};
pub use decoding::decode;
pub use encoding::encode;
pub use error::EntryError;

/// The version this agent writes, and the newest it reads.
pub const ENTRY_VERSION: u32 = 1;
