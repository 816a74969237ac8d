//! The encryption configuration for the keys that khactl manages.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use khactl_model::state::IDENTITY_KEY;
use serde_json::json;

use super::stored::marker_of;

/// Encrypts Secrets with the first of these keys, given by name and secret, and reads with all. secretbox authenticates, and unlike
/// aesgcm it has no limit on the writes under one key.
pub fn configuration(keys: &[(&str, &[u8])]) -> String {
    let provider = |(name, secret): &(&str, &[u8])| match *name {
        IDENTITY_KEY => json!({"identity": {}}),
        name => json!({"secretbox": {"keys": [{"name": name, "secret": STANDARD.encode(secret)}]}}),
    };
    let file = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": keys.iter().map(provider).collect::<Vec<_>>()}],
    });
    file.to_string()
}

/// The name of the key that has encrypted a value in etcd.
pub fn key_of(value: &[u8]) -> String {
    let marker = marker_of(value);
    let name = marker.trim_end_matches(':').rsplit(':').next();
    name.filter(|name| !name.is_empty())
        .unwrap_or(IDENTITY_KEY)
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::encryption::{EncryptionConfig, writes_ahead};

    #[test]
    fn each_phase_reads_what_the_next_one_writes() {
        let (plain, key) = ((IDENTITY_KEY, &[][..]), ("khactl-1", &[1; 32][..]));
        let parse = |keys: &[_]| EncryptionConfig::parse(configuration(keys).as_bytes()).unwrap();
        let phases = [
            parse(&[plain]),
            parse(&[plain, key]),
            parse(&[key, plain]),
            parse(&[key]),
        ];
        for pair in phases.windows(2) {
            assert!(!writes_ahead(&pair[..1], &pair[1]));
        }
        assert!(writes_ahead(&phases[..1], &phases[2]));
    }

    #[test]
    fn a_stored_value_names_its_key() {
        assert_eq!(key_of(b"k8s:enc:secretbox:v1:khactl-1:a:b"), "khactl-1");
        assert_eq!(key_of(b"k8s\0plain"), IDENTITY_KEY);
    }
}
