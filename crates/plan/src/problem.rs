//! The codes of the problems that planning finds; each has a row in `docs/errors.md`.

/// etcd's data directory was in service and holds no member any more.
pub const ETCD_DATA_LOST: &str = "KHA3101";
/// A process repeatedly exits soon after its start.
pub const CRASH_LOOP: &str = "KHA3102";
/// An even number of hosts.
pub const EVEN_HOSTS: &str = "KHA3103";
/// A host is recorded as an etcd member, and etcd does not know it.
pub const ETCD_MEMBER_UNKNOWN: &str = "KHA3104";
/// A member of etcd belongs to no host.
pub const ETCD_MEMBER_FOREIGN: &str = "KHA3105";
/// A certificate of this host has expired.
pub const CERTIFICATE_EXPIRED: &str = "KHA3106";
/// The file of `balancer.health.caFile` cannot be read on a host, or holds no certificate.
pub const HEALTH_CA_UNUSABLE: &str = "KHA3107";
/// An external API server fails the balancers' checks.
pub const BACKEND_UNHEALTHY: &str = "KHA3108";
/// A process is running but unresponsive.
pub const HANGS: &str = "KHA3120";
/// A liveness probe that never passed, of a component that serves.
pub const PROBE_DOUBTED: &str = "KHA3128";
/// A component is running but is no longer ready.
pub const DOES_NOT_SERVE: &str = "KHA3129";
/// A component runs with other arguments than this khad gives it, until it is its host's turn.
pub const AWAITS_TURN: &str = "KHA3132";
/// New arguments made a component crash-loop, and were rolled back.
pub const ARGUMENTS_ROLLED_BACK: &str = "KHA3130";
/// An agent cannot read the active spec, and supervises its host by an older revision.
pub const SPEC_UNREADABLE: &str = "KHA3140";
/// A follower reports to the leader, but its copy of the log does not advance.
pub const REPLICATION_STUCK: &str = "KHA3141";
/// An advisory: the hosts run different versions of khad.
pub const MIXED_VERSIONS: &str = "KHA3142";
/// An advisory: a higher feature level is available.
pub const LEVEL_AVAILABLE: &str = "KHA3143";
/// A rollout has failed, and is not rolled back because it may have altered stored data.
pub const ROLLOUT_HALTED: &str = "KHA3133";
/// An API server has run for so long that its loopback certificate may expire, and khad does not restart it.
pub const LOOPBACK_EXPIRES: &str = "KHA3134";
/// A backup target cannot be written or listed.
pub const TARGET_FAILING: &str = "KHA3250";
/// The scheduled full backup has not reached a target.
pub const BACKUP_OVERDUE: &str = "KHA3251";
/// Old backups could not be deleted.
pub const PRUNING_FAILED: &str = "KHA3252";
/// The last drill failed.
pub const DRILL_FAILED: &str = "KHA3253";
/// A backup cannot be taken from etcd.
pub const BACKUP_FAILING: &str = "KHA3254";
/// An advisory: the spec has no backups.
pub const NO_BACKUPS: &str = "KHA3255";
/// An advisory: the last drill was skipped.
pub const DRILL_SKIPPED: &str = "KHA3256";
/// An advisory: the cluster was restored on a clean host.
pub const RESTORED: &str = "KHA3257";
/// An advisory: replaced data is kept on a host.
pub const REPLACED_DATA: &str = "KHA3258";
/// An advisory: a recovery could not bump the revision.
pub const NOT_BUMPED: &str = "KHA3259";
/// etcd exits because its startup check found a peer with another hash.
pub const ETCD_MISMATCH: &str = "KHA3260";
/// An etcd member's hash differs from that of a majority.
pub const ETCD_OUTVOTED: &str = "KHA3261";
/// The etcd members' hashes differ, and no majority agrees.
pub const ETCD_NO_MAJORITY: &str = "KHA3262";
/// A target holds backups that another cluster with the same ID wrote.
pub const FOREIGN_HISTORY: &str = "KHA3285";
/// etcd has a NOSPACE alarm.
pub const ETCD_NOSPACE: &str = "KHA3131";
/// A host reports, and not all of its components serve.
pub const DEGRADED: &str = "KHA3290";
/// etcd's data on a host is damaged or rolled back.
pub const ETCD_DAMAGED: &str = "KHA3291";
/// An agent's Raft store is lost, damaged or rolled back.
pub const STORE_DAMAGED: &str = "KHA3292";
/// A repair is running.
pub const REPAIRING: &str = "KHA3293";
/// A host is damaged, and the leader does not repair it.
pub const NOT_REPAIRED: &str = "KHA3294";
/// etcd's database is close to its quota.
pub const ETCD_NEAR_QUOTA: &str = "KHA3295";
/// etcd has a CORRUPT alarm.
pub const ETCD_CORRUPT: &str = "KHA3296";
/// The Kubernetes API does not accept a write.
pub const NO_WRITES: &str = "KHA3297";
/// A member needs a defragmentation and lacks the disk space.
pub const NO_SPACE_TO_DEFRAGMENT: &str = "KHA3298";
/// The leader has paused an upgrade or a rotation because something failed.
pub const OPERATION_HALTED: &str = "KHA3300";
/// An advisory: an upgrade awaits finalizing.
pub const AWAITS_FINALIZE: &str = "KHA3301";
/// An upgrade is half done, and no operation drives it.
pub const UPGRADE_INTERRUPTED: &str = "KHA3302";
/// An advisory: the leader has rolled the last upgrade back.
pub const UPGRADE_ROLLED_BACK: &str = "KHA3303";
/// An advisory: a rotation waits for the operator.
pub const ROTATION_WAITS: &str = "KHA3304";
/// An advisory: the spec lacks recommended security settings.
pub const NOT_HARDENED: &str = "KHA3305";
/// An advisory: a host keeps an unused bundle or a safety backup.
pub const UPGRADE_LEFTOVERS: &str = "KHA3306";
/// An operation has completed no step for ten minutes.
pub const OPERATION_STALLED: &str = "KHA3308";
/// An advisory, or a finding of preflight: the hosts are too slow for etcd's `fast` profile.
pub const ETCD_TOO_SLOW: &str = "KHA3400";
/// An advisory: khad cannot listen on the metrics port.
pub const METRICS_PORT: &str = "KHA3401";
/// An advisory: a receiver does not accept alerts.
pub const ALERTS_UNDELIVERED: &str = "KHA3402";
