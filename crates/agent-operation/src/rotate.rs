//! `khactl certs rotate-ca`, `continue` and `renew`: this host generates the keys and begins the operation, which the leader drives.

use khactl_agent_pki::{company, issue, new_keys};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cancellation;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::features;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_status::cluster_status;
use khactl_errors::codes;
use khactl_model::command::{Command, KeyCommand, OperationKind};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, Key, SealedSecret, TRUST};
use khactl_plan::maintenance::keys::{next_command, obstacles, requested, rotatable};
use khactl_plan::maintenance::upgrade::unhealthy;
use khactl_plan::operation::{CONFIRM_DROP, CONFIRM_SWITCH, restarted_for};
use khactl_plan::spec::features::requirement;
use khactl_proto::v1;
use zeroize::Zeroizing;

use super::follow::{Follower, follow_proposed, propose_and_follow};
use super::progress::Progress;
use super::{ProgressSender, expired_ca};

pub const CONTEXT: &str = "rotate keys";
const DISCARDED: &str = "the key of the pending signing request was deleted, because a former host \
                         has had it; run `khactl certs csr kubernetes` again";

/// Rotates the named keys, or follows their rotation. See `stages`.
///
/// # Errors
/// It is refused, has failed or was aborted.
pub async fn run(
    agent: &Agent,
    member: &Member,
    actor: &str,
    request: &v1::RotateRequest,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    member.cluster.barrier_for(CONTEXT).await?;
    features::require(
        &member.cluster,
        CONTEXT,
        requirement(&Command::Keys(KeyCommand::Renew)),
    )
    .await?;
    let state = member.cluster.state();
    let spec = issue::spec_of(&state)?;
    let wanted = named(&state, &spec, &request.names)?;
    if request.self_signed
        && let [key] = wanted[..]
        && let Some(expiry) = expired_ca::expiry(&state, key)
    {
        let (cluster, confirmed) = (&member.cluster, request.accept_interruption);
        let ca = new_keys::generate(key, &spec, &cluster.sealing(), &cluster.record.cluster_id)?;
        return expired_ca::replace(cluster, actor, ca, &expiry, confirmed, &progress).await;
    }
    let mut stages = stages(&wanted);
    let running = state.running(OperationKind::Rotate);
    let resumed = running.and_then(|(id, record)| {
        Some((id, stages.iter().position(|keys| *keys == record.keys())?))
    });
    stages.drain(..resumed.map_or(0, |(_, at)| at));
    let outcome = async {
        let first = usize::from(resumed.is_some());
        if let Some((id, _)) = resumed {
            Follower::new(member, &progress, id, true)
                .per_host_steps()
                .await?;
        }
        if first < stages.len() {
            if !request.self_signed {
                keep_company_ca(&state, stages[first..].concat())?;
            }
            check(
                member,
                &member.cluster.state(),
                &spec,
                &stages[first..].concat(),
                request.accept_interruption,
            )
            .await?;
        }
        for (at, keys) in stages.iter().enumerate().skip(first) {
            let cluster = &member.cluster;
            let next = generate(agent, cluster, &spec, keys).await?;
            let before = cluster.state();
            let discard = discard_exposed_key(&before).filter(|_| at == first);
            let discards = discard.is_some();
            let record = if at == first {
                record_request(cluster, &stages[first..])?
            } else {
                None
            };
            let begin = Command::Keys(KeyCommand::Begin { next });
            let commands = [discard, Some(begin), record].into_iter().flatten();
            let proposed = cluster.propose_all(actor, commands.collect()).await;
            let id = proposed.map_err(|r| r.with_context(CONTEXT))?;
            if discards {
                progress.warn("check", DISCARDED).await;
            }
            follow_proposed(member, CONTEXT, id, &before, &progress).await?;
        }
        Ok(())
    };
    let outcome = outcome.await.map_err(|mut error: AgentError| {
        let left = requested::remaining(&member.cluster.state());
        if !left.is_empty() {
            error.advice = format!(
                "{}. The remaining keys are not rotated automatically: afterwards, run `{}`",
                error.advice,
                requested::command(&left)
            );
        }
        error
    });
    if state.runs_etcd()
        && member.cluster.state().sealing_fingerprint() != state.sealing_fingerprint()
    {
        let signer = khactl_backup::Signer::derive(member.cluster.sealing().bytes()).fingerprint();
        progress
            .warn(
                "reseal",
                &format!(
                    "backups are now signed by {signer}; record it for `--signer`. Earlier copies of \
                     the key file do not open new backups: run `khactl backup key` again"
                ),
            )
            .await;
    }
    report_outcome(&member.cluster, outcome, &stages.concat(), &progress).await
}

/// Refuses to replace a company CA with a self-signed one.
fn keep_company_ca(state: &ClusterState, mut keys: Vec<Key>) -> Result<(), AgentError> {
    if !keys.contains(&Key::Kubernetes) || !state.has_intermediate_ca() {
        return Ok(());
    }
    keys.retain(|key| *key != Key::Kubernetes);
    let others = if keys.is_empty() {
        String::new()
    } else {
        format!("`{}`, and then ", requested::command(&keys))
    };
    Err(AgentError::new(
        codes::CA_CERTIFICATE_REQUIRED,
        CONTEXT,
        "the Kubernetes CA is a company's intermediate, and would be replaced with a self-signed CA",
        format!(
            "run {others}`khactl certs csr kubernetes`, and install the result with `--certificate`. To stop using the company's CA, \
             add `--self-signed`; nothing was changed"
        ),
    ))
}

pub(super) fn refuse_exposed_sealing_key(
    context: &str,
    state: &ClusterState,
) -> Result<(), AgentError> {
    let outsiders = state.outsiders_with_sealing_key();
    if outsiders.is_empty() {
        return Ok(());
    }
    Err(AgentError::new(
        codes::SEALING_KEY_EXPOSED,
        context,
        format!(
            "the new keys would be sealed with a key that former hosts have had: {}",
            outsiders.join(", ")
        ),
        "run `khactl certs rotate-ca sealing-key` first; nothing was changed",
    ))
}

/// Groups the keys into one operation per stage. The sealing key is first, so that it protects the other new keys. The agents' CA
/// follows alone: its holder can request any other credential, so it must not stay trusted while the other rotations are paused.
fn stages(keys: &[Key]) -> Vec<Vec<Key>> {
    let together = |one: &Key, _: &Key| ![Key::Sealing, Key::Agents].contains(one);
    keys.chunk_by(together).map(<[Key]>::to_vec).collect()
}

/// The command that records the keys of all stages, so that `status` reports those that this
/// command does not get to.
fn record_request(cluster: &Cluster, stages: &[Vec<Key>]) -> Result<Option<Command>, AgentError> {
    let state = cluster.state();
    if stages.len() < 2 && requested::remaining(&state).is_empty() {
        return Ok(None);
    }
    let secret = SealedSecret {
        public_pem: requested::record(&state, &stages.concat(), time::wall_ms()),
        ..issue::seal(
            &cluster.sealing(),
            &cluster.record.cluster_id,
            requested::SECRET,
            &[],
        )?
    };
    Ok(Some(Command::SetSecret(secret)))
}

async fn generate(
    agent: &Agent,
    cluster: &Cluster,
    spec: &ValidSpec,
    keys: &[Key],
) -> Result<Vec<SealedSecret>, AgentError> {
    if keys == [Key::Sealing] {
        let key = Zeroizing::new(issue::entropy()?);
        // The key must be on the disk before the log names it. Without that entry it is never used.
        cancellation::begin().await;
        cluster.sealing_keys.add(&agent.store, &key).await?;
        return Ok(vec![new_keys::sealing_entry(&key)]);
    }
    let generate =
        |key: &Key| new_keys::generate(*key, spec, &cluster.sealing(), &cluster.record.cluster_id);
    keys.iter().map(generate).collect()
}

/// Resumes the paused rotation; before the old keys are dropped, only with `drop`.
///
/// # Errors
/// There is none, or it fails.
pub async fn resume(
    member: &Member,
    actor: &str,
    drop: bool,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    member.cluster.barrier_for(CONTEXT).await?;
    let state = member.cluster.state();
    let (operation, record) = state.running(OperationKind::Rotate).ok_or_else(|| {
        AgentError::new(
            codes::ROTATION_WRONG_PHASE,
            CONTEXT,
            "no rotation is in progress",
            "start one with `khactl certs rotate-ca NAME`",
        )
    })?;
    // A command that is repeated after a lost connection must not confirm the next pause.
    let outcome = if record.paused
        && (drop
            || record
                .steps
                .last()
                .is_none_or(|step| step.name != CONFIRM_DROP))
    {
        let command = Command::PauseOperation {
            operation,
            paused: false,
        };
        propose_and_follow(member, CONTEXT, actor, vec![command], &progress).await
    } else {
        Follower::new(member, &progress, operation, true)
            .per_host_steps()
            .await
    };
    report_outcome(&member.cluster, outcome, &record.keys(), &progress).await
}

/// Has every host renew its certificates.
///
/// # Errors
/// A rotation is in progress, or a host does not answer in time.
pub async fn renew(
    member: &Member,
    actor: &str,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let (context, progress) = ("renew the certificates", Progress::new(sender));
    member.cluster.barrier_for(context).await?;
    match member
        .cluster
        .state()
        .running(OperationKind::Rotate)
        .filter(|(_, record)| record.keys().is_empty())
    {
        Some((id, _)) => {
            Follower::new(member, &progress, id, true)
                .per_host_steps()
                .await?;
        }
        None => {
            propose_and_follow(
                member,
                context,
                actor,
                vec![Command::Keys(KeyCommand::Renew)],
                &progress,
            )
            .await?;
        }
    }
    progress.done("every host has renewed its certificates; the previous ones stay valid until they expire").await;
    Ok(())
}

/// Reports the result. A pause for the operator's confirmation counts as success.
pub(super) async fn report_outcome(
    cluster: &Cluster,
    outcome: Result<(), AgentError>,
    keys: &[Key],
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    let state = cluster.state();
    let paused = state
        .running(OperationKind::Rotate)
        .map(|(_, record)| record)
        .filter(|record| {
            record
                .steps
                .last()
                .is_some_and(|step| [CONFIRM_SWITCH, CONFIRM_DROP].contains(&step.name.as_str()))
        });
    let text = match (outcome, paused) {
        (Err(error), Some(record)) if error.code == codes::FOLLOWED_OPERATION_HALTED => {
            format!(
                "the rotation is paused: {}. Then run `{}`",
                record.note,
                next_command(record)
            )
        }
        (outcome, _) => outcome.map(|()| format!("rotated {}", names(keys)))?,
    };
    progress.done(&text).await;
    Ok(())
}

fn names(keys: &[Key]) -> String {
    keys.iter()
        .map(|key| key.name())
        .collect::<Vec<_>>()
        .join(", ")
}

/// Resolves key names, in the order of [`Key::ALL`].
fn named(
    state: &ClusterState,
    spec: &ValidSpec,
    wanted: &[String],
) -> Result<Vec<Key>, AgentError> {
    let mut keys = rotatable(spec, state);
    let unknown = wanted
        .iter()
        .find(|name| *name != "all" && Key::parse(name).is_none_or(|key| !keys.contains(&key)));
    if unknown.is_some() || wanted.is_empty() {
        let name = unknown.map_or("", String::as_str);
        let advice = match Key::parse(name) {
            Some(Key::Encryption) if state.runs_etcd() => "set spec.security.encryptSecrets, and wait until `khactl encryption status` says on".to_owned(),
            _ => format!("specify `all`, or one or more of {}", names(&keys)),
        };
        return Err(AgentError::new(
            codes::KEY_NOT_FOUND,
            CONTEXT,
            format!("the cluster has no key {name:?}"),
            advice,
        ));
    }
    keys.retain(|key| {
        wanted
            .iter()
            .any(|name| name == "all" || name == key.name())
    });
    Ok(keys)
}

pub(super) async fn check(
    member: &Member,
    state: &ClusterState,
    spec: &ValidSpec,
    keys: &[Key],
    accept_interruption: bool,
) -> Result<(), AgentError> {
    let mut found = obstacles(spec, keys);
    found.extend(Key::SUPPLIED.into_iter().filter_map(|key| {
        let (expiry, name) = (expired_ca::expiry(state, key)?, key.name());
        Some(format!(
            "{expiry}: replace it with `khactl certs rotate-ca {name} --self-signed`"
        ))
    }));
    found.extend(unhealthy(
        &cluster_status::of_cluster(member).await,
        OperationKind::Rotate,
    ));
    if !found.is_empty() {
        let advice =
            "fix that first, and remove any host that is permanently lost; nothing was changed";
        return Err(AgentError::new(
            codes::ROTATION_CHECKS_FAILED,
            CONTEXT,
            found.join("\n"),
            advice,
        ));
    }
    if !keys.contains(&Key::Sealing) {
        refuse_exposed_sealing_key(CONTEXT, state)?;
    }
    let servers = state.control_planes().count();
    let interrupts = |key: &Key| {
        !restarted_for(*key, TRUST).is_empty()
            && (servers < 2 || (*key == Key::Etcd && state.hosts.len() < 3))
    };
    if keys.iter().any(interrupts) && !accept_interruption {
        let cause = "the API is unavailable during the restarts of this rotation, because the cluster has too few hosts";
        return Err(AgentError::new(
            codes::INTERRUPTION_NOT_CONFIRMED,
            CONTEXT,
            cause,
            "run the command again with `--yes`",
        ));
    }
    Ok(())
}

/// The command that deletes a pending key that a former host has had. Once the sealing key is
/// rotated, nothing else would prevent its installation, so it precedes the rotation's beginning.
fn discard_exposed_key(state: &ClusterState) -> Option<Command> {
    let is_exposed = state.secrets.contains_key(company::PENDING)
        && !state.outsiders_with_sealing_key().is_empty();
    is_exposed.then(|| {
        Command::SetSecret(SealedSecret {
            name: company::PENDING.to_owned(),
            sealed: Vec::new(),
            public_pem: String::new(),
        })
    })
}
