//! Keeps a restore on a running cluster from making a revoked worker token valid again. Such tokens are Secrets, which anyone with the
//! right can delete, so the cluster's present data is the only record of what was revoked.

use khactl_host::HostError;
use khactl_host::etcd::{EtcdClient, KeyChange};
use khactl_model::spec::ValidSpec;
use khactl_plan::spec::encryption::storage_prefix;
use std::collections::BTreeMap;

/// A digest of each token's stored Secret, by the token's ID. The Secret may be encrypted.
pub type WorkerTokens = BTreeMap<String, String>;

fn key_prefix(spec: &ValidSpec) -> String {
    let prefix = storage_prefix(spec).unwrap_or_else(|| "/registry/".to_owned());
    format!("{prefix}secrets/kube-system/bootstrap-token-")
}

/// Reads through etcd's quorum.
pub async fn read(etcd: &EtcdClient, spec: &ValidSpec) -> Result<WorkerTokens, HostError> {
    let mut tokens = WorkerTokens::new();
    etcd.scan(key_prefix(spec).as_bytes(), |id, secret| {
        let id = String::from_utf8_lossy(id).into_owned();
        tokens.insert(id, khactl_plan::sha256_hex(secret));
    })
    .await?;
    Ok(tokens)
}

/// The IDs of those `earlier` tokens that are gone or changed. An ID can be used again with another secret.
pub fn revoked(earlier: &WorkerTokens, present: &WorkerTokens) -> Vec<String> {
    let gone = earlier
        .iter()
        .filter(|(id, it)| present.get(*id) != Some(it));
    gone.map(|(id, _)| id.clone()).collect()
}

/// Deletes the tokens in restored data that are not among `present`, and returns their IDs.
pub(super) async fn delete_revoked(
    restored: &EtcdClient,
    spec: &ValidSpec,
    present: &WorkerTokens,
) -> Result<Vec<String>, HostError> {
    let ids = revoked(&read(restored, spec).await?, present);
    for id in &ids {
        let deletion = KeyChange {
            revision: 0,
            key: format!("{}{id}", key_prefix(spec)).into_bytes(),
            value: None,
            lease: 0,
        };
        restored.write(vec![deletion]).await?;
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_token_is_kept() {
        let tokens = |all: &[(&str, &str)]| -> WorkerTokens {
            all.iter()
                .map(|(id, it)| ((*id).into(), (*it).into()))
                .collect()
        };
        let backup = tokens(&[("gone", "1"), ("kept", "2"), ("reused", "3")]);
        let present = tokens(&[("kept", "2"), ("new", "4"), ("reused", "5")]);
        assert_eq!(revoked(&backup, &present), ["gone", "reused"]);
        assert_eq!(revoked(&backup, &WorkerTokens::new()).len(), 3);
    }
}
