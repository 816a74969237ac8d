//! A checksummed second copy of this host's identity files, plus the list of its peers.
//!
//! Every write goes to the copy first. An intact copy is therefore right, and a file that differs from it is damaged.

use khactl_plan::sha256_hex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

use crate::member_record::Contact;

/// The copied files below the data directory, with their modes.
pub(super) const FILES: [(&str, u32); 6] = [
    ("pki/khad/sealing.key", 0o600),
    ("pki/khad/ca.crt", 0o644),
    ("pki/khad/tls.key", 0o600),
    ("pki/khad/tls.crt", 0o644),
    ("state/has-store", 0o600),
    ("state/member.json", 0o600),
];

/// The content of `identity/copy`: a line with the SHA-256 of the rest, then this as JSON.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IdentityCopy {
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// The other hosts. This is the only record of them if the Raft store is lost.
    pub(super) peers: Vec<Contact>,
}

impl IdentityCopy {
    pub(super) fn encode(&self) -> Vec<u8> {
        let json = Zeroizing::new(serde_json::to_vec(self).expect("it has text keys alone"));
        [sha256_hex(&json).as_bytes(), b"\n", &json].concat()
    }

    /// `None` if it is damaged.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (digest, json) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n')? + 1);
        let intact = digest.trim_ascii_end() == sha256_hex(json).as_bytes();
        serde_json::from_slice(json).ok().filter(|_| intact)
    }
}

impl Drop for IdentityCopy {
    fn drop(&mut self) {
        self.files.values_mut().for_each(zeroize::Zeroize::zeroize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_altered_or_missing_byte_is_noticed() {
        let copy = IdentityCopy {
            files: [("pki/khad/sealing.key".to_owned(), vec![1, 2, 3])].into(),
            peers: Vec::new(),
        };
        let bytes = copy.encode();
        assert!(IdentityCopy::decode(&bytes) == Some(copy));
        for at in 0..bytes.len() {
            let mut altered = bytes.clone();
            altered[at] ^= 1;
            assert!(IdentityCopy::decode(&altered).is_none(), "{at}");
            assert!(IdentityCopy::decode(&bytes[..at]).is_none(), "{at}");
        }
    }
}
