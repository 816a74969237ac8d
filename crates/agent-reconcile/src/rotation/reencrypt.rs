//! Rewrites the Secrets under the active key, within the room that etcd has (`khactl_plan::maintenance::room`).

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};
use khactl_agent_pki::api_client::api;
use khactl_agent_pki::issue;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::etcd_client;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_status::encryption;
use khactl_errors::{Phrase, Quoted, chain};
use khactl_kube::{Api, rotation};
use khactl_model::command::OperationKind;
use khactl_model::state::{ClusterState, Key, READ_KEYS};
use khactl_plan::maintenance::keys::why_not_rewritten;
use khactl_plan::maintenance::room::{Next, Room, Usage, compactable};

use super::{POLL_INTERVAL, delete_secret};

const CONTEXT: &str = "make room in etcd";
const CONCURRENT_REWRITES: usize = 8;
/// A compaction returns when it has freed the pages.
const COMPACTION_TIMEOUT: Duration = Duration::from_mins(2);

/// A Secret that is stored under another key than the active one.
#[derive(Debug, PartialEq, Eq)]
struct Stale {
    /// `NAMESPACE/NAME`
    secret: String,
    key: String,
    bytes: u64,
}

/// Repeats until a scan of etcd finds every Secret encrypted with the active key. Each scan lowers `fewest_stale` to its count of the others.
pub(super) async fn run(
    member: &Member,
    actor: &str,
    fewest_stale: &mut usize,
) -> Result<(), String> {
    let active = member.cluster.state().active_key(Key::Encryption);
    let active = active.map(|key| key.public_pem);
    let (mut before, mut not_found) = (Vec::new(), BTreeMap::new());
    loop {
        let (before_scan, mut stale) = (member.cluster.state(), Vec::new());
        let scanned = encryption::scan(&member.cluster, |name, key, bytes| {
            if Some(&key) != active.as_ref() {
                let secret = name.to_owned();
                stale.push(Stale { secret, key, bytes });
            }
        });
        scanned.await.map_err(|error| error.cause)?;
        *fewest_stale = stale.len().min(*fewest_stale);
        match stale.first() {
            None => return forget_read_keys(&member.cluster, actor, &before_scan).await,
            Some(Stale { secret, key, .. }) if stale == before => {
                let answer = not_found.get(secret).map(String::as_str);
                return Err(why_not_rewritten(secret, key, answer));
            }
            Some(_) => not_found.extend(rewrite_all(member, &stale).await?),
        }
        before = stale;
    }
}

/// Returns the Secrets that the API did not find, each with its answer.
async fn rewrite_all(member: &Member, stale: &[Stale]) -> Result<Vec<(String, String)>, String> {
    let (cluster, task) = (&member.cluster, &member.views.rotation_task);
    let api = api(member).await.map_err(|error| error.cause)?;
    let endpoints = etcd_client::voters(&cluster.state(), cluster.record.host_id);
    let etcd = etcd_client::connect(&cluster.config, &endpoints, CONTEXT).map_err(|it| it.cause)?;
    let (mut room, mut done, mut not_found) = (Room::default(), 0, Vec::new());
    let progress = |done| format!("{done} of {} Secrets are rewritten", stale.len());
    while let Some(next) = stale.get(done) {
        let status = etcd.status().await.map_err(|error| chain(&error))?;
        let spec = cluster
            .state()
            .readable_spec()
            .ok_or("the spec cannot be read")?;
        let usage = Usage {
            used_bytes: status.db_size_in_use,
            quota_bytes: khactl_plan::etcd_quota_bytes(&spec),
            revision: status.revision,
            compactable: compactable(
                &spec,
                &cluster.state(),
                cluster.reports().spooled_revision(time::boot_ms()),
            ),
        };
        match room.next(usage, next.bytes, time::boot_ms()) {
            Next::Write { mut bytes } => {
                let fitting = stale[done..].iter().take_while(|it| {
                    let rest = bytes.checked_sub(it.bytes);
                    rest.inspect(|rest| bytes = *rest).is_some()
                });
                let writes: Vec<_> = fitting.map(|it| rewrite(&api, it)).collect();
                let mut outcomes = stream::iter(writes).buffer_unordered(CONCURRENT_REWRITES);
                while let Some(outcome) = outcomes.next().await {
                    not_found.extend(outcome?);
                    done += 1;
                    task.send_replace(progress(done));
                }
            }
            Next::Compact { revision } => {
                tracing::info!(
                    revision,
                    "compacting etcd's history to make room for rewritten Secrets"
                );
                let client = etcd_client::connect_within(
                    &cluster.config,
                    &endpoints,
                    CONTEXT,
                    COMPACTION_TIMEOUT,
                );
                let compacted = client.map_err(|it| it.cause)?.compact(revision, true).await;
                compacted.map_err(|error| chain(&error))?;
            }
            Next::Wait(what) => {
                task.send_replace(format!("{}; waiting {what}", progress(done)));
                time::pause(POLL_INTERVAL).await;
            }
            Next::Full(why) => return Err(why),
        }
    }
    Ok(not_found)
}

async fn rewrite(
    api: &Api,
    Stale { secret, key, .. }: &Stale,
) -> Result<Option<(String, String)>, String> {
    let (namespace, name) = secret.split_once('/').unwrap_or_default();
    match rotation::rewrite_secret(api, namespace, name).await {
        Ok(()) => Ok(None),
        // Usually the Secret was deleted meanwhile. The next scan confirms that.
        Err(error) if error.code() == Some(404) => Ok(Some((secret.clone(), error.to_string()))),
        Err(error) => Err(format!(
            "Secret {secret}, stored under the key {key}, {}",
            Quoted::new(Phrase::NotRewritten, error)
        )),
    }
}

/// Deletes the keys of a restored backup if they are for Secrets alone. A restore since `scanned` may need them again.
async fn forget_read_keys(
    cluster: &Cluster,
    actor: &str,
    scanned: &ClusterState,
) -> Result<(), String> {
    let state = cluster.state();
    let restores = |state: &ClusterState| {
        state
            .operations
            .iter()
            .rfind(|(_, record)| record.kind == OperationKind::Restore)
            .map(|(id, _)| *id)
    };
    let undisturbed =
        scanned.running(OperationKind::Restore).is_none() && restores(&state) == restores(scanned);
    let keys = issue::secret(&state, &cluster.sealing(), READ_KEYS)
        .ok()
        .filter(|_| undisturbed);
    if keys.is_some_and(|keys| khactl_plan::spec::encryption::is_for_secrets_alone(&keys)) {
        cluster
            .propose_here(actor, delete_secret(READ_KEYS))
            .await
            .map_err(|error| error.cause)?;
    }
    Ok(())
}
