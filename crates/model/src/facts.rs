//! What a host knows of itself, and what it reports to the leader. Facts are observed, never
//! decided; plans are made from them.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::component::ComponentName;
use crate::etcd::{Defragmented, EtcdHealth};

/// Everything a plan may know of its own host. Times are milliseconds of CLOCK_BOOTTIME.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    /// Files below khactl's directories, by path.
    pub files: BTreeMap<String, FileFact>,
    /// Leaves with their keys present on this host, by `khactl_pki::LeafKind` name.
    pub leaves: BTreeMap<String, LeafFact>,
    /// Processes that were ever started and not forgotten.
    pub processes: BTreeMap<ComponentName, ProcessFact>,
    /// The last lines of the log of each component that ended soon after its start, oldest first.
    #[serde(default)]
    pub last_lines: BTreeMap<ComponentName, Vec<String>>,
    /// Who had the port that such a component complained of, for people.
    #[serde(default)]
    pub strangers: BTreeMap<ComponentName, String>,
    /// What the probes of each component that is probed have come to.
    pub probes: BTreeMap<ComponentName, ProbeFact>,
    /// etcd's data directory holds a member.
    pub etcd_data: bool,
    /// The [`crate::state::EtcdMember::generation`] of the data that etcd would start with.
    #[serde(default)]
    pub etcd_generation: u64,
    /// What the last `recover` did to that data.
    #[serde(default)]
    pub etcd_recovery: Option<RecoveryFact>,
    /// The etcd version in the bundle's manifest; `None` until that has been read.
    #[serde(default)]
    pub etcd_version: Option<String>,
    /// The directories with data that a restore or a recovery has replaced.
    #[serde(default)]
    pub etcd_replaced: Vec<String>,
    /// The line of etcd's last run that blames its data, if that run ended soon after its start.
    #[serde(default)]
    pub etcd_damage: Option<String>,
    /// etcd's data is marked as older than what the member has acknowledged.
    #[serde(default)]
    pub etcd_rolled_back: bool,
    /// etcd has not answered a read from its own database for longer than any defragmentation takes.
    #[serde(default)]
    pub etcd_stalled: bool,
    /// The last defragmentation in which this host has done its part.
    #[serde(default)]
    pub defragmented: Option<Defragmented>,
    /// etcd's members as this host's own member tells; `None`: it did not answer.
    pub etcd_members: Option<Vec<EtcdMemberFact>>,
    /// khavip's own status; `None`: it did not answer.
    pub vip: Option<VipFact>,
    /// The file of `balancer.health.caFile`; `None`: the spec names none.
    #[serde(default)]
    pub health_ca: Option<HealthCaFact>,
    /// A linearizable read of the cluster state has succeeded since this boot (docs/lease.md, A8).
    pub confirmed: bool,
    /// Hosts whose API server fails its own readiness probe, or that go down, as the leader told lately.
    #[serde(default)]
    pub unready: BTreeSet<u64>,
    /// The running khavip has another version than khad, and another binary has been installed since it started.
    #[serde(default)]
    pub khavip_outdated: bool,
}

/// How a recovery has prepared etcd's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryFact {
    /// The recovery's id in the journal.
    pub operation: u64,
    /// Why the revision could not be bumped, so that the data is recovered in place; `None`: it was.
    pub not_bumped: Option<String>,
}

/// The authorities in `balancer.health.caFile` as this host has them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCaFact {
    /// The certificates as they were when the file was last good; empty if it never was since the agent started.
    pub pem: String,
    /// Why the file is of no use now; empty if it is good.
    pub wrong: String,
}

/// A file as it is on the disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFact {
    /// SHA-256 in hexadecimal.
    pub sha256: String,
    /// Permission bits.
    pub mode: u32,
    /// Owner's name, or its number where it has none.
    pub owner: String,
}

/// A leaf as it is on the disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeafFact {
    /// Seconds since the Unix epoch.
    pub not_before_s: i64,
    /// Seconds since the Unix epoch.
    pub not_after_s: i64,
    /// Names and addresses it holds, sorted.
    pub sans: Vec<String>,
    /// SHA-256 of the issuing CA's certificate in PEM, in hexadecimal.
    pub authority: String,
}

/// A supervised process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessFact {
    /// Its id; meaningless once it has ended.
    pub pid: u32,
    /// Whether it lives.
    pub running: bool,
    /// Digest of everything it was started with; empty: that is not known, or not what it runs.
    pub digest: String,
    /// When it was started.
    pub started_at_ms: u64,
    /// Clock ticks between boot and its start, as the kernel tells; with the id they name the process.
    #[serde(default)]
    pub start_ticks: u64,
    /// How it ended.
    pub exit: Option<ExitFact>,
    /// How it, or the one before it, last ended.
    #[serde(default)]
    pub last_exit: Option<ExitFact>,
    /// Consecutive ends within [`STABLE_MS`] of the start; a stable run sets it to 0.
    pub quick_exits: u32,
    /// All ends of this component that nobody had asked for.
    #[serde(default)]
    pub mishaps: MishapsFact,
}

/// Ends of a component that nobody had asked for, since its host's boot, however long it had run before each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MishapsFact {
    /// How many.
    pub ends: u32,
    /// How the last one was: `exit code 1`, `signal 9`, or in words.
    pub last: String,
}

/// A run of that length makes the next end the first one again.
pub const STABLE_MS: u64 = 60_000;

/// How a process ended that khavip killed, as no majority of the lease's members answered its host.
pub const FENCED: &str = "signal 9 by khavip: this host was cut off";

/// How a process ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitFact {
    /// When.
    pub at_ms: u64,
    /// `exit code 1`, `signal 9`, `unknown (adopted)`, [`FENCED`], or why it could not be started.
    pub how: String,
}

/// What the probes of a component have come to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeFact {
    /// Whether it serves.
    pub ready: bool,
    /// Why not.
    pub detail: String,
    /// Why it passes for hung, or for never coming up; `None`: it does not.
    #[serde(default)]
    pub hung: Option<String>,
    /// Since when it does, in milliseconds of CLOCK_BOOTTIME; of no meaning while it does not.
    #[serde(default)]
    pub hung_since_ms: u64,
    /// It has served, or has run for long enough to, and its readiness probe has failed since as often in a row as its
    /// threshold says. Unlike what is not ready, this is never a process that is not known yet.
    #[serde(default)]
    pub failing: bool,
    /// Why its liveness probe fails, which has never passed and is not acted on: what serves is alive.
    #[serde(default)]
    pub doubted: Option<String>,
}

/// A member as etcd lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdMemberFact {
    /// etcd's id.
    pub id: u64,
    /// Its name; empty until it has been started.
    pub name: String,
    /// Where it meets the others.
    pub peer_urls: Vec<String>,
    /// Without a vote.
    pub learner: bool,
}

/// What khavip says of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipFact {
    /// khavip's version.
    #[serde(default)]
    pub version: String,
    /// Digest of the feed it works with; empty before the first.
    pub fed: String,
    /// The host that it believes to hold the VIP.
    pub holder: Option<u64>,
    /// It holds the VIP itself.
    pub holding: bool,
    /// The lease epoch it works with.
    pub epoch: u64,
    /// The fence it has recorded (docs/lease.md, A9).
    pub fence: u64,
    /// Ready and past its silence (docs/lease.md, A8, M3).
    pub ready: bool,
    /// Its backends: host name and whether it is healthy.
    pub backends: Vec<(String, bool)>,
    /// Hosts of those backends that get no new connections.
    #[serde(default)]
    pub draining: Vec<String>,
    /// Real-time priority was granted.
    pub realtime: bool,
    /// Its memory is locked.
    pub locked: bool,
    /// What hinders it.
    pub problems: Vec<VipProblem>,
    /// It can serve: it may become the holder.
    #[serde(default)]
    pub fit: bool,
    /// Why it does not hold the VIP, for people; empty while it does.
    #[serde(default)]
    pub reason: String,
    /// What of the kernel enforces the lease.
    #[serde(default)]
    pub gate: GateFact,
    /// What it measures all the time.
    #[serde(default)]
    pub measured: VipMeasured,
    /// Processes of its host that it has confirmed to kill within the fence's time when no majority of the lease's members
    /// answers it (docs/fence.md).
    #[serde(default)]
    pub fenced_components: Vec<FencedComponent>,
    /// When it last killed one for that, in milliseconds of CLOCK_BOOTTIME; 0: never since it was started.
    #[serde(default)]
    pub fenced_at_ms: u64,
    /// When it last acquired the VIP, in milliseconds of CLOCK_BOOTTIME; 0: never since it was started.
    #[serde(default)]
    pub acquired_at_ms: u64,
}

/// What hinders khavip.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipProblem {
    /// `KHA…`
    pub code: String,
    /// For people.
    pub text: String,
}

/// A process that does not outlive its host's contact with a majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedComponent {
    /// Which component.
    pub name: ComponentName,
    /// Its process' id.
    pub pid: u32,
    /// Clock ticks between boot and its start; with the id they name the process.
    pub start_ticks: u64,
    /// The holder of the component's Lease that was seen while this process ran: it is this process, or one of the same
    /// machine that ended before it. `None`: no such holder was seen.
    #[serde(default)]
    pub identity: Option<String>,
}

/// What of the kernel holds back the VIP's packets while a host has no right to them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateFact {
    /// `bpf`, `nft` or `none`; empty while khavip has not told.
    pub kind: String,
    /// Why it is not `bpf`, for people.
    pub reason: String,
}

/// What khavip measures and counts all the time: how short a lease the host bears, and who speaks to it that should not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipMeasured {
    /// How much later than asked for the lease thread woke up: ninety-nine of a hundred times at the most, in
    /// microseconds.
    pub lateness_us_p99: u32,
    /// The same, the worst.
    pub lateness_us_max: u32,
    /// The other members.
    pub peers: Vec<VipPeerFact>,
    /// Datagrams that were none of this cluster's lease, or not authentic, since khavip was started.
    #[serde(default)]
    pub refused: u64,
    /// Authentic ones that had arrived before, since then.
    #[serde(default)]
    pub replayed: u64,
}

/// Another member of the lease, as khavip hears it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipPeerFact {
    /// The host.
    pub host_id: u64,
    /// From a question to its answer, half of them at the most, in microseconds; 0 while there was none.
    pub rtt_us_p50: u32,
    /// The same, the worst.
    pub rtt_us_max: u32,
    /// Since it was heard last, in milliseconds; the greatest number if it never was.
    pub silent_ms: u32,
}

/// What a host tells the leader, about once a second and at every change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    /// The host.
    pub host_id: u64,
    /// khad's version.
    pub version: String,
    /// What the machine calls itself: identities of components begin with it.
    #[serde(default)]
    pub machine: String,
    /// Its components.
    pub components: Vec<ComponentReport>,
    /// Its khavip.
    pub vip: Option<VipFact>,
    /// What is wrong on the host apart from its components.
    pub problems: Vec<crate::status::Problem>,
    /// What is worth knowing about the host and is no fault.
    #[serde(default)]
    pub advisories: Vec<crate::status::Problem>,
    /// [`Facts::etcd_generation`]
    #[serde(default)]
    pub etcd_generation: u64,
    /// Its etcd member's status; `None`: it does not answer.
    #[serde(default)]
    pub etcd: Option<EtcdHealth>,
    /// [`Facts::defragmented`]
    #[serde(default)]
    pub defragmented: Option<Defragmented>,
    /// On the host that takes the backups: up to when changes have reached a target, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub shipped_until_ms: Option<i64>,
    /// Its leaves and when they end, in seconds since the Unix epoch.
    pub certificates: BTreeMap<String, i64>,
    /// The revision of the spec whose arguments its components are to run with; 0: the newest.
    #[serde(default)]
    pub arguments: u64,
    /// Its API server fails its own readiness probe ([`ProbeFact::failing`]), or the host goes down.
    #[serde(default)]
    pub unready: bool,
    /// Its disk is too full for the consensus store: it hears the leader and takes no change.
    #[serde(default)]
    pub full: bool,
    /// The highest feature level that its agent supports.
    #[serde(default)]
    pub feature_level: u32,
    /// The restarts that it had been told of when it made this report: [`crate::state::Host::restarts`].
    #[serde(default)]
    pub restarts: BTreeMap<ComponentName, u64>,
    /// The components that still run with earlier arguments or keys, and restart in the host's next turn. Empty from older agents.
    #[serde(default)]
    pub outdated: Vec<ComponentName>,
    /// While its own init, join or recovery runs: the steps that only the host can check, each with what it waits for, if anything.
    #[serde(default)]
    pub steps: BTreeMap<String, Option<String>>,
    /// The [`crate::state::Keys::revision`] that its files, certificates, khad and khavip all follow; 0 while they do not.
    #[serde(default)]
    pub keys_revision: u64,
    /// The directory of the bundle of the upgrade in progress, once this host has verified it.
    #[serde(default)]
    pub next_bundle: String,
    /// The free space of the file system with etcd's data, also while etcd is down; `None` from older agents.
    #[serde(default)]
    pub etcd_free_bytes: Option<u64>,
    /// The size of etcd's data directory, with a database that is still being received; `None` from older agents.
    #[serde(default)]
    pub etcd_data_bytes: Option<u64>,
    /// The revision, compacted revision and hash that etcd logged when its startup check found a peer with another hash.
    #[serde(default)]
    pub etcd_startup_hash: Option<(i64, i64, u32)>,
    /// This host's latest comparison found that etcd's members have different data.
    #[serde(default)]
    pub etcd_differs: bool,
}

/// How a component of a host is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComponentReport {
    /// Which one.
    pub name: ComponentName,
    /// How it is.
    pub state: ComponentState,
    /// Why it is not ready.
    pub detail: String,
    /// Its process.
    pub pid: Option<u32>,
    /// Consecutive quick ends.
    pub quick_exits: u32,
    /// How long its process has run, in milliseconds; 0 while none does.
    #[serde(default)]
    pub ran_ms: u64,
    /// How it last ended, if that was soon after its start.
    #[serde(default)]
    pub crash: Option<CrashFact>,
    /// All its ends that nobody had asked for.
    #[serde(default)]
    pub mishaps: MishapsFact,
}

/// How a component last ended, while that is of interest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashFact {
    /// `exit code 1`, `signal 9`, or in words.
    pub how: String,
    /// Consecutive ends soon after the start.
    pub ends: u32,
    /// It ends again and again: a crash loop.
    pub looping: bool,
    /// Why, as far as it can be told.
    pub cause: Option<CauseFact>,
    /// The last twenty lines of its log, oldest first.
    pub last_lines: Vec<String>,
}

/// Why a process probably ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CauseFact {
    /// `KHA…`
    pub code: String,
    /// For people.
    pub text: String,
    /// What to do.
    pub advice: String,
}

/// How a component is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ComponentState {
    /// It serves.
    Ready,
    /// It runs and does not serve yet, or no longer.
    Starting,
    /// What it needs is not there yet.
    Waiting,
    /// It ended and is started again after a while.
    BackOff,
    /// This host does not run it.
    Absent,
}
