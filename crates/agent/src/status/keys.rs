//! The cluster's keys in `status`, by their public parts.

use khactl_model::state::{ClusterState, Key, SealedSecret};
use khactl_model::status::KeyStatus;
use khactl_pki::CertFacts;
use khactl_plan::sha256_hex;

/// The length of the digest prefix that identifies a key.
const DIGITS: usize = 16;

pub(super) fn list(state: &ClusterState) -> Vec<KeyStatus> {
    let mut keys = Vec::new();
    for key in Key::ALL {
        let active = state.active_key(key);
        // The first sealing key has no entry.
        if active.is_some() || key == Key::Sealing {
            keys.push(describe(key, "active", active.as_ref()));
        }
        keys.extend(
            state
                .next_key(key)
                .map(|next| describe(key, "next", Some(next))),
        );
        keys.extend(
            state
                .previous_key(key)
                .map(|previous| describe(key, "previous", Some(previous))),
        );
    }
    keys
}

fn describe(key: Key, state: &str, secret: Option<&SealedSecret>) -> KeyStatus {
    let public = secret.map_or("", |secret| &secret.public_pem);
    let ca = CertFacts::from_pem(public).ok();
    let id = match &ca {
        Some(ca) => ca.pin.to_hex()[..DIGITS].to_owned(),
        None if key == Key::Encryption || public.is_empty() => public.to_owned(),
        None => sha256_hex(public.as_bytes())[..DIGITS].to_owned(),
    };
    KeyStatus {
        name: key.name().to_owned(),
        state: state.to_owned(),
        id,
        not_after_s: ca.map(|ca| ca.not_after_s),
    }
}
