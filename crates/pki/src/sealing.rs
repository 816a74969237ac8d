//! The sealing key, which encrypts secrets in the replicated state with AES-256-GCM.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use zeroize::Zeroizing;

use crate::PkiError;

/// Length of the nonce that `seal` takes: fresh random bytes for every secret.
pub const NONCE_BYTES: usize = NONCE_LEN;

/// The sealing keys that a host has, 32 bytes each. The active one seals. The others open what has not been sealed again yet,
/// and older backups.
#[derive(Clone)]
pub struct SealingKey {
    /// Oldest first; never empty.
    keys: Zeroizing<Vec<[u8; 32]>>,
    /// `None` if this host lacks the cluster's active key.
    active: Option<usize>,
}

impl SealingKey {
    /// One key, from random bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self {
            keys: Zeroizing::new(vec![bytes]),
            active: Some(0),
        }
    }

    /// The keys as a file or a message holds them. The first one is active.
    pub fn from_slice(bytes: &[u8]) -> Result<Self, PkiError> {
        match bytes.as_chunks() {
            (keys @ [_, ..], []) => Ok(Self {
                keys: Zeroizing::new(keys.to_vec()),
                active: Some(0),
            }),
            _ => Err(PkiError::SealingKeyLength { bytes: bytes.len() }),
        }
    }

    /// All keys, for the file (0600) and for a host that joins over mutual TLS.
    pub fn all(&self) -> &[[u8; 32]] {
        &self.keys
    }

    /// The keys up to the active one. A backup opens with the active key, so it must not hold its successor.
    pub fn until_active(&self) -> &[[u8; 32]] {
        self.active
            .map_or(&self.keys, |active| &self.keys[..=active])
    }

    /// The active key, or else the newest.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.keys[self.active.unwrap_or(self.keys.len() - 1)]
    }

    /// Names a key without revealing it.
    pub fn fingerprint(key: &[u8; 32]) -> String {
        let text = Zeroizing::new([b"khactl sealing key v1\0".as_slice(), key].concat());
        hex::encode(digest(&SHA256, &text))
    }

    /// The key with that fingerprint.
    pub fn find(&self, fingerprint: &str) -> Option<&[u8; 32]> {
        self.keys
            .iter()
            .find(|key| Self::fingerprint(key) == fingerprint)
    }

    /// The same keys, of which the one with that fingerprint is active; without one, the first.
    #[must_use]
    pub fn activate(&self, fingerprint: Option<&str>) -> Self {
        let is_active = |key| fingerprint.is_none_or(|wanted| Self::fingerprint(key) == wanted);
        Self {
            keys: self.keys.clone(),
            active: self.keys.iter().position(is_active),
        }
    }

    /// The same keys and one more.
    #[must_use]
    pub fn with(&self, key: &[u8; 32]) -> Self {
        Self {
            keys: Zeroizing::new([&self.keys[..], &[*key]].concat()),
            active: self.active,
        }
    }

    /// Encrypts a secret and binds it to the cluster ID and name, so that write access to the state is not enough to swap secrets.
    /// Never reuse a nonce.
    pub fn seal(
        &self,
        cluster_id: &str,
        name: &str,
        nonce: [u8; NONCE_BYTES],
        secret: &[u8],
    ) -> Result<Vec<u8>, PkiError> {
        let refused = || PkiError::Seal {
            what: name.to_owned(),
        };
        let mut text = Zeroizing::new(secret.to_vec());
        let tag = self
            .active
            .and_then(|active| cipher(&self.keys[active]))
            .and_then(|cipher| {
                let aad = Aad::from(associated(cluster_id, name));
                cipher
                    .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), aad, &mut text)
                    .ok()
            })
            .ok_or_else(refused)?;
        Ok([nonce.as_slice(), text.as_slice(), tag.as_ref()].concat())
    }

    /// Decrypts what `seal` made under the same cluster id and name.
    pub fn unseal(
        &self,
        cluster_id: &str,
        name: &str,
        sealed: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, PkiError> {
        let refused = || PkiError::Unseal {
            what: name.to_owned(),
        };
        let (nonce, text) = sealed
            .split_first_chunk::<NONCE_BYTES>()
            .ok_or_else(refused)?;
        let open = |key| {
            let mut text = Zeroizing::new(text.to_vec());
            let (nonce, aad) = (
                Nonce::assume_unique_for_key(*nonce),
                Aad::from(associated(cluster_id, name)),
            );
            let length = cipher(key)?
                .open_in_place(nonce, aad, &mut text)
                .ok()?
                .len();
            text.truncate(length);
            Some(text)
        };
        self.keys.iter().rev().find_map(open).ok_or_else(refused)
    }
}

fn cipher(key: &[u8; 32]) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, key)
        .ok()
        .map(LessSafeKey::new)
}

/// The length before the first part keeps ("ab", "c") and ("a", "bc") apart.
fn associated(cluster_id: &str, name: &str) -> Vec<u8> {
    let mut text = b"khactl sealed secret v1\0".to_vec();
    text.extend((cluster_id.len() as u64).to_be_bytes());
    text.extend(cluster_id.as_bytes());
    text.extend(name.as_bytes());
    text
}

impl std::fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SealingKey(secret)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: [u8; NONCE_BYTES] = [7; NONCE_BYTES];

    #[test]
    fn a_sealed_secret_opens_only_with_its_key_its_cluster_and_its_name() {
        let key = SealingKey::new([1; 32]);
        let sealed = key.seal("c1", "etcd", NONCE, b"secret").unwrap();
        assert_eq!(
            key.unseal("c1", "etcd", &sealed).unwrap().as_slice(),
            b"secret"
        );
        assert!(!sealed.windows(6).any(|window| window == b"secret"));
        for (other, cluster, name) in [
            (SealingKey::new([2; 32]), "c1", "etcd"),
            (key.clone(), "c2", "etcd"),
            (key.clone(), "c1", "kubernetes"),
            (key.clone(), "c1e", "tcd"),
        ] {
            let error = other.unseal(cluster, name, &sealed).unwrap_err();
            assert!(matches!(error, PkiError::Unseal { .. }), "{error}");
        }
    }

    #[test]
    fn only_the_active_key_seals_and_a_backup_lacks_its_successor() {
        let (old, new) = (SealingKey::new([1; 32]), [2; 32]);
        let (both, fingerprint) = (old.with(&new), SealingKey::fingerprint(&new));
        assert_eq!(both.activate(None).until_active(), [[1; 32]]);
        let switched = both.activate(Some(&fingerprint));
        let seal = |key: &SealingKey| key.seal("c", "n", [0; NONCE_BYTES], b"secret");
        assert!(old.unseal("c", "n", &seal(&switched).unwrap()).is_err());
        assert_eq!(
            **switched.unseal("c", "n", &seal(&old).unwrap()).unwrap(),
            *b"secret"
        );
        assert!(seal(&old.activate(Some(&fingerprint))).is_err());
    }

    #[test]
    fn every_altered_or_missing_byte_is_noticed() {
        let key = SealingKey::new([1; 32]);
        let sealed = key.seal("c", "n", NONCE, b"s").unwrap();
        for index in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[index] ^= 1;
            assert!(key.unseal("c", "n", &altered).is_err());
            assert!(key.unseal("c", "n", &sealed[..index]).is_err());
        }
    }

    #[test]
    fn the_key_is_not_printed_and_has_one_length() {
        assert_eq!(
            format!("{:?}", SealingKey::new([1; 32])),
            "SealingKey(secret)"
        );
        assert!(SealingKey::from_slice(&[0; 31]).is_err());
    }
}
