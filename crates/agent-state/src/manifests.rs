//! Seals manifest sets and puts them into the log, in chunks that a final entry activates.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use khactl_errors::{chain, codes};
use khactl_kube::manifest::Package;
use khactl_model::command::Command;
use khactl_model::manifests::{Activate, CHUNK_BYTES, ManifestCommand, ManifestSet};
use khactl_pki::{NONCE_BYTES, SealingKey};
use khactl_proto::v1::ChangeManifestsResponse;

use crate::cluster::Cluster;
use crate::error::AgentError;
use crate::member_record::MemberRecord;

const CONTEXT: &str = "store manifests";

/// Makes a package the content of a set, unless it is already. An empty package deletes the set. `nonce` is random.
///
/// # Errors
/// A limit is exceeded, another set declares one of the objects, the set has another revision than
/// `expected`, or there is no quorum.
pub async fn store(
    cluster: &Cluster,
    actor: &str,
    name: &str,
    package: Package,
    prune_protected: bool,
    expected: Option<u64>,
    nonce: [u8; NONCE_BYTES],
) -> Result<ChangeManifestsResponse, AgentError> {
    let present = || {
        cluster
            .state()
            .manifests
            .sets
            .get(name)
            .map(|it| it.revision)
    };
    let already_stored = |changed| {
        is_stored(cluster, name, &package, prune_protected).then(|| ChangeManifestsResponse {
            revision: present().unwrap_or(0),
            changed,
        })
    };
    if let Some(answer) = already_stored(false) {
        return Ok(answer);
    }
    let based_on = match (expected, present()) {
        (Some(expected), Some(present)) if expected != present => return Err(set_changed(name)),
        (Some(_), Some(present)) => present,
        _ => 0,
    };
    let set = ManifestSet {
        payload: seal(cluster, name, nonce, &package.bytes)?.as_str().into(),
        objects: package.objects.clone(),
        prune_protected,
        ..ManifestSet::default()
    };
    match activate(cluster, actor, name, &set, based_on).await {
        // A proposal that is repeated after a leader change finds its own revision.
        Err(error) if error.code == codes::STEP_OUTDATED => {
            cluster.barrier_for(CONTEXT).await?;
            already_stored(true).ok_or_else(|| set_changed(name))
        }
        outcome => outcome.map(|revision| ChangeManifestsResponse {
            revision,
            changed: true,
        }),
    }
}

fn set_changed(name: &str) -> AgentError {
    AgentError::new(
        codes::SET_CHANGED,
        CONTEXT,
        format!("the set {name} has changed meanwhile"),
        "compare it with `khactl manifests diff`, then run the command again; nothing was changed",
    )
}

/// Whether storing this content would change nothing.
pub fn is_stored(cluster: &Cluster, name: &str, package: &Package, prune_protected: bool) -> bool {
    match cluster.state().manifests.sets.get(name) {
        None => package.objects.is_empty(),
        Some(set) => {
            (set.retired.is_empty() || set.prune_protected == prune_protected)
                && set.objects == package.objects
                && (set.objects.is_empty()
                    || open(cluster, name, set).is_ok_and(|old| old == package.bytes))
        }
    }
}

/// Proposes a set that is sealed for this cluster ID and name, and returns its new revision. It requires feature level 1, but the
/// cluster need not exist in the state yet.
///
/// # Errors
/// As [`store`].
pub async fn store_sealed(
    cluster: &Cluster,
    actor: &str,
    name: &str,
    set: &ManifestSet,
) -> Result<u64, AgentError> {
    let revision = activate(cluster, actor, name, set, 0).await?;
    if !set.paused {
        return Ok(revision);
    }
    // Only a restore passes a paused set, and nothing is applied before it has created the cluster.
    let pause = ManifestCommand::SetPaused {
        name: name.to_owned(),
        paused: true,
    };
    cluster.propose(actor, Command::Manifests(pause)).await
}

/// Reseals a set with the active sealing key if another key sealed it, and returns whether it did so. `nonce` must be random.
///
/// # Errors
/// The set has changed meanwhile, or there is no quorum.
pub async fn reseal(
    cluster: &Cluster,
    actor: &str,
    name: &str,
    set: &ManifestSet,
    nonce: [u8; NONCE_BYTES],
) -> Result<bool, AgentError> {
    let active = SealingKey::new(*cluster.sealing().bytes());
    if open_with(&active, &cluster.record, name, set).is_ok() {
        return Ok(false);
    }
    let bytes = open(cluster, name, set)
        .map_err(|why| AgentError::new(codes::PKI_ERROR, CONTEXT, why, "apply the set again"))?;
    let resealed = ManifestSet {
        payload: seal(cluster, name, nonce, &bytes)?.as_str().into(),
        ..set.clone()
    };
    activate(cluster, actor, name, &resealed, set.revision).await?;
    Ok(true)
}

fn seal(
    cluster: &Cluster,
    name: &str,
    nonce: [u8; NONCE_BYTES],
    bytes: &[u8],
) -> Result<String, AgentError> {
    let sealed =
        cluster
            .sealing()
            .seal(&cluster.record.cluster_id, &sealed_name(name), nonce, bytes);
    let sealed = sealed.map_err(|error| {
        AgentError::new(
            codes::PKI_ERROR,
            CONTEXT,
            chain(&error),
            "report this as a bug",
        )
    })?;
    Ok(STANDARD.encode(sealed))
}

async fn activate(
    cluster: &Cluster,
    actor: &str,
    name: &str,
    set: &ManifestSet,
    based_on: u64,
) -> Result<u64, AgentError> {
    let propose = async |command| {
        let proposed = cluster.propose(actor, Command::Manifests(command)).await;
        proposed.map_err(|error| error.with_context(CONTEXT))
    };
    let mut rest = set.payload.as_str();
    // The payload begins with its random nonce, so a repeated call resumes the same upload.
    let upload: String = rest.chars().take(16).collect();
    let mut chunks = 0;
    // The last chunk keeps the whole tag, by which a repeated activation is recognized.
    while rest.len() > CHUNK_BYTES + 64 {
        let (chunk, after) = rest.split_at(rest.floor_char_boundary(CHUNK_BYTES));
        propose(ManifestCommand::Stage {
            upload: upload.clone(),
            index: chunks,
            chunk: chunk.into(),
        })
        .await?;
        (rest, chunks) = (after, chunks + 1);
    }
    propose(ManifestCommand::Activate(Activate {
        name: name.to_owned(),
        upload,
        chunks,
        last_chunk: rest.into(),
        objects: set.objects.clone(),
        retired: set.retired.clone(),
        prune_protected: set.prune_protected,
        based_on,
    }))
    .await
}

/// A set's compressed objects.
///
/// # Errors
/// Why the payload cannot be unsealed.
pub fn open(cluster: &Cluster, name: &str, set: &ManifestSet) -> Result<Vec<u8>, String> {
    open_with(&cluster.sealing(), &cluster.record, name, set)
}

fn open_with(
    sealing: &SealingKey,
    record: &MemberRecord,
    name: &str,
    set: &ManifestSet,
) -> Result<Vec<u8>, String> {
    let sealed = STANDARD
        .decode(set.payload.as_str())
        .map_err(|error| error.to_string())?;
    let opened = sealing.unseal(&record.cluster_id, &sealed_name(name), &sealed);
    Ok(std::mem::take(&mut *opened.map_err(|error| chain(&error))?))
}

fn sealed_name(name: &str) -> String {
    format!("manifests/{name}")
}
