//! Keeps a task that rewrites many objects from filling etcd.
//!
//! The former version of each object stays in the database until etcd's history is compacted, which the API servers do only every five
//! minutes. The task therefore writes until its share of the quota is used, compacts, and continues.

use khactl_model::etcd::EtcdHealth;
use khactl_model::spec::ValidSpec;
use khactl_model::state::ClusterState;

/// The task may fill the database up to this share of the quota, which is below the warning.
const LIMIT_PERCENT: u64 = 75;
/// In a database that is fuller from the start, it may add this share, up to [`LIMIT_PERCENT_MAX`].
const ADDED_PERCENT: u64 = 8;
const LIMIT_PERCENT_MAX: u64 = 90;
/// etcd stores a value in whole pages, so it can take up to twice its size.
const OVERHEAD: u64 = 2;
/// Three of etcd's progress notifications. A watch cache that is behind a compaction lists everything again when it reconnects.
const AGE_MS: u64 = 15_000;
/// The API servers compact any revision within ten minutes.
const COMPACTED_WITHIN_MS: u64 = 660_000;
/// etcd reports the freed pages with one of its next commits.
const FREED_WITHIN_MS: u64 = 5_000;
const FREEING: &str = "for etcd to free the compacted pages";

/// One measurement of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    pub used_bytes: u64,
    pub quota_bytes: u64,
    pub revision: i64,
    /// The result of [`compactable`].
    pub compactable: i64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Rewrite objects of up to this size in all, and ask again.
    Write {
        bytes: u64,
    },
    Compact {
        revision: i64,
    },
    /// Ask again soon. The text says what the task waits for.
    Wait(&'static str),
    /// Even a compaction has left no room. The text says how much is needed.
    Full(String),
}

#[derive(Debug, Clone, Copy)]
enum Shortage {
    /// etcd had this revision at that time.
    Noted {
        revision: i64,
        at_ms: u64,
    },
    Compacting,
    Compacted {
        at_ms: u64,
    },
}

/// The memory of one pass over the objects.
#[derive(Debug, Clone, Default)]
pub struct Room {
    first_used_bytes: Option<u64>,
    shortage: Option<Shortage>,
}

/// The newest revision that a task may compact. `spooled` is the last one that the continuous backup has queued for every target.
pub fn compactable(spec: &ValidSpec, state: &ClusterState, spooled: Option<i64>) -> i64 {
    let mut flags = spec.control_plane.etcd.extra_args.keys();
    // With the operator's own interval, the task waits for the API servers' compaction.
    if flags.any(|flag| flag.ends_with("watch-progress-notify-interval")) {
        0
    } else if state
        .backups_under(spec)
        .is_some_and(|backups| backups.is_continuous())
    {
        spooled.unwrap_or(0)
    } else {
        i64::MAX
    }
}

/// Why etcd has no room for a task that writes objects of this size and does not compact. One of less than a hundredth of the quota is
/// never refused, because it may be what stops a workload from filling etcd.
pub fn refusal(health: &EtcdHealth, bytes: u64) -> Option<String> {
    let (percent, needed_bytes) = (health.quota_bytes / 100, OVERHEAD * bytes);
    let room_bytes = (LIMIT_PERCENT_MAX * percent).saturating_sub(health.used_bytes);
    (needed_bytes > room_bytes && bytes >= percent).then(|| {
        format!(
            "the objects need up to {} MiB in etcd, which has room for {} MiB within its quota of {} MiB",
            needed_bytes.div_ceil(1 << 20),
            room_bytes >> 20,
            health.quota_bytes >> 20
        )
    })
}

impl Room {
    /// `object_bytes` is the size of the next object.
    pub fn next(&mut self, usage: Usage, object_bytes: u64, now_ms: u64) -> Next {
        let percent = usage.quota_bytes / 100;
        let first_bytes = *self.first_used_bytes.get_or_insert(usage.used_bytes);
        let limit_bytes = (first_bytes + ADDED_PERCENT * percent)
            .clamp(LIMIT_PERCENT * percent, LIMIT_PERCENT_MAX * percent);
        let room_bytes = limit_bytes.saturating_sub(usage.used_bytes) / OVERHEAD;
        if room_bytes >= object_bytes {
            self.shortage = None;
            // Other clients write too, so the measurement is repeated often.
            let bytes = room_bytes.min(percent).max(object_bytes);
            return Next::Write { bytes };
        }
        let shortage = self.shortage.get_or_insert(Shortage::Noted {
            revision: usage.revision,
            at_ms: now_ms,
        });
        match *shortage {
            Shortage::Noted { at_ms, .. } if now_ms < at_ms + AGE_MS => {
                Next::Wait("until etcd's history is old enough to be compacted")
            }
            Shortage::Noted { revision, .. } if usage.compactable >= revision => {
                *shortage = Shortage::Compacting;
                Next::Compact { revision }
            }
            Shortage::Noted { at_ms, .. } if now_ms < at_ms + COMPACTED_WITHIN_MS => {
                Next::Wait("for the continuous backup, or for the API servers' next compaction")
            }
            Shortage::Compacting => {
                *shortage = Shortage::Compacted { at_ms: now_ms };
                Next::Wait(FREEING)
            }
            Shortage::Compacted { at_ms } if now_ms < at_ms + FREED_WITHIN_MS => {
                Next::Wait(FREEING)
            }
            Shortage::Noted { .. } | Shortage::Compacted { .. } => {
                let needed_bytes = usage.used_bytes + OVERHEAD * object_bytes;
                Next::Full(format!(
                    "etcd uses {} MiB of its quota of {} MiB, which leaves no room for the rewritten objects; delete objects, or raise \
                     quota-backend-bytes in spec.controlPlane.etcd.extraArgs to at least {} MiB",
                    usage.used_bytes >> 20,
                    usage.quota_bytes >> 20,
                    (needed_bytes / LIMIT_PERCENT * 100).div_ceil(1 << 20),
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const QUOTA: u64 = 100 * MIB;
    const OBJECT: u64 = MIB / 10;

    #[derive(Debug, Default)]
    struct Outcome {
        peak_percent: u64,
        compactions: Vec<u64>,
        end: Option<Next>,
    }

    /// Rewrites objects that fill so many percent of the quota. Each write is one revision, and takes 10 ms. The continuous backup is
    /// stuck until `backup_from_ms`.
    fn rewrite(percent: u64, backup_from_ms: u64) -> Outcome {
        let (mut room, mut outcome, mut now_ms) = (Room::default(), Outcome::default(), 0);
        let (mut written_at_ms, mut compacted) = (Vec::new(), 0);
        while (written_at_ms.len() as u64) < percent * 10 {
            let usage = Usage {
                used_bytes: percent * MIB + (written_at_ms.len() - compacted) as u64 * OBJECT * 2,
                quota_bytes: QUOTA,
                revision: i64::try_from(written_at_ms.len()).unwrap(),
                compactable: if now_ms < backup_from_ms { 0 } else { i64::MAX },
            };
            outcome.peak_percent = outcome.peak_percent.max(usage.used_bytes.div_ceil(MIB));
            match room.next(usage, OBJECT, now_ms) {
                Next::Write { bytes } => {
                    now_ms += 10;
                    written_at_ms.extend((0..bytes / OBJECT).map(|_| now_ms));
                }
                Next::Compact { revision } => {
                    compacted = usize::try_from(revision).unwrap();
                    assert!(
                        written_at_ms[..compacted]
                            .iter()
                            .all(|ms| ms + AGE_MS <= now_ms)
                    );
                    outcome.compactions.push(now_ms);
                }
                Next::Wait(_) => now_ms += 500,
                full @ Next::Full(_) => {
                    outcome.end = Some(full);
                    break;
                }
            }
        }
        outcome
    }

    #[test]
    fn a_rewrite_stays_within_its_limit_and_compacts_only_if_it_must() {
        for (percent, peak_percent, compacts) in [
            (20, 60, false),
            (50, 75, true),
            (77, 85, true),
            (88, 90, true),
        ] {
            let outcome = rewrite(percent, 0);
            assert!(
                outcome.peak_percent <= peak_percent,
                "{percent}: {outcome:?}"
            );
            assert_eq!(!outcome.compactions.is_empty(), compacts, "{percent}");
            assert_eq!(outcome.end, None, "{percent}");
        }
    }

    #[test]
    fn a_task_that_does_not_compact_is_refused_if_it_is_large_and_does_not_fit() {
        for (used_mib, bytes, is_refused) in [
            (50, 20 * MIB, false),
            (51, 20 * MIB, true),
            (99, OBJECT, false),
        ] {
            let health = EtcdHealth {
                used_bytes: used_mib * MIB,
                quota_bytes: QUOTA,
                ..EtcdHealth::default()
            };
            assert_eq!(refusal(&health, bytes).is_some(), is_refused, "{used_mib}");
        }
    }

    #[test]
    fn nothing_is_compacted_before_the_backup_has_it() {
        let outcome = rewrite(77, 600_000);
        assert!(outcome.compactions[0] >= 600_000 && outcome.peak_percent <= 85);
    }

    #[test]
    fn a_database_without_room_gets_no_write_and_the_needed_quota_is_named() {
        for backup_from_ms in [0, u64::MAX] {
            let outcome = rewrite(93, backup_from_ms);
            assert_eq!(outcome.peak_percent, 93);
            assert!(
                matches!(&outcome.end, Some(Next::Full(why)) if why.ends_with("at least 125 MiB")),
                "{outcome:?}"
            );
        }
    }
}
