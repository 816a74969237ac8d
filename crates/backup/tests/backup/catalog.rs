//! Names, ranges, the choice of a chain, and retention.

use std::collections::BTreeSet;

use khactl_backup::{
    Ancestor, Ancestry, Catalog, FullName, Point, Retention, SegmentName, is_object_path,
};
use proptest::prelude::*;

use crate::support::{CLUSTER, code, full, message, name, seeded};

const HOUR: i64 = 3_600_000;

/// The past of a cluster that has only had the timeline of [`full`], without a record.
pub(crate) fn own() -> Ancestry {
    unrecorded(&[Ancestor {
        timeline: 1,
        revision: 0,
        from_ms: 0,
    }])
}

/// The past of a cluster as 0.3.0 knows it.
pub(crate) fn unrecorded(timelines: &[Ancestor]) -> Ancestry {
    Ancestry {
        records: Vec::new(),
        timelines: timelines.to_vec(),
    }
}

pub(crate) fn catalog(fulls: &[FullName], segments: &[SegmentName]) -> Catalog {
    Catalog {
        fulls: fulls.iter().map(|&full| (full, 1)).collect(),
        segments: segments.to_vec(),
        ..Catalog::default()
    }
}

pub(crate) fn without(catalog: &Catalog, paths: &[String]) -> Catalog {
    let paths: BTreeSet<_> = paths.iter().collect();
    let mut rest = catalog.clone();
    rest.fulls.retain(|f| !paths.contains(&f.0.path(CLUSTER)));
    rest.segments.retain(|s| !paths.contains(&s.path(CLUSTER)));
    rest
}

#[test]
fn names_round_trip_and_nothing_else_parses() {
    let (full, segment) = (full(1_798_241_235_120, 5, 6), name(7, 9, 10, 20));
    let path = "c1/full/20261225T232715.120Z-0000000000000001-5-6.tar.zst.age";
    assert_eq!(full.path(CLUSTER), path);
    assert_eq!(FullName::parse(&full.file_name()), Some(full));
    assert_eq!(SegmentName::parse(&segment.file_name()), Some(segment));
    assert!(is_object_path(path) && is_object_path(&segment.path(CLUSTER)));
    for path in [
        full.path(".."),
        full.path("/c1"),
        full.path("a/b"),
        format!("{path}.tmp"),
        path.replace("-5-", "-05-"),
        path.replace("-5-", "-7-"),
        path.replace("full", "segments"),
        name(11, 9, 0, 0).path(CLUSTER),
        name(1, i64::MAX, 0, 0).path(CLUSTER),
    ] {
        assert!(!is_object_path(&path), "{path}");
    }
}

#[test]
fn overlapping_chains_merge_into_one_range() {
    let fulls = [full(100, 9, 10), full(300, 24, 25)];
    let segments = [
        name(8, 20, 90, 200),
        name(15, 30, 150, 400),
        name(31, 30, 500, 600),
    ];
    let catalog = catalog(&fulls, &segments);
    let ranges: Vec<_> = catalog.ranges().iter().map(ToString::to_string).collect();
    let expected = "1970-01-01T00:00:00.100Z to 1970-01-01T00:00:00.600Z (revisions 10 to 30)";
    assert_eq!(ranges, [expected]);
    assert_eq!(catalog.gaps(), []);
    let base = |point| catalog.choose(point).unwrap().full;
    assert_eq!(base(Point::Latest), fulls[1]);
    assert_eq!(base(Point::Time(299)), fulls[0]);
    assert_eq!(base(Point::Time(600)), fulls[1]);
    assert_eq!(base(Point::Revision(24)), fulls[0]);
    assert_eq!(base(Point::Revision(25)), fulls[1]);
    let (times, revisions) = ([99, 601].map(Point::Time), [9, 31].map(Point::Revision));
    for point in times.into_iter().chain(revisions) {
        assert_eq!(code(catalog.choose(point)), "KHA2508");
        assert!(message(catalog.choose(point)).contains(expected));
    }
    let tail = catalog.tail(&own()).unwrap();
    assert_eq!((tail.full, tail.revision, tail.gap), (fulls[1], 30, false));
    assert_eq!(catalog.tail(&Ancestry::default()), None);
    assert_eq!(code(Catalog::default().choose(Point::Latest)), "KHA2509");
}

#[test]
fn a_hole_is_named_and_a_later_full_backup_closes_it() {
    let segments = [name(11, 20, 100, 200), name(26, 30, 300, 400)];
    let mut catalog = catalog(&[full(100, 10, 10)], &segments);
    for point in [Point::Latest, Point::Revision(21), Point::Time(350)] {
        assert!(message(catalog.choose(point)).contains("--to-revision 20"));
    }
    let chain = catalog.choose_restorable().unwrap();
    assert!(chain.beyond_gap && chain.segments == segments[..1]);
    assert!(catalog.tail(&own()).unwrap().gap);

    catalog.fulls.push((full(350, 27, 28), 1));
    let gaps = catalog.gaps();
    let bounds = gaps.iter().map(|g| (g.from_revision, g.to_revision));
    assert_eq!(bounds.collect::<Vec<_>>(), [(21, 27)]);
    assert_eq!(
        catalog.choose(Point::Latest).unwrap().segments,
        segments[1..]
    );
    assert_eq!(code(catalog.choose(Point::Revision(27))), "KHA2507");
}

#[test]
fn changes_that_wait_to_be_shipped_are_no_gap() {
    let gaps = |at_ms| {
        let fulls = [full(100, 10, 10), full(at_ms, 25, 25)];
        catalog(&fulls, &[name(11, 20, 100, 200)]).gaps().len()
    };
    assert_eq!((gaps(5_000), gaps(HOUR)), (0, 1));
}

#[test]
fn segments_that_stop_inside_the_snapshot_are_not_replayed() {
    let catalog = catalog(&[full(100, 10, 15)], &[name(11, 12, 90, 95)]);
    assert_eq!(catalog.choose(Point::Latest).unwrap().segments, []);
    assert_eq!(catalog.tail(&own()).unwrap().revision, 12);
}

#[test]
fn the_highest_revision_decides_between_timelines() {
    let mut restored = full(2 * HOUR, 1 << 50, 1 << 50);
    restored.timeline = 0;
    let returned = full(5 * HOUR, 30, 30);
    let fulls = [full(HOUR, 10, 10), restored, returned];
    let mut catalog = catalog(&fulls, &[name(11, 40, HOUR, 6 * HOUR)]);
    assert_eq!(catalog.choose(Point::Latest).unwrap().full, restored);
    assert_eq!(
        catalog.choose(Point::Time(HOUR + 1)).unwrap().full,
        fulls[0]
    );
    assert_eq!(code(catalog.choose(Point::Time(5 * HOUR + 1))), "KHA2508");
    assert_eq!(catalog.choose(Point::Revision(35)).unwrap().full, returned);
    let ancestors = unrecorded(&[0, 2].map(|timeline| Ancestor {
        timeline,
        ..own().timelines[0]
    }));
    let pruned = |catalog: &Catalog| catalog.prunable(&Retention::default(), CLUSTER, &ancestors);
    assert_eq!(pruned(&catalog), [""; 0]);

    // A third timeline whose full backup has not arrived.
    let mut early = name(1 << 51, (1 << 51) + 1, 50, 60);
    early.timeline = 2;
    catalog.segments.push(early);
    assert_eq!(code(catalog.choose(Point::Latest)), "KHA2507");
    assert_eq!(pruned(&catalog), [""; 0]);
}

#[test]
fn buckets_keep_the_newest_backup_of_each_period() {
    // Every half hour from Thursday 1970-01-01 to Monday 1970-02-09 01:30, on an idle cluster.
    let halves = 0..=39 * 48 + 3;
    let fulls: Vec<_> = halves.clone().map(|n| full(n * HOUR / 2, 5, 5)).collect();
    let marks = halves.map(|n| name(6, 5, n * HOUR / 2 + 1, n * HOUR / 2 + 2));
    let catalog = catalog(&fulls, &marks.collect::<Vec<_>>());
    let retention = Retention {
        count: 2,
        hourly: 2,
        daily: 3,
        weekly: 3,
        monthly: 9,
    };
    let rest = without(&catalog, &catalog.prunable(&retention, CLUSTER, &own()));
    let times = rest.fulls.iter().map(|f| f.0.file_name()[4..13].to_owned());
    let expected = "0131T2330 0201T2330 0207T2330 0208T2330 0209T0030 0209T0100 0209T0130";
    assert_eq!(times.collect::<Vec<_>>().join(" "), expected);
    assert_eq!(rest.segments.len(), rest.fulls.len());
}

proptest! {
    #![proptest_config(seeded(200))]

    #[test]
    fn pruning_keeps_whole_chains(
        steps in prop::collection::vec((0..4_i64, 1..30_i64, 0..3_u8, 0..3_i64), 1..30),
        (count, hourly, daily) in (0..4_u32, 0..4_u32, 0..3_u32),
        interrupted in any::<prop::sample::Index>(),
    ) {
        let (mut all, mut revision, mut now) = (catalog(&[full(0, 10, 10)], &[]), 10, 0);
        for (writes, hours, kind, overlap) in steps {
            all.segments.push(name(revision + 1 - overlap, revision + writes, now + 1, now + hours * HOUR));
            (revision, now) = (revision + writes, now + hours * HOUR);
            if kind == 0 {
                all.fulls.push((full(now, revision - overlap.min(writes), revision), 1));
            }
        }
        let retention = Retention { count, hourly, daily, ..Retention::default() };
        let paths = all.prunable(&retention, CLUSTER, &own());
        let rest = without(&all, &paths);
        prop_assert!(rest.fulls.len() >= all.fulls.len().min(count.max(1) as usize));
        prop_assert_eq!(rest.prunable(&retention, CLUSTER, &own()), [""; 0]);
        prop_assert_eq!(rest.choose(Point::Latest).unwrap(), all.choose(Point::Latest).unwrap());

        let partial = without(&all, &paths[..interrupted.index(paths.len() + 1)]);
        let times = (0..=now / HOUR).map(|hour| Point::Time(hour * HOUR));
        for point in (10..=revision).map(Point::Revision).chain(times) {
            let chain = all.choose(point).unwrap();
            if rest.fulls.contains(&(chain.full, 1)) {
                prop_assert_eq!(&rest.choose(point).unwrap(), &chain);
                prop_assert_eq!(&partial.choose(point).unwrap(), &chain);
            }
        }
        for range in partial.ranges() {
            for revision in range.from_revision..=range.to_revision {
                let chain = partial.choose(Point::Revision(revision)).unwrap();
                let covered = |r| chain.segments.iter().any(|s| (s.first..=s.last).contains(&r));
                let complete = (chain.full.revision_from + 1..=revision).all(covered);
                prop_assert!(complete || (chain.segments.is_empty() && revision == chain.full.revision));
            }
        }
    }
}
