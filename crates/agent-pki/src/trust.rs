//! Updates khad's own sealing keys and trusted agent CAs during a rotation.

use std::time::Duration;

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::local_store::LocalStore;
use khactl_agent_state::time;
use khactl_errors::{chain, codes};
use khactl_model::state::{ClusterState, Key};
use khactl_net::{LiveCertificate, TlsFiles};
use khactl_pki::SealingKey;
use khactl_proto::v1;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const END: &str = "-----END CERTIFICATE-----";

/// Fetches the active and the next sealing key from the other hosts, if this one lacks them. They never pass through the log.
pub(super) async fn fetch_sealing_keys(
    store: &LocalStore,
    cluster: &Cluster,
    state: &ClusterState,
) -> Result<(), AgentError> {
    let next = state
        .next_key(Key::Sealing)
        .map(|key| key.public_pem.as_str());
    'keys: for fingerprint in state.sealing_fingerprint().into_iter().chain(next) {
        if cluster.sealing().find(fingerprint).is_some() {
            continue;
        }
        for host in state.hosts_except(cluster.record.host_id) {
            let request = time::within(ANSWER_TIMEOUT, v1::SealingKeysRequest {});
            let answer = cluster
                .peer(host.agent_address())
                .sealing_keys(request)
                .await
                .ok();
            let theirs =
                answer.and_then(|answer| SealingKey::from_slice(&answer.get_ref().keys).ok());
            if let Some(key) = theirs.as_ref().and_then(|theirs| theirs.find(fingerprint)) {
                cluster.sealing_keys.add(store, key).await?;
                continue 'keys;
            }
        }
        return Err(AgentError::new(
            codes::NO_SEALING_KEY,
            "fetch the new sealing key",
            "no reachable host has the new sealing key",
            "start the host on which the rotation was started, or abort the rotation with `khactl operation abort`",
        ));
    }
    Ok(())
}

/// Trusts exactly the agents' CAs in that state.
pub(super) async fn follow_cas(
    store: &LocalStore,
    live: &LiveCertificate,
    state: &ClusterState,
) -> Result<(), AgentError> {
    let files = store.tls().await?;
    let Some(ca_pem) = state.trusted_pem(Key::Agents) else {
        return Ok(());
    };
    let cert = files
        .cert_pem
        .split_inclusive(END)
        .next()
        .unwrap_or_default();
    let wanted = TlsFiles {
        cert_pem: format!("{cert}\n{ca_pem}"),
        ca_pem,
        key_pem: files.key_pem.clone(),
    };
    if wanted.ca_pem == files.ca_pem {
        return Ok(());
    }
    // Write the CA file last, so that a failure in any step causes a retry.
    store.save_certificate(&wanted.cert_pem).await?;
    live.replace(&wanted).map_err(|error| {
        AgentError::new(
            codes::AGENT_CANNOT_LISTEN,
            "trust the agents' CAs",
            chain(&error),
            "report this as a bug if it persists",
        )
    })?;
    store.save_trusted(&wanted.ca_pem).await
}
