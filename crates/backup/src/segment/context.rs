//! The cluster state recorded at the end of a segment, so that a restore does not depend on the next full backup.

use std::collections::BTreeMap;
use std::fmt;

use prost::Message;

/// The part of the cluster's state that must match the restored data. Segments of 0.2.0 have none.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Context {
    /// The API servers' encryption configuration; empty if it could not be read.
    #[prost(bytes = "vec", tag = "1")]
    pub encryption: Vec<u8>,
    /// The uses left of each join token that is not revoked, by its ID.
    #[prost(btree_map = "string, uint32", tag = "2")]
    pub tokens: BTreeMap<String, u32>,
    /// The administrators who are not revoked, in the agent's format; empty if there are none.
    #[prost(bytes = "vec", tag = "3")]
    pub admins: Vec<u8>,
}

/// Omits the encryption keys.
impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("tokens", &self.tokens)
            .finish_non_exhaustive()
    }
}
