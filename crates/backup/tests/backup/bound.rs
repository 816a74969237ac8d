//! The built-in backup keeps a week, and stays within its bound.

use khactl_backup::FullKind::{Counted, Milestone, Triggered};
use khactl_backup::{Ancestor, Catalog, FullKind, Sizes, Space, Trim, Usage};

use crate::catalog::{unrecorded, without};
use crate::support::{CLUSTER, full, name};

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// One host's copy, and the cluster that writes a segment to it every hour.
#[derive(Default)]
struct Copy {
    catalog: Catalog,
    sizes: Sizes,
    now_ms: i64,
    revision: i64,
}

fn mib(count: u64) -> Usage {
    Usage {
        bytes: count * MIB,
        files: 250_000,
    }
}

impl Copy {
    fn full(&mut self, kind: FullKind, mib: u64) {
        let name = full(kind.stamp(self.now_ms), self.revision, self.revision);
        self.catalog.fulls.push((name, mib * MIB));
        self.sizes.insert(name.path(CLUSTER), mib * MIB);
    }

    fn hour(&mut self, mib: u64) {
        let (revision, now_ms) = (self.revision, self.now_ms);
        let segment = name(revision + 1, revision + 9, now_ms, now_ms + HOUR);
        self.catalog.segments.push(segment);
        self.sizes.insert(segment.path(CLUSTER), mib * MIB);
        (self.revision, self.now_ms) = (segment.last, segment.to_ms);
    }

    fn trim(&mut self, bound: Usage) -> Trim {
        let ancestry = unrecorded(&[Ancestor {
            timeline: 1,
            revision: 0,
            from_ms: 0,
        }]);
        let trim = self.catalog.trim(&self.sizes, bound, CLUSTER, &ancestry);
        self.catalog = without(&self.catalog, &trim.expired);
        self.sizes.retain(|path, _| !trim.expired.contains(path));
        let left: Usage = self.sizes.values().copied().map(Usage::of_file).sum();
        assert_eq!(trim.kept, left);
        trim
    }

    /// Runs with a counted backup `every` so many hours. Returns whether the bound cut the week.
    fn run(&mut self, days: i64, every: i64, (full, hourly): (u64, u64), bound: Usage) -> bool {
        let (mut needs_full, mut is_cut) = (false, false);
        for hour in 0..days * 24 {
            if hour % every == 0 || needs_full {
                self.full(Counted, full);
            }
            self.hour(hourly);
            let trim = self.trim(bound);
            assert!(trim.kept.fits(bound), "{trim:?}");
            assert_eq!(self.catalog.ranges().len(), 1);
            (needs_full, is_cut) = (trim.needs_full, is_cut || trim.is_cut);
        }
        is_cut
    }

    fn history_ms(&self) -> i64 {
        self.now_ms - self.catalog.ranges()[0].from_ms
    }

    fn count(&self, kind: FullKind) -> usize {
        let fulls = self.catalog.fulls.iter();
        fulls.filter(|(full, _)| full.kind() == Some(kind)).count()
    }
}

#[test]
fn a_week_stays_whole_also_with_a_frequent_schedule() {
    for every in [6, 1] {
        let mut copy = Copy::default();
        assert!(!copy.run(12, every, (50, 1), mib(4096)));
        assert!((7 * DAY..9 * DAY).contains(&copy.history_ms()), "{every}");
    }
}

#[test]
fn triggered_backups_are_deleted_before_the_oldest_and_milestones_stay() {
    let mut copy = Copy::default();
    copy.run(2, 6, (10, 1), mib(4096));
    for kind in [Triggered, Milestone, Triggered, Counted] {
        copy.full(kind, 10);
        copy.hour(1);
    }
    assert!(copy.trim(mib(4096)).expired.is_empty());
    let before = copy.history_ms();
    assert!(!copy.trim(mib(195)).is_cut);
    assert_eq!((copy.count(Triggered), copy.count(Milestone)), (0, 1));
    assert_eq!(copy.history_ms(), before);
    assert!(copy.trim(mib(120)).is_cut);
    assert!(copy.history_ms() < before && copy.count(Milestone) == 1);
}

#[test]
fn many_changes_or_files_shorten_the_history_and_never_exceed_the_bound() {
    let few_files = Usage {
        files: 40,
        ..mib(4096)
    };
    for (hourly, bound) in [(100, mib(2048)), (1, few_files)] {
        let mut copy = Copy::default();
        assert!(copy.run(5, 1000, (10, hourly), bound));
        assert!((6 * HOUR..2 * DAY).contains(&copy.history_ms()));
    }
}

#[test]
fn a_wrong_clock_or_a_bound_of_nothing_leaves_a_restorable_backup() {
    let mut copy = Copy::default();
    copy.run(3, 6, (10, 1), mib(4096));
    copy.now_ms += 400 * DAY;
    copy.full(Counted, 10);
    copy.hour(1);
    assert!(copy.trim(mib(4096)).expired.is_empty());
    assert!(copy.trim(Usage::default()).is_cut);
    assert_eq!(copy.catalog.ranges()[0].to_revision, copy.revision);
}

#[test]
fn the_bound_yields_to_the_reserve_only_where_that_helps() {
    let bytes = |total: u64, free: u64| {
        let usage = |bytes| Usage { bytes, files: 0 };
        let space = Space {
            device: 0,
            free: usage(free * GIB),
            total: usage(total * GIB),
        };
        let bound = Usage::bound(space, usage(15 * GIB), usage(3 * GIB));
        assert_eq!(bound.files, 250_000);
        bound.bytes / GIB
    };
    assert_eq!([bytes(100, 50), bytes(20, 19), bytes(100, 13)], [4, 2, 1]);
    assert_eq!([bytes(100, 0), bytes(0, 0)], [4, 4], "a wrong measurement");
}
