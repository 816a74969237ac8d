//! Replaces an expired CA in one step. A rotation needs healthy hosts, and has no valid certificate left to protect.

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::command::{Command, KeyCommand};
use khactl_model::state::{ClusterState, Key, SealedSecret};
use khactl_pki::CertFacts;

use super::progress::Progress;

const CONTEXT: &str = "replace an expired CA";

/// Describes the expiry of an active CA. Its issuers do not count, because the components verify only up to the CA.
pub(super) fn expiry(state: &ClusterState, key: Key) -> Option<String> {
    let ca = state
        .active_key(key)
        .filter(|_| Key::SUPPLIED.contains(&key))?;
    let end_s = CertFacts::from_pem(&ca.public_pem).ok()?.not_after_s;
    (end_s <= time::now_s()).then(|| {
        format!(
            "by this host's clock, the CA {} expired at {}",
            key.name(),
            time::utc_text(end_s * 1000)
        )
    })
}

/// `expiry` comes from [`expiry`].
pub(super) async fn replace(
    cluster: &Cluster,
    actor: &str,
    ca: SealedSecret,
    expiry: &str,
    confirmed: bool,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    if !confirmed {
        return Err(AgentError::new(
            codes::INTERRUPTION_NOT_CONFIRMED,
            CONTEXT,
            format!(
                "{expiry}, so it would be replaced without pauses, and all API servers would restart at once"
            ),
            "check the clock, and run the command again with `--yes`",
        ));
    }
    let text = format!(
        "replaced the expired CA {}; `khactl status` shows when the hosts are ready. Next: update its clients (docs/operating/company-ca.md)",
        ca.name
    );
    cluster
        .propose(actor, Command::Keys(KeyCommand::Replace { ca }))
        .await
        .map_err(|r| r.with_context(CONTEXT))?;
    progress.done(&text).await;
    Ok(())
}
