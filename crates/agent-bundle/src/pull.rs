//! Fetches the spec's bundle from other members, and retries until it succeeds.
//!
//! Downloaded data is used only after its digest is verified, so a member that sends corrupt data only causes a delay.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_bundle::{FETCHED, Staging, Store};
use khactl_errors::{chain, codes};
use khactl_host::bundle::{Bundle, DigestCache, Manifest};
use khactl_model::component::ComponentName;
use khactl_model::state::{ClusterState, Stage};
use khactl_model::status::Problem;
use khactl_proto::v1::{self, bundle_client::BundleClient};
use tokio::sync::watch;
use tonic::transport::Channel;

use super::{IMPORT_LOCALLY_ADVICE, RequiredBundle, fetched, former, nodes, write_blocker};

const CONTEXT: &str = "fetch the bundle from the other hosts";
/// A reachable member returns its manifest within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a download may stall.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Flushing a whole binary at once would stall an etcd on the same disk.
const SYNC_EVERY_BYTES: u64 = 8 << 20;
/// The delay after no member could provide the bundle.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often an existing bundle is rechecked. An applied Raft entry also wakes the loop.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

pub async fn run(member: Arc<Member>, digests: DigestCache) {
    let mut applied = member.cluster.raft.applied();
    loop {
        applied.borrow_and_update();
        let state = member.cluster.state();
        let outcome = ensure_bundles(&member, &state, &digests).await;
        let verified = outcome
            .as_ref()
            .map_or_else(|_| String::new(), Clone::clone);
        if member.views.next_bundle.send_replace(verified.clone()) != verified {
            member.wakeups.host.notify_one();
        }
        if member.cluster.confirmed.load(Ordering::Acquire) {
            former::prune(&member.cluster.config, &member.cluster.state()).await;
        }
        let problem = outcome
            .and(check_manifest(&state, &digests).await)
            .err()
            .map(|error| {
                khactl_agent_state::error::problem(&member.cluster.record.host_name, &error)
            });
        let pause = if problem.is_some() {
            RETRY_INTERVAL
        } else {
            POLL_INTERVAL
        };
        publish_problem(&member.views.bundle_problem, problem);
        // Last, and only as an advisory, because the control plane does not need them.
        let advisory = ensure_node_bundles(&member, &state, &digests)
            .await
            .err()
            .map(|error| Problem {
                code: codes::NODE_BUNDLE_NOT_ON_MEMBER.to_owned(),
                text: format!("this host cannot serve the node bundle: {}", error.cause),
                ..khactl_agent_state::error::problem(&member.cluster.record.host_name, &error)
            });
        publish_problem(&member.views.node_bundle_advisory, advisory);
        let _ = tokio::time::timeout(pause, applied.changed()).await;
    }
}

/// Fetches missing bundles. Returns the directory of the upgrade's verified bundle, or an empty string without an upgrade.
async fn ensure_bundles(
    member: &Member,
    state: &ClusterState,
    digests: &DigestCache,
) -> Result<String, AgentError> {
    let upgrade = state.upgrades.current.as_ref().filter(|upgrade| {
        let runs_it = |component| {
            state
                .upgraded(member.cluster.record.host_id, component)
                .is_some()
        };
        upgrade.goal != Stage::Old || ComponentName::ALL.into_iter().any(runs_it)
    });
    for wanted in RequiredBundle::of_state(state)
        .into_iter()
        .chain(upgrade.and(RequiredBundle::of_upgrade(state)))
    {
        if wanted.manifest().await.is_none() {
            fetch(member, &wanted, &member.views.bundle_problem).await?;
            tracing::info!(directory = %wanted.directory.display(), "the bundle is available");
            member.wakeups.host.notify_one();
        }
    }
    let Some(to) = upgrade.and(state.upgrade_target()) else {
        return Ok(String::new());
    };
    let to_error = |why: String| {
        let otherwise = if state.upgrade_is_reversible() {
            "`khactl upgrade rollback`"
        } else {
            "`khactl upgrade apply` with the bundle of another patch release"
        };
        let advice = format!(
            "move {} away on this host, which then fetches it from another; or run {otherwise}",
            to.bundle
        );
        AgentError::new(
            codes::BUNDLE_FETCH_FAILED,
            "verify the bundle of the upgrade",
            why,
            advice,
        )
    };
    let bundle = Bundle::open(&to.bundle, digests)
        .await
        .map_err(|error| to_error(chain(&error)))?;
    let Manifest {
        kubernetes, etcd, ..
    } = bundle.manifest();
    if *kubernetes != to.kubernetes || *etcd != to.etcd {
        return Err(to_error(format!(
            "{} holds Kubernetes {kubernetes} and etcd {etcd}",
            to.bundle
        )));
    }
    match bundle.verify_all().await.first() {
        Some(fault) => Err(to_error(chain(fault))),
        None => Ok(to.bundle),
    }
}

/// Fetches and verifies the node bundles. One that no member has does not hold up the other.
async fn ensure_node_bundles(
    member: &Member,
    state: &ClusterState,
    digests: &DigestCache,
) -> Result<(), AgentError> {
    let used = RequiredBundle::of_nodes(state);
    let mut outcome = Ok(());
    for wanted in &used {
        let ensured = ensure_node_bundle(member, wanted, digests).await;
        outcome = outcome.and(ensured);
    }
    if outcome.is_ok() && !used.is_empty() && member.cluster.confirmed.load(Ordering::Acquire) {
        former::prune_node_bundles(fetched::directories(&member.cluster.config), &used).await;
    }
    outcome
}

async fn ensure_node_bundle(
    member: &Member,
    wanted: &RequiredBundle,
    digests: &DigestCache,
) -> Result<(), AgentError> {
    let directory = &wanted.directory;
    if wanted.manifest().await.is_none() {
        fetch(member, wanted, &member.views.node_bundle_advisory).await?;
        tracing::info!(directory = %directory.display(), "the node bundle is available");
    }
    nodes::verify(directory, digests)
        .await
        .map(drop)
        .map_err(|error| AgentError {
            advice: format!(
                "move {} away on this host, which then fetches it from another, or import it again",
                directory.display()
            ),
            ..error
        })
}

/// Running components do not notice a damaged manifest, but none of them can be started again.
async fn check_manifest(state: &ClusterState, digests: &DigestCache) -> Result<(), AgentError> {
    let Some(RequiredBundle { directory, .. }) = RequiredBundle::of_state(state) else {
        return Ok(());
    };
    let opened = Bundle::open(&directory, digests).await;
    opened.map(drop).map_err(|error| {
        let advice = format!(
            "no component can start until this is fixed: move {} away on this host, which then fetches it from another, \
             or import it again with `khactl bundle import`",
            directory.display()
        );
        AgentError::new(codes::BUNDLE_MANIFEST_DAMAGED, "read the bundle's manifest", chain(&error), advice)
    })
}

/// Publishes a problem to its watchers, and logs it when it changes.
fn publish_problem(view: &watch::Sender<Option<Problem>>, problem: Option<Problem>) {
    view.send_if_modified(|known| {
        if *known == problem {
            return false;
        }
        if let Some(problem) = &problem {
            tracing::warn!(code = problem.code, "{}", problem.text);
        }
        *known = problem;
        true
    });
}

/// Tries each member in turn, starting with the leader, which is the most likely to have the bundle. Progress clears `failure`, the error of
/// an earlier attempt.
async fn fetch(
    member: &Member,
    wanted: &RequiredBundle,
    failure: &watch::Sender<Option<Problem>>,
) -> Result<(), AgentError> {
    let cluster = &member.cluster;
    let received = |staging: &Staging, binary: &str, offset: u64| {
        let transfers = &member.views.transfers;
        if transfers.send_if_modified(|all| all.advance(staging, binary, offset)) {
            publish_problem(failure, None);
        }
    };
    if let Some(why) = write_blocker(&wanted.directory) {
        let cause = format!("{} does not exist, and {why}", wanted.directory.display());
        return Err(AgentError::new(
            codes::BUNDLE_FETCH_FAILED,
            CONTEXT,
            cause,
            IMPORT_LOCALLY_ADVICE,
        ));
    }
    // Fail early: the completed download would not be allowed to overwrite the existing files.
    if std::fs::read_dir(&wanted.directory).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(AgentError::new(
            codes::BUNDLE_FETCH_FAILED,
            CONTEXT,
            format!("{} exists but has no manifest", wanted.directory.display()),
            "remove that directory; this host then fetches the bundle automatically",
        ));
    }
    // Lock the store, because an import writes to the same staging files.
    let store = Store::new(wanted.directory.parent().unwrap_or(&wanted.directory));
    let reserved = blocking(move || store.reserve()).await;
    let to_error = |why: String| {
        let advice = "this host retries automatically every few seconds";
        AgentError::new(codes::BUNDLE_FETCH_FAILED, CONTEXT, why, advice)
    };
    let Some(_lock) = reserved.map_err(to_error)? else {
        return Err(to_error(format!(
            "another bundle import is in progress next to {}",
            wanted.directory.display()
        )));
    };
    let leader = cluster.leader_address();
    let mut members: Vec<(String, SocketAddr)> = cluster
        .state()
        .hosts_except(cluster.record.host_id)
        .map(|host| (host.name.clone(), host.agent_address()))
        .collect();
    members.sort_by_key(|(_, address)| Some(*address) != leader);
    let mut why = Vec::new();
    for (name, address) in &members {
        match fetch_from(cluster, wanted, *address, &received).await {
            Ok(()) => {
                member
                    .views
                    .transfers
                    .send_modify(khactl_bundle::Transfers::finish);
                return Ok(());
            }
            Err(reason) => why.push(format!("{name}: {reason}")),
        }
    }
    let why = if why.is_empty() {
        "there is no other host".to_owned()
    } else {
        why.join("; ")
    };
    Err(AgentError::new(
        codes::BUNDLE_FETCH_FAILED,
        CONTEXT,
        format!("{} does not exist. {why}", wanted.directory.display()),
        "import the bundle on one host with `khactl bundle import`; the other hosts fetch it automatically",
    ))
}

/// Fetches the bundle from one member, resuming any partial download from another.
async fn fetch_from(
    cluster: &Cluster,
    wanted: &RequiredBundle,
    address: SocketAddr,
    received: &impl Fn(&Staging, &str, u64),
) -> Result<(), String> {
    // Use a separate connection: a 130 MB binary would delay Raft heartbeats on the shared one.
    let channel = cluster.peers.dedicated_channel(address);
    let mut client = BundleClient::new(channel);
    let text = client
        .describe(time::within(
            ANSWER_TIMEOUT,
            v1::DescribeBundleRequest {
                directory: wanted.directory.display().to_string(),
            },
        ))
        .await
        .map_err(|status| AgentError::from_status(CONTEXT, &status).cause)?
        .into_inner()
        .manifest;
    if text.is_empty() {
        return Err("it has no bundle".to_owned());
    }
    let manifest = Manifest::parse(&text)?;
    if let Some(why) = wanted.mismatch(&manifest) {
        return Err(why);
    }
    let target = wanted.directory.clone();
    let staging = blocking(move || Staging::begin_on_member(&target, &text)).await?;
    fetched::record(&cluster.config, &wanted.directory, staging.path(FETCHED))
        .await
        .map_err(|error| chain(&error))?;
    let (staging, _load) = (Arc::new(staging), cluster.own_load.begin());
    for binary in manifest.programs.keys() {
        pull(&mut client, &staging, binary, received).await?;
        let (verifying, name) = (Arc::clone(&staging), binary.clone());
        blocking(move || verifying.verify(&name)).await?;
    }
    let staging = Arc::into_inner(staging).ok_or("it is still being verified")?;
    blocking(move || staging.commit()).await
}

/// Downloads the missing part of one binary.
async fn pull(
    client: &mut BundleClient<Channel>,
    staging: &Staging,
    binary: &str,
    received: &impl Fn(&Staging, &str, u64),
) -> Result<(), String> {
    let size = staging
        .manifest()
        .programs
        .get(binary)
        .map_or(0, |entry| entry.size);
    let (mut file, mut offset) = staging.open(binary).map_err(|error| chain(&error))?;
    if offset >= size {
        return Ok(());
    }
    let request = v1::PullProgramRequest {
        digest: staging.digest().to_owned(),
        program: binary.to_owned(),
        offset,
    };
    let response = tokio::time::timeout(CHUNK_TIMEOUT, client.pull(request)).await;
    let mut stream = response
        .map_err(|_| "it does not respond".to_owned())?
        .map_err(|status| AgentError::from_status(CONTEXT, &status).cause)?
        .into_inner();
    while offset < size {
        let chunk = tokio::time::timeout(CHUNK_TIMEOUT, stream.message())
            .await
            .map_err(|_| {
                format!("the download of {binary} stalled after {offset} of {size} bytes")
            })?
            .map_err(|status| format!("the download of {binary} failed: {}", status.message()))?
            .ok_or_else(|| {
                format!("the download of {binary} ended after {offset} of {size} bytes")
            })?;
        offset += chunk.data.len() as u64;
        file = blocking(move || append(file, &chunk.data, offset)).await?;
        received(staging, binary, offset);
    }
    Ok(())
}

/// `size` is the file's size after appending `data`.
fn append(mut file: File, data: &[u8], size: u64) -> io::Result<File> {
    file.write_all(data)?;
    if size % SYNC_EVERY_BYTES < data.len() as u64 {
        file.sync_data()?;
    }
    Ok(file)
}

/// Runs disk I/O on a blocking thread.
async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, String>
where
    T: Send + 'static,
    E: std::error::Error + Send + 'static,
{
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done.map_err(|error| chain(&error)),
        Err(error) => Err(chain(&error)),
    }
}
