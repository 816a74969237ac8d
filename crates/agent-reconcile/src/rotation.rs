//! Executes, on the leader, the rotation steps that need keys or the Kubernetes API. Each step can be restarted from its beginning.

mod reencrypt;

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_pki::company::{PENDING, Pending};
use khactl_agent_pki::{issue, new_keys};
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::manifests;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::{Phrase, Quoted};
use khactl_kube::rotation;
use khactl_model::command::{Advance, Command, KeyCommand, OperationKind};
use khactl_model::state::{
    ClusterState, Key, Operation, PENDING_READ_KEYS, READ_KEYS, SealedSecret,
};
use khactl_pki::{NONCE_BYTES, SealingKey};
use khactl_plan::maintenance::keys::{lacks_encryption, requested, was_aborted};
use khactl_plan::operation::{CONFIRM_DROP, RotationTask, instructions};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A task that fails for this long pauses the rotation.
const FAILURE_TIMEOUT_MS: u64 = 120_000;
/// The shorter limit for failures caused by an admission webhook, which waiting rarely fixes.
const WEBHOOK_FAILURE_TIMEOUT_MS: u64 = 10_000;
/// The maximum number of Secrets listed in a message.
const SECRETS_NAMED: usize = 20;

pub async fn run(member: Arc<Member>) {
    let mut spec = CurrentSpec::default();
    let actor = format!("host:{}", member.cluster.record.host_name);
    loop {
        time::tick(POLL_INTERVAL).await;
        let command = if let Some(due) = due(&member.cluster) {
            let superseded = async {
                while self::due(&member.cluster).as_ref() == Some(&due) {
                    time::tick(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                command = run_with_retries(&member, &actor, &due) => Some(command),
                () = superseded => None,
            }
        } else {
            forget_request(&member.cluster)
                .or_else(|| forget_pending_key(&member.cluster))
                .or_else(|| begin(&member.cluster, &mut spec))
        };
        member.views.rotation_task.send_replace(String::new());
        if let Some(command) = command {
            let error = member.cluster.propose_here(&actor, command).await.err();
            member
                .task_log
                .note_own("record a step of a rotation", error.as_ref());
            if let Some(error) = error {
                tracing::info!(refused = %error, "a step of a rotation was not recorded");
            }
        }
    }
}

/// The task that this host has to execute now.
fn due(cluster: &Cluster) -> Option<(u64, Operation, RotationTask)> {
    let state = cluster.state();
    let (id, record) = state
        .running(OperationKind::Rotate)
        .filter(|(_, record)| !record.paused)?;
    let task = RotationTask::of(record).filter(|_| cluster.raft_view().leading)?;
    Some((id, record.clone(), task))
}

/// Deletes the record of a request that has no keys left.
fn forget_request(cluster: &Cluster) -> Option<Command> {
    (cluster.raft_view().leading && requested::is_obsolete(&cluster.state()))
        .then(|| delete_secret(requested::SECRET))
}

/// Deletes the copy of a signing request's key once that key is active.
fn forget_pending_key(cluster: &Cluster) -> Option<Command> {
    let state = cluster.state();
    (cluster.raft_view().leading && Pending::of(&state)?.is_used(&state))
        .then(|| delete_secret(PENDING))
}

fn delete_secret(name: &str) -> Command {
    Command::SetSecret(SealedSecret {
        name: name.to_owned(),
        sealed: Vec::new(),
        public_pem: String::new(),
    })
}

/// Resumes a rotation that a recovery or a restore has interrupted, or enables encryption.
fn begin(cluster: &Cluster, spec: &mut CurrentSpec) -> Option<Command> {
    let state = cluster.state();
    if !cluster.raft_view().leading || state.running_operations().next().is_some() {
        return None;
    }
    if !state.rotating().is_empty() {
        return Some(Command::Keys(KeyCommand::Resume));
    }
    let spec = spec
        .active(&state)
        .filter(|spec| lacks_encryption(spec, &state) && !was_aborted(&state))?;
    let key = new_keys::generate(
        Key::Encryption,
        &spec,
        &cluster.sealing(),
        &cluster.record.cluster_id,
    )
    .ok()?;
    Some(Command::Keys(KeyCommand::Begin { next: vec![key] }))
}

/// Retries a task until it succeeds or has failed for too long. Returns the command that records the outcome.
async fn run_with_retries(
    member: &Member,
    actor: &str,
    (id, record, task): &(u64, Operation, RotationTask),
) -> Command {
    let halt = |step: &str, why| Command::HaltOperation {
        operation: *id,
        step: step.to_owned(),
        why,
    };
    let (mut failing_since_ms, mut fewest_stale) = (None, usize::MAX);
    loop {
        let stale_before = fewest_stale;
        let outcome = match task {
            RotationTask::Reseal => reseal(&member.cluster, actor)
                .await
                .map(|()| None)
                .map_err(|error| error.cause),
            RotationTask::Reencrypt => reencrypt::run(member, actor, &mut fewest_stale)
                .await
                .map(|()| None),
            RotationTask::ListTokens => list_tokens(member, record).await.map(Some),
            RotationTask::Unpublish => unpublish(member).await.map(|()| None),
        };
        let why = match outcome {
            Ok(Some(text)) => return halt(CONFIRM_DROP, text),
            Ok(None) => {
                return Command::AdvanceOperation(Advance {
                    operation: *id,
                    from: record.steps.len() as u64,
                    step: String::new(),
                    cursor: None,
                    components: Vec::new(),
                });
            }
            Err(why) => why,
        };
        // With many Secrets, unrelated failures can be minutes apart.
        failing_since_ms.take_if(|_| fewest_stale < stale_before);
        let timeout_ms = failure_timeout_ms(&why);
        if time::boot_ms() >= *failing_since_ms.get_or_insert_with(time::boot_ms) + timeout_ms {
            return halt(
                "",
                format!(
                    "the step {} {}",
                    task.name(),
                    Quoted::new(Phrase::RotationFailed, why)
                ),
            );
        }
        member
            .views
            .rotation_task
            .send_replace(Quoted::new(Phrase::Retrying, why).to_string());
        time::pause(RETRY_INTERVAL).await;
    }
}

/// The API server gives a webhook's failure no code of its own, so only its text shows it. A Secret's name has no spaces.
fn failure_timeout_ms(why: &str) -> u64 {
    if why.contains("admission webhook") || why.contains("calling webhook") {
        WEBHOOK_FAILURE_TIMEOUT_MS
    } else {
        FAILURE_TIMEOUT_MS
    }
}

/// Repeats until a pass finds everything sealed with the active key.
async fn reseal(cluster: &Cluster, actor: &str) -> Result<(), AgentError> {
    loop {
        cluster.barrier_once().await?;
        let state = cluster.state();
        let commands = reseal_secrets(
            &state,
            &cluster.sealing_keys.of(&state),
            &cluster.record.cluster_id,
        )?;
        let mut changed = !commands.is_empty();
        for command in commands {
            cluster.propose_here(actor, Command::Keys(command)).await?;
        }
        for (name, set) in &state.manifests.sets {
            changed |= manifests::reseal(cluster, actor, name, set, issue::entropy()?).await?;
        }
        if !changed {
            return Ok(());
        }
    }
}

fn reseal_secrets(
    state: &ClusterState,
    sealing: &SealingKey,
    cluster_id: &str,
) -> Result<Vec<KeyCommand>, AgentError> {
    let active = SealingKey::new(*sealing.bytes());
    let cas = state
        .authorities
        .iter()
        .map(|(name, ca)| (name, &ca.sealed_key));
    let secrets = state
        .secrets
        .iter()
        .map(|(name, secret)| (name, &secret.sealed));
    let mut commands = Vec::new();
    for (name, sealed) in cas.chain(secrets).filter(|(_, sealed)| !sealed.is_empty()) {
        let sealed_as = if name == PENDING_READ_KEYS {
            READ_KEYS
        } else {
            name
        };
        if issue::unseal(state, &active, sealed_as, sealed).is_err() {
            let plain = issue::unseal(state, sealing, sealed_as, sealed)?;
            let mut secret = issue::seal(sealing, cluster_id, sealed_as, &plain)?;
            secret.name.clone_from(name);
            commands.push(KeyCommand::Reseal {
                secret,
                replaces: sealed[..NONCE_BYTES].to_vec(),
            });
        }
    }
    Ok(commands)
}

/// Returns what the operator has to do before the old key is dropped.
async fn list_tokens(member: &Member, record: &Operation) -> Result<String, String> {
    let api = api(member).await.map_err(|error| error.cause)?;
    let mut secrets = rotation::token_secrets(&api)
        .await
        .map_err(|error| error.to_string())?;
    let (count, text) = (secrets.len(), instructions(&record.keys(), CONFIRM_DROP));
    secrets.truncate(SECRETS_NAMED);
    Ok(match count {
        0 => text,
        _ => format!(
            "{text}. Recreate {}: {}",
            khactl_errors::counted(
                count,
                "Secret, whose token never refreshes",
                "Secrets, whose tokens never refresh"
            ),
            secrets.join(", ")
        ),
    })
}

async fn unpublish(member: &Member) -> Result<(), String> {
    let state = member.cluster.state();
    let flags = [
        ("client-ca-file", Key::Kubernetes),
        ("requestheader-client-ca-file", Key::FrontProxy),
    ];
    let bundles: Vec<_> = flags
        .into_iter()
        .filter_map(|(flag, key)| Some((flag, state.trusted_pem(key)?)))
        .collect();
    let api = api(member).await.map_err(|error| error.cause)?;
    rotation::publish_cas(&api, &bundles)
        .await
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_webhooks_own_failure_pauses_a_rotation_early() {
        for (why, timeout_ms) in [
            (r#"a/b: admission webhook "c" denied the request"#, 10_000),
            (r#"a/b: failed calling webhook "c": EOF"#, 10_000),
            ("a/admission-webhook: etcdserver: leader changed", 120_000),
        ] {
            assert_eq!(failure_timeout_ms(why), timeout_ms, "{why}");
        }
    }
}
