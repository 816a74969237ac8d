//! The observed state of a host, and its report to the leader. Facts contain no decisions; they are the input of planning.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::component::ComponentName;
use crate::etcd::{Defragmented, EtcdHealth};
pub use crate::problem::Problem;
use crate::restart::RestartId;

/// The local state that a host's plan is computed from. Times are milliseconds of CLOCK_BOOTTIME.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    /// How khavip is to fence the controller manager and the scheduler.
    #[serde(skip)]
    pub fence_orders: BTreeMap<ComponentName, crate::leader_lease::FenceOrder>,
    /// Files below khactl's directories, by path.
    pub files: BTreeMap<String, FileFact>,
    /// The certificates that this host has with their keys, by `khactl_pki::CertKind` name.
    pub leaves: BTreeMap<String, CertificateFact>,
    /// The processes that have a record, whether running or exited.
    pub processes: BTreeMap<ComponentName, ProcessFact>,
    /// The last log lines of each component that exited soon after its start, or of a controller that exited by itself, oldest first.
    #[serde(default)]
    pub last_lines: BTreeMap<ComponentName, Vec<String>>,
    /// A description of the process that held the port that such a component could not bind.
    #[serde(default)]
    pub strangers: BTreeMap<ComponentName, String>,
    /// Those of these components whose process had been ready before it exited.
    #[serde(default)]
    pub exited_after_ready: BTreeSet<ComponentName>,
    /// The probe results of each probed component.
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
    /// The size of each of those.
    #[serde(default)]
    pub etcd_replaced_bytes: Vec<u64>,
    /// The log line in which etcd reported damaged data, if its last run exited soon after the start.
    #[serde(default)]
    pub etcd_damage: Option<String>,
    /// etcd's data is marked as older than what the member has acknowledged.
    #[serde(default)]
    pub etcd_rolled_back: bool,
    /// etcd has not answered a read from its own database for longer than any defragmentation takes.
    #[serde(default)]
    pub etcd_stalled: bool,
    /// etcd has an alarm, and rejects writes.
    #[serde(default)]
    pub etcd_alarm: bool,
    /// The last defragmentation in which this host has done its part.
    #[serde(default)]
    pub defragmented: Option<Defragmented>,
    /// The member list from this host's etcd member; `None`: it did not answer.
    pub etcd_members: Option<Vec<EtcdMemberFact>>,
    /// khavip's own status; `None`: it did not answer.
    pub vip: Option<VipFact>,
    /// The file of `balancer.health.caFile`; `None`: the spec names none.
    #[serde(default)]
    pub health_ca: Option<HealthCaFact>,
    /// A linearizable read of the cluster state has succeeded since this boot (docs/internals/lease.md, A8).
    pub confirmed: bool,
    /// Hosts whose API server fails its own readiness probe, or that are shutting down, according to a recent message from the leader.
    #[serde(default)]
    pub unready: BTreeSet<u64>,
    /// The hosts whose API server this host's balancer avoids, because they are impaired or behind a bad link.
    #[serde(default)]
    pub avoided: BTreeMap<u64, crate::health::Avoided>,
    /// The hosts whose API server keeps its connections although it may fail the balancer's checks.
    #[serde(rename = "spared", default)]
    pub exempt: BTreeSet<u64>,
    /// The hosts whose API server is so slow that this host's own clients may be returned to the local one.
    #[serde(rename = "crowded", default)]
    pub congested: BTreeSet<u64>,
    /// The hosts whose API server loses the clients that it took from a stalled one.
    #[serde(rename = "burdened", default)]
    pub overloaded: BTreeSet<u64>,
    /// The operator has paused the automation.
    #[serde(default)]
    pub is_paused: bool,
    /// This host's clock is far from the majority's, which makes healthy components fail their probes.
    #[serde(default)]
    pub has_wrong_clock: bool,
    /// The running khavip has another version than khad, and another binary has been installed since it started.
    #[serde(default)]
    pub khavip_outdated: bool,
    /// When the VIP loop last saw the automation paused.
    #[serde(default)]
    pub paused_at_ms: Option<u64>,
    /// Whether other hosts may rely on this host's fence.
    #[serde(default)]
    pub fence_report: FenceReport,
}

/// Whether this host's reports name its fenced leaders, which lets other hosts clear their Leases (docs/internals/fence.md, F15).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceReport {
    #[default]
    Sent,
    /// The reports name none, but an earlier report may still be valid.
    Withheld,
    /// No report that names one is valid.
    Expired,
}

/// How a recovery has prepared etcd's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryFact {
    /// The recovery's id in the journal.
    pub operation: u64,
    /// Why the revision could not be bumped, so that etcd itself drops the other members, on a copy; `None`: it was.
    pub not_bumped: Option<String>,
    /// The revision up to which the data is that of the former cluster; 0 if it is not known.
    #[serde(default)]
    pub revision: i64,
    /// Why etcd's log could not be replayed, so that the data is that of the database file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_fault: Option<String>,
}

/// The CAs in this host's `balancer.health.caFile`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCaFact {
    /// The last valid content of the file; empty if it has not been valid since the agent started.
    pub pem: String,
    /// Why the file is unusable now; empty if it is valid.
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

/// A certificate on the disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateFact {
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
    /// Meaningless once the process has exited.
    pub pid: u32,
    pub running: bool,
    /// Digest of everything that the process was started with; empty if that is unknown or does not match the running process.
    pub digest: String,
    pub started_at_ms: u64,
    /// The start time in kernel clock ticks since boot. Together with the PID, it identifies the process.
    #[serde(default)]
    pub start_ticks: u64,
    pub exit: Option<ExitFact>,
    /// The latest exit of this process or of its predecessor.
    #[serde(default)]
    pub last_exit: Option<ExitFact>,
    /// Consecutive exits within [`STABLE_MS`] of the start; a stable run resets it to 0.
    pub quick_exits: u32,
    #[serde(default, rename = "mishaps")]
    pub unexpected_exits: UnexpectedExits,
}

/// The unexpected exits of a component since the host booted, regardless of how long each process had run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnexpectedExits {
    pub ends: u32,
    /// The last exit: `exit code 1`, `signal 9`, or a description.
    pub last: String,
}

/// A run of this length resets the count of quick exits.
pub const STABLE_MS: u64 = 60_000;

/// The exit reason of a process that khavip killed because its host lost contact with a majority of the lease's members.
pub const FENCED: &str = "signal 9 by khavip: this host was cut off";

/// How [`ExitFact::how`] begins if a signal ended the process. Like the next ones, it is stored and sent, and must not change.
pub const SIGNAL: &str = "signal";
/// How it begins if khad could not observe the exit.
pub const UNOBSERVED: &str = "unknown";
/// The exit of an adopted process, whose status only its parent gets.
pub const ADOPTED: &str = "unknown (adopted)";
/// How it begins if the process never ran.
pub const NOT_STARTED: &str = "could not be started";

/// How a process exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitFact {
    pub at_ms: u64,
    /// `exit code 1`, `signal 9`, `unknown (adopted)`, [`FENCED`], or why it could not be started.
    pub how: String,
}

/// The combined result of a component's probes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeFact {
    pub ready: bool,
    /// Why the component is not ready.
    pub detail: String,
    /// Why the component is considered hung or unable to start; `None` if it is neither.
    #[serde(default)]
    pub hung: Option<String>,
    /// When `hung` was set, in milliseconds of CLOCK_BOOTTIME; meaningless while it is `None`.
    #[serde(default)]
    pub hung_since_ms: u64,
    /// The readiness probe has reached its failure threshold after the component was ready, or had enough time to become ready. Unlike
    /// `!ready`, this excludes a process whose state is not known yet.
    #[serde(default)]
    pub failing: bool,
    /// The error of a liveness probe that has never passed. It causes no restart, because a component that serves is alive.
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
    pub peer_urls: Vec<String>,
    /// The member does not vote.
    pub learner: bool,
}

/// The status that khavip reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipFact {
    /// khavip's version.
    #[serde(default)]
    pub version: String,
    /// Digest of the pushed configuration that khavip uses; empty before the first push.
    pub fed: String,
    /// The host that it believes to hold the VIP.
    pub holder: Option<u64>,
    /// It holds the VIP itself.
    pub holding: bool,
    /// The lease epoch it works with.
    pub epoch: u64,
    /// The fence it has recorded (docs/internals/lease.md, A9).
    #[serde(rename = "fence")]
    pub min_epoch: u64,
    /// Ready, and past the silent period after its start (docs/internals/lease.md, A8, M3).
    pub ready: bool,
    /// Its backends: host name and whether it is healthy.
    pub backends: Vec<(String, bool)>,
    /// Hosts of those backends that get no new connections.
    #[serde(default)]
    pub draining: Vec<String>,
    /// Hosts of those backends that are unhealthy, but make progress.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub busy: Vec<String>,
    /// When the balancer last reset a backend's connections, in milliseconds of CLOCK_MONOTONIC; 0: never.
    #[serde(skip)]
    pub reset_at_ms: u64,
    /// Real-time priority was granted.
    pub realtime: bool,
    /// Its memory is locked.
    pub locked: bool,
    pub problems: Vec<VipProblem>,
    /// The host can serve, and is therefore eligible to hold the VIP.
    #[serde(default)]
    pub fit: bool,
    /// Why this host does not hold the VIP, as text; empty while it does.
    #[serde(default)]
    pub reason: String,
    /// The kernel mechanism that enforces the lease.
    #[serde(default)]
    pub gate: GateFact,
    #[serde(default)]
    pub measured: VipMeasured,
    /// The local processes that khavip has confirmed it will kill within the fence timeout if it loses contact with a majority of the
    /// lease's members (docs/internals/fence.md).
    #[serde(default)]
    pub fenced_components: Vec<FencedComponent>,
    /// When khavip last fenced a process, in milliseconds of CLOCK_BOOTTIME; 0: never since it was started.
    #[serde(default)]
    pub fenced_at_ms: u64,
    /// The components that the fence has stopped, and may still resume.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped_components: Vec<ComponentName>,
    /// When it last acquired the VIP, in milliseconds of CLOCK_BOOTTIME; 0: never since it was started.
    #[serde(default)]
    pub acquired_at_ms: u64,
}

/// A problem that khavip reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipProblem {
    /// `KHA…`
    pub code: String,
    pub text: String,
}

/// A process that is stopped or killed when its host loses contact with a majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedComponent {
    pub name: ComponentName,
    pub pid: u32,
    /// The start time in kernel clock ticks since boot. Together with the PID, it identifies the process.
    pub start_ticks: u64,
    /// The holder of the component's Lease that was observed while this process ran: either this process or an earlier one on the same
    /// machine. `None`: no such holder was observed.
    #[serde(default)]
    pub identity: Option<String>,
}

/// The kernel mechanism that blocks the VIP's packets while the host does not hold the lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateFact {
    /// `bpf`, `nft` or `none`; empty until khavip has reported it.
    pub kind: String,
    /// Why `bpf` is not used.
    pub reason: String,
}

/// khavip's continuous measurements. They show the shortest lease that the host supports, and any unauthorized lease traffic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipMeasured {
    /// The 99th percentile of the lease thread's wake-up delay, in microseconds.
    pub lateness_us_p99: u32,
    /// The maximum of that delay.
    pub lateness_us_max: u32,
    /// The other members.
    pub peers: Vec<VipPeerFact>,
    /// Datagrams since khavip started that did not belong to this cluster's lease or failed authentication.
    #[serde(default)]
    pub refused: u64,
    /// Duplicates of authentic datagrams since khavip started.
    #[serde(default)]
    pub replayed: u64,
}

/// khavip's measurements of another member of the lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipPeerFact {
    pub host_id: u64,
    /// The median round-trip time in microseconds; 0 without samples.
    pub rtt_us_p50: u32,
    /// The maximum round-trip time.
    pub rtt_us_max: u32,
    /// Milliseconds since the peer's last datagram; `u32::MAX` if none has arrived.
    pub silent_ms: u32,
}

/// The report that a host sends to the leader, about once a second and at every change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    pub host_id: u64,
    /// khad's version.
    pub version: String,
    /// The machine's hostname, which is the prefix of its components' leader election identities.
    #[serde(default)]
    pub machine: String,
    pub components: Vec<ComponentReport>,
    pub vip: Option<VipFact>,
    /// What is wrong on the host apart from its components.
    pub problems: Vec<Problem>,
    /// Notes about the host that are not faults.
    #[serde(default)]
    pub advisories: Vec<Problem>,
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
    /// On that host: the last revision of etcd that it has queued for every target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spooled_revision: Option<i64>,
    /// The expiry time of each certificate, in seconds since the Unix epoch.
    pub certificates: BTreeMap<String, i64>,
    /// The revision of the spec whose arguments its components are to run with; 0: the newest.
    #[serde(default)]
    pub arguments: u64,
    /// Its API server fails its own readiness probe ([`ProbeFact::failing`]), or the host is shutting down.
    #[serde(default)]
    pub unready: bool,
    /// The disk is too full for the Raft store: the host receives heartbeats but accepts no entries.
    #[serde(default)]
    pub full: bool,
    /// The highest feature level that its agent supports.
    #[serde(default)]
    pub feature_level: u32,
    /// The restart requests that the host had received when it made this report: [`crate::state::Host::restarts`].
    #[serde(default)]
    pub restarts: BTreeMap<ComponentName, RestartId>,
    /// The components that still run with earlier arguments or keys, and restart in the host's next turn.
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
    /// The free space of the file system with etcd's data, also while etcd is down.
    #[serde(default)]
    pub etcd_free_bytes: Option<u64>,
    /// The size of etcd's data directory, with a database that is still being received.
    #[serde(default)]
    pub etcd_data_bytes: Option<u64>,
    /// The revision, compacted revision and hash that etcd logged when its startup check found a peer with another hash.
    #[serde(default)]
    pub etcd_startup_hash: Option<(i64, i64, u32)>,
    /// This host's latest comparison found that etcd's members have different data.
    #[serde(default)]
    pub etcd_differs: bool,
    /// The kernel's boot id.
    #[serde(default)]
    pub boot_id: String,
    /// The operating system asks for a reboot.
    #[serde(default)]
    pub reboot_required: bool,
    /// khad has a reboot command.
    #[serde(default)]
    pub can_reboot: bool,
}

/// The status of one component on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComponentReport {
    pub name: ComponentName,
    pub state: ComponentState,
    /// Why it is not ready.
    pub detail: String,
    pub pid: Option<u32>,
    /// Consecutive exits soon after the start.
    pub quick_exits: u32,
    /// How long its process has run, in milliseconds; 0 while none does.
    #[serde(default)]
    pub ran_ms: u64,
    /// The last exit, if it happened soon after the start.
    #[serde(default)]
    pub crash: Option<CrashFact>,
    #[serde(default, rename = "mishaps")]
    pub unexpected_exits: UnexpectedExits,
}

/// A recent crash of a component.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashFact {
    /// `exit code 1`, `signal 9`, or a description.
    pub how: String,
    /// Consecutive exits soon after the start.
    pub ends: u32,
    /// The component is in a crash loop.
    pub looping: bool,
    /// The cause, if it could be determined.
    pub cause: Option<CauseFact>,
    /// The last twenty lines of its log, oldest first. Only admins get them.
    pub last_lines: Vec<String>,
}

/// The probable cause of an exit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CauseFact {
    /// `KHA…`
    pub code: String,
    pub text: String,
    pub advice: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ComponentState {
    Ready,
    /// Running, but not ready yet or no longer ready.
    Starting,
    /// Waiting for a prerequisite.
    Waiting,
    /// Exited, and will be restarted after a delay.
    BackOff,
    /// This host does not run it.
    Absent,
}
