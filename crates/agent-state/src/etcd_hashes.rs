//! Compares the hashes of etcd's voting members at one revision. `khactl_plan::cluster::agreement` draws the conclusions.
//!
//! A member accepts no writes while it hashes, and it reads its file in random order, which is some forty times slower from the disk than
//! from the page cache. Each member's agent therefore reads the file sequentially first, and the members hash one at a time.

use futures::future::join_all;
use khactl_host::etcd::{EtcdClient, EtcdStatus};
use khactl_model::etcd::{CORRUPT, EtcdAlarm};
use khactl_model::state::Host;
use khactl_plan::cluster::agreement::{self, Comparison, Hash};
use khactl_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::cluster::Cluster;
use crate::config::Config;
use crate::etcd_client;
use crate::member::Member;
use crate::time;

const DATABASE: &str = "etcd/member/snap/db";
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// These two and [`COMMAND_TIMEOUT`] are for an empty database, and grow with [`reading_time`].
const HASH_TIMEOUT: Duration = Duration::from_mins(2);
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// What a slow disk reads sequentially.
const BYTES_PER_S: u64 = 20 << 20;
/// A compaction can come between two hashes, and a difference is checked again before it counts.
const ATTEMPTS: u32 = 3;
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// How long a command waits for a comparison before the leader validates it.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

struct EtcdMember {
    host_id: u64,
    client: EtcdClient,
    status: EtcdStatus,
}

/// How long a slow disk needs for the largest database that this host knows of. Its own member may be down.
fn reading_time(member: &Member) -> Duration {
    let reports = member.cluster.reports().aged(time::boot_ms()).into_values();
    let reported = reports.filter_map(|(report, _)| Some(report.etcd?.db_bytes));
    let bytes = reported.fold(own_bytes(&member.cluster.config), u64::max);
    Duration::from_secs(bytes / BYTES_PER_S)
}

fn own_bytes(config: &Config) -> u64 {
    std::fs::metadata(config.data(DATABASE)).map_or(0, |found| found.len())
}

/// The limit of one hash, or of a call that compares the members.
pub fn hash_timeout(member: &Member) -> Duration {
    HASH_TIMEOUT + 4 * reading_time(member)
}

/// The limit of [`compare_briefly`].
pub fn command_timeout(member: &Member) -> Duration {
    COMMAND_TIMEOUT + 2 * reading_time(member)
}

/// Compares the members that answer, and publishes the result in the etcd view.
pub async fn compare(member: &Member) -> Comparison {
    let state = member.cluster.state();
    let voters = agreement::voters(&state);
    let logged = agreement::startup_hashes(&state, &member.cluster.reports().aged(time::boot_ms()));
    let mut found = Comparison {
        voters: agreement::generations(&state),
        ..Comparison::default()
    };
    if voters.len() > 1 {
        prefetch_on(member, &answering(member, &voters)).await;
    }
    // The revision is chosen only now, so that a compaction has little time to pass it.
    for attempt in 1..=ATTEMPTS {
        let members = join_all(voters.iter().map(|host| etcd_member(member, host))).await;
        let members: Vec<_> = members.into_iter().flatten().collect();
        let errors = members.iter().flat_map(|etcd| &etcd.status.errors);
        let mut alarms = errors.filter_map(|error| EtcdAlarm::parse(error));
        found.alarm = alarms.any(|alarm| alarm.kind == CORRUPT);
        if voters.len() < 2 {
            break;
        }
        found.hashes = match with_logged(&members, &logged).await {
            Some(hashes) => hashes,
            None => of_running(&members).await,
        };
        let complete = members
            .iter()
            .all(|m| found.hashes.contains_key(&m.host_id));
        if attempt == ATTEMPTS || (complete && !found.differs()) {
            break;
        }
        time::pause(RETRY_AFTER).await;
    }
    found.at_ms = time::boot_ms();
    member.views.etcd.send_modify(|view| {
        view.comparison = Some(found.clone().after(view.comparison.as_ref()));
    });
    member.wakeups.leader.notify_one();
    found
}

/// Compares them unless that takes too long. Only for a decision that waits, or is refused, without a comparison.
pub async fn compare_briefly(member: &Member) {
    let _ = tokio::time::timeout(command_timeout(member), compare(member)).await;
}

/// Call this before the local member starts, because etcd's startup check has every other member hash its data. Unless the others
/// have a quorum, there are no writes to protect, and the start must not wait.
pub async fn prefetch_for_start(member: &Member) {
    let (cluster, state) = (&member.cluster, member.cluster.state());
    let voters = agreement::voters(&state);
    let mut others = answering(member, &voters);
    others.retain(|host| host.id != cluster.record.host_id);
    if others.len() > voters.len() / 2 && own_bytes(&cluster.config) > 0 {
        prefetch_on(member, &others).await;
    }
}

fn answering<'a>(member: &Member, voters: &[&'a Host]) -> Vec<&'a Host> {
    let health = member.health.current();
    let answers = |host: &&Host| {
        health
            .observation(host.id)
            .is_some_and(|it| it.etcd.is_some())
    };
    voters.iter().copied().filter(answers).collect()
}

async fn prefetch_on(member: &Member, hosts: &[&Host]) {
    let limit = PREFETCH_TIMEOUT + reading_time(member);
    join_all(
        hosts
            .iter()
            .map(|host| prefetch(&member.cluster, host, limit)),
    )
    .await;
}

/// Reads this host's database into the page cache.
pub async fn prefetch_own(config: &Config) {
    if let Err(error) = khactl_host::etcd::prefetch(config.data(DATABASE)).await {
        tracing::info!(%error, "cannot read etcd's database before it is hashed");
    }
}

/// If the host's agent is down or slow, its member hashes from the disk.
async fn prefetch(cluster: &Cluster, host: &Host, limit: Duration) {
    let read = async {
        if host.id == cluster.record.host_id {
            return prefetch_own(&cluster.config).await;
        }
        let mut peer = cluster.peer(host.agent_address());
        drop(peer.prefetch_etcd(v1::PrefetchEtcdRequest {}).await);
    };
    let _late = tokio::time::timeout(limit, read).await;
}

async fn etcd_member(member: &Member, host: &Host) -> Option<EtcdMember> {
    let (config, endpoint) = (&member.cluster.config, [host.etcd_client_url()]);
    let context = "compare etcd's members";
    let client =
        etcd_client::connect_within(config, &endpoint, context, hash_timeout(member)).ok()?;
    let status = tokio::time::timeout(STATUS_TIMEOUT, client.status()).await;
    Some(EtcdMember {
        host_id: host.id,
        status: status.ok()?.ok()?,
        client,
    })
}

/// Compares at the revision that a member logged when it failed to start, so that its hash counts too. `None` if the running
/// members have compacted their history since.
async fn with_logged(
    members: &[EtcdMember],
    logged: &BTreeMap<u64, Hash>,
) -> Option<BTreeMap<u64, u32>> {
    let (host_id, (revision, ..)) = logged.first_key_value()?;
    let mut hashes = logged.clone();
    hashes.extend(hashes_at(members, *revision).await);
    let hashes = agreement::comparable(&hashes);
    (hashes.len() > 1 && hashes.contains_key(host_id)).then_some(hashes)
}

/// Compares at the newest revision that all have reached. If that member lags behind the others' compaction, it is left out.
async fn of_running(members: &[EtcdMember]) -> BTreeMap<u64, u32> {
    let revisions: BTreeSet<_> = members.iter().map(|m| m.status.revision).collect();
    let mut best = BTreeMap::new();
    for (left_out, revision) in revisions.into_iter().enumerate() {
        if best.len() + left_out >= members.len() {
            break;
        }
        let hashes = agreement::comparable(&hashes_at(members, revision).await);
        if hashes.len() > best.len() {
            best = hashes;
        }
    }
    best
}

async fn hashes_at(members: &[EtcdMember], revision: i64) -> BTreeMap<u64, Hash> {
    let mut hashes = BTreeMap::new();
    for member in members {
        let hash = match member.client.hash(revision).await {
            // Some releases refuse to hash at the compacted revision, unless it is asked for as the current one.
            Err(_) if member.status.revision == revision => member.client.hash(0).await,
            hash => hash,
        };
        hashes.extend(hash.ok().map(|hash| (member.host_id, hash)));
    }
    hashes
}
