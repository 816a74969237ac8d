//! Generates new cluster keys for a rotation.

use khactl_agent_state::error::AgentError;
use khactl_agent_state::time::agreed_s;
use khactl_model::spec::{ClusterSpec, KeyType};
use khactl_model::state::{Key, SealedSecret};
use khactl_pki::{Ca, PkiError, SealingKey, ServiceAccountKeys};

use super::issue::{entropy, pki_error, seal, serial};

/// A new key, sealed with the active sealing key. A new sealing key is never sealed: use [`sealing_entry`].
///
/// # Errors
/// Key generation or sealing fails.
pub fn generate(
    key: Key,
    spec: &ClusterSpec,
    sealing: &SealingKey,
    cluster_id: &str,
) -> Result<SealedSecret, AgentError> {
    let to_error = |error: PkiError| pki_error(&format!("generate the key {}", key.name()), &error);
    let sealed = |public_pem: &str, secret: &[u8]| {
        Ok(SealedSecret {
            public_pem: public_pem.to_owned(),
            ..seal(sealing, cluster_id, key.name(), secret)?
        })
    };
    match key {
        Key::Lease => sealed("", &entropy::<32>()?),
        // Every stored value names its key, so a name must never be reused for another secret.
        Key::Encryption => sealed(
            &format!("khactl-{}", hex::encode(entropy::<6>()?)),
            &entropy::<32>()?,
        ),
        Key::ServiceAccount => {
            let pair = match spec.security.key_type() {
                KeyType::Ecdsa => ServiceAccountKeys::generate(),
                KeyType::Rsa => ServiceAccountKeys::generate_rsa(),
            };
            let pair = pair.map_err(to_error)?;
            sealed(&pair.public_pem, pair.private_pem.as_bytes())
        }
        _ => {
            let name = key.name().parse().map_err(to_error)?;
            let ca = Ca::generate(name, &spec.name, agreed_s(), serial()?).map_err(to_error)?;
            sealed(ca.certificate_pem(), ca.key_pem().as_bytes())
        }
    }
}

/// The cluster state's entry for a sealing key, which holds only its fingerprint.
pub fn sealing_entry(key: &[u8; 32]) -> SealedSecret {
    SealedSecret {
        name: Key::Sealing.name().to_owned(),
        sealed: Vec::new(),
        public_pem: SealingKey::fingerprint(key),
    }
}
