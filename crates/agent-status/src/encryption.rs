//! Which keys have encrypted the Secrets in etcd.

use std::collections::HashMap;

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::etcd_client;
use khactl_errors::codes;
use khactl_model::state::Key;
use khactl_plan::spec::encryption::{FLAG, key_of, storage_prefix};
use khactl_proto::v1;

pub const CONTEXT: &str = "check the encryption of Secrets";

/// Calls `visit` with each Secret's `NAMESPACE/NAME`, key name and stored size. Reads etcd directly, because the API does not expose the key.
///
/// # Errors
/// The Secrets are not in khactl's etcd, or it does not answer.
pub async fn scan(
    cluster: &Cluster,
    mut visit: impl FnMut(&str, String, u64),
) -> Result<(), AgentError> {
    let state = cluster.state();
    let spec = state.readable_spec().filter(|_| state.runs_etcd());
    let prefix = spec.and_then(|spec| storage_prefix(&spec)).ok_or_else(|| {
        let cause = "the API servers keep their data in an etcd that khactl does not run";
        AgentError::new(
            codes::SECRETS_IN_EXTERNAL_ETCD,
            CONTEXT,
            cause,
            "use an encryption configuration of your own; see docs/operating/encryption.md",
        )
    })?;
    let client = etcd_client::connect(
        &cluster.config,
        &etcd_client::voters(&state, cluster.record.host_id),
        CONTEXT,
    )?;
    let visit = |name: &[u8], value: &[u8]| {
        visit(
            &String::from_utf8_lossy(name),
            key_of(value),
            value.len() as u64,
        );
    };
    let scanned = client
        .scan(format!("{prefix}secrets/").as_bytes(), visit)
        .await;
    scanned.map_err(|error| host_error(CONTEXT, &error))
}

/// What `khactl encryption status` shows.
///
/// # Errors
/// As [`scan`].
pub async fn describe(cluster: &Cluster) -> Result<v1::EncryptionResponse, AgentError> {
    cluster.barrier_for(CONTEXT).await?;
    let mut secrets = HashMap::new();
    let state = cluster.state();
    scan(cluster, |_, key, _| *secrets.entry(key).or_default() += 1).await?;
    let spec = state.readable_spec();
    let active = state.active_key(Key::Encryption).map(|key| key.public_pem);
    let second = state
        .second_key(Key::Encryption)
        .map(|key| key.public_pem.as_str());
    let word = match (&active, second) {
        (Some(active), None) if secrets.keys().any(|key| key != active) => "partial",
        (Some(_), None) => "on",
        (None, Some(_)) | (Some(_), Some(khactl_model::state::IDENTITY_KEY)) => "enabling",
        (Some(_), Some(_)) => "rotating",
        _ if spec.as_ref().is_some_and(|spec| spec.security.encrypts()) => "enabling",
        _ if spec
            .is_some_and(|spec| spec.control_plane.api_server.extra_args.contains_key(FLAG)) =>
        {
            "external"
        }
        _ => "off",
    };
    Ok(v1::EncryptionResponse {
        state: word.to_owned(),
        active_key: active.unwrap_or_default(),
        secrets,
    })
}
