//! What a restore does to tokens and permissions, and what it tells the operator about them.

use std::collections::BTreeSet;
use std::time::Duration;

use khactl_agent_backup::cluster_etcd;
use khactl_agent_backup::worker_tokens::{self, WorkerTokens};
use khactl_agent_pki::admins::Servers;
use khactl_agent_reconcile::workloads::drains::list_pods as list_names;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::spec::ValidSpec;
use khactl_model::state::People;
use khactl_proto::v1;

use super::{CONTEXT, VERIFY};
use crate::progress::Progress;
use crate::worker_token;

pub(super) const PERMISSIONS: &str = "Kubernetes' own permissions return to the backup's state: a role binding or a service account \
                                      that was deleted after the backup is valid again, until you delete it again";
/// The time for the local balancer to find the API server of a restore on a clean host.
const LIST_MS: u64 = 15_000;
const LIST_PAUSE: Duration = Duration::from_millis(250);

/// The worker tokens that the cluster has now. `None` if etcd does not answer, which must not prevent a restore.
pub(super) async fn present_tokens(cluster: &Cluster, spec: &ValidSpec) -> Option<WorkerTokens> {
    let etcd = cluster_etcd(CONTEXT, cluster).ok()?;
    worker_tokens::read(&etcd, spec).await.ok()
}

/// The warning about the backup's worker tokens that are left out. `is_known` tells whether the present ones could be read.
pub(super) fn dropped_tokens(ids: &[String], is_known: bool) -> Option<String> {
    let cause = if is_known {
        "they have been revoked, changed or deleted since"
    } else {
        "etcd cannot tell whether they have been revoked since"
    };
    (!ids.is_empty()).then(|| {
        format!(
            "these worker tokens of the backup are not restored, because {cause}: {}. `khactl token create --role worker` creates a new one",
            list_names(ids)
        )
    })
}

/// Refuses data that was prepared `before` the revocation of a token.
pub(super) async fn refuse_outdated(
    cluster: &Cluster,
    spec: &ValidSpec,
    before: Option<&WorkerTokens>,
) -> Result<(), AgentError> {
    if let Some(before) = before.filter(|tokens| !tokens.is_empty())
        && let Some(present) = present_tokens(cluster, spec).await
        && let Some(id) = worker_tokens::revoked(before, &present).first()
    {
        return Err(AgentError::new(
            codes::BACKUP_SETTINGS_CONFLICT,
            CONTEXT,
            format!(
                "the worker token {id} was revoked or changed while the data was being prepared"
            ),
            "run the command again; nothing was changed",
        ));
    }
    Ok(())
}

/// Refuses data that keeps the bindings of the groups `kept`, if one of them has been revoked.
pub(super) fn refuse_revoked(cluster: &Cluster, kept: &BTreeSet<String>) -> Result<(), AgentError> {
    if kept.is_subset(&cluster.state().people.groups()) {
        return Ok(());
    }
    Err(AgentError::new(
        codes::BACKUP_SETTINGS_CONFLICT,
        CONTEXT,
        "an administrator was revoked while the data was being prepared",
        "run the command again; nothing was changed",
    ))
}

/// The administrators that a restore on a clean host takes over. Unless the backup `is_current`,
/// a user may have been revoked since, so only root's kubeconfigs stay valid: whoever was root on
/// a member could copy the keys that the restore brings back anyway.
pub(super) async fn restored_people(
    backup: &People,
    is_current: bool,
    progress: &Progress<'_>,
) -> People {
    let (mut people, mut admins) = (backup.clone(), backup.admins.clone());
    let ended = admins.extract_if(.., |person, _| !is_current && !People::is_root(person));
    let ended: Vec<_> = ended.map(|(person, _)| person).collect();
    if !ended.is_empty() {
        let text = format!(
            "this backup does not show who has been revoked since, so these administrators need \
             new kubeconfigs: {}",
            list_names(&ended)
        );
        progress.warn(VERIFY, &text).await;
    }
    if !admins.is_empty() {
        let text = format!(
            "the kubeconfigs of these administrators stay valid: {}. Run `khactl user revoke NAME` \
             for each that was revoked after this source's last backup",
            admins.keys().cloned().collect::<Vec<_>>().join(", ")
        );
        progress.warn(VERIFY, &text).await;
    }
    people.set_admins(admins);
    people
}

/// Creates the bindings that are newer than the restored data, before the command returns.
pub(super) async fn bind_admins(cluster: &Cluster, progress: &Progress<'_>) {
    // The bindings are written in this order.
    let Some(last) = cluster.state().people.groups().pop_last() else {
        return;
    };
    let bind = async {
        let servers = Servers::find(cluster).await?;
        servers.settle(cluster, &last, true).await
    };
    if let Err(cause) = bind.await {
        let text = format!("the administrators' kubeconfigs may not work yet: {cause}");
        progress.warn("kube-apiserver", &text).await;
    }
}

/// Lists the tokens that admit a host after a restore on a clean host, where nothing records a later revocation.
pub(super) async fn list_valid_tokens(member: &Member, progress: &Progress<'_>) {
    const STEP: &str = "kube-apiserver";
    let deadline_ms = time::boot_ms() + LIST_MS;
    let workers = loop {
        let mut list = v1::ListTokensResponse::default();
        worker_token::add_to_list(member, &mut list).await;
        if list.warnings.is_empty() || time::boot_ms() >= deadline_ms {
            break list;
        }
        time::pause(LIST_PAUSE).await;
    };
    for warning in &workers.warnings {
        let text = format!(
            "{warning}; check `khactl token list` for tokens that were revoked after the backup"
        );
        progress.warn(STEP, &text).await;
    }
    let (state, now_ms) = (member.cluster.state(), time::wall_ms());
    let joins = state.tokens.values();
    let joins = joins.filter(|token| !token.revoked && token.uses_left > 0);
    let joins = joins.map(|token| (&token.id, token.role.as_str(), token.expires_at_ms));
    let workers = workers.tokens.iter();
    let valid: Vec<String> = workers
        .map(|token| (&token.id, token.role.as_str(), token.expires_at_ms))
        .chain(joins)
        .filter(|(_, _, expires_at_ms)| *expires_at_ms > now_ms)
        .map(|(id, role, _)| format!("{id} ({role})"))
        .collect();
    if !valid.is_empty() {
        let text = format!(
            "these tokens are valid, even if they were revoked after the backup: {}. Run `khactl token revoke ID` for each that is not needed",
            valid.join(", ")
        );
        progress.warn(STEP, &text).await;
    }
}
