//! Names the volumes that stay behind on a host that is removed or fenced.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_state::member::Member;
use khactl_kube::storage;

use super::progress::Progress;

/// A removal must not depend on the Kubernetes API. The status names the volumes too.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn warn(member: &Member, name: &str, step: &str, progress: &Progress<'_>) {
    if member
        .cluster
        .state()
        .readable_spec()
        .is_none_or(|spec| spec.nodes.is_none())
    {
        return;
    }
    let read = async {
        storage::claims_on(&api(member).await.ok()?, name)
            .await
            .ok()
    };
    if let Ok(Some(claims)) = tokio::time::timeout(TIMEOUT, Box::pin(read)).await
        && !claims.is_empty()
    {
        let text = format!(
            "the volumes of these claims stay on {name}, so their Pods cannot start elsewhere: {}; see docs/operating/storage.md",
            claims.join(", ")
        );
        progress.warn(step, &text).await;
    }
}
