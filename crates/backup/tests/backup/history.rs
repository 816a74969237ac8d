//! Clusters that share a target through restores, rehearsals, rotations and routine changes, without lineage records.

use khactl_backup::FullKind::{Counted, Milestone, Tokens, Triggered};
use khactl_backup::{Ancestor, Catalog, FullKind, FullName, Point, Retention, SegmentName};
use proptest::prelude::*;

use crate::catalog::{unrecorded, without};
use crate::support::{CLUSTER, code, message, seeded};

const MINUTE: i64 = 60_000;

/// A target, and the clock of the clusters that write to it.
struct Site {
    target: Catalog,
    now_ms: i64,
    timelines: u64,
}

/// A cluster is its ancestors; the last one has its current revision.
type Cluster = Vec<Ancestor>;

impl Site {
    fn new() -> (Self, Cluster) {
        let mut site = Self {
            target: Catalog::default(),
            now_ms: 1_800_000_000_000,
            timelines: 0,
        };
        let first = site.begin(&[], 10);
        site.full(&first, Triggered);
        (site, first)
    }

    fn begin(&mut self, ancestors: &[Ancestor], revision: i64) -> Cluster {
        // IDs are in no particular order.
        self.timelines += 1;
        let next = Ancestor {
            timeline: self.timelines.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            revision,
            from_ms: self.now_ms,
        };
        [ancestors, &[next]].concat()
    }

    fn rotate(&mut self, cluster: &mut Cluster) {
        *cluster = self.begin(cluster, cluster.last().unwrap().revision);
    }

    fn restore(&mut self, from: &Cluster) -> Cluster {
        self.now_ms += MINUTE;
        let restored = self.begin(from, self.now_ms * 1000);
        self.full(&restored, Triggered);
        restored
    }

    fn full(&mut self, cluster: &Cluster, kind: FullKind) -> FullName {
        let current = cluster.last().unwrap();
        self.now_ms = kind.stamp(self.now_ms + 1);
        let full = FullName {
            created_at_ms: self.now_ms,
            timeline: current.timeline,
            revision_from: current.revision,
            revision: current.revision,
        };
        self.target.fulls.push((full, 1));
        full
    }

    /// The clusters write for a minute.
    fn run(&mut self, clusters: &mut [&mut Cluster]) {
        for cluster in clusters {
            let current = cluster.last_mut().unwrap();
            self.target.segments.push(SegmentName {
                timeline: current.timeline,
                first: current.revision + 1,
                last: current.revision + 5,
                from_ms: self.now_ms + 1,
                to_ms: self.now_ms + MINUTE,
            });
            current.revision += 5;
        }
        self.now_ms += MINUTE;
    }

    fn prune(&mut self, cluster: &Cluster, count: u32) {
        let retention = Retention {
            count,
            ..Retention::default()
        };
        self.target = without(
            &self.target,
            &self
                .target
                .prunable(&retention, CLUSTER, &unrecorded(cluster)),
        );
    }

    fn foreign(&self, cluster: &Cluster) -> Vec<String> {
        let foreign = self.target.foreign(&unrecorded(cluster)).into_iter();
        foreign.map(|(history, _)| history.id).collect()
    }
}

fn id(cluster: &Cluster) -> String {
    format!("{:016x}", cluster.last().unwrap().timeline)
}

fn base(catalog: &Catalog, point: Point) -> String {
    format!("{:016x}", catalog.choose(point).unwrap().full.timeline)
}

/// A production cluster, and a concurrent rehearsal that has since stopped.
fn site_with_rehearsal() -> (Site, Cluster, Cluster) {
    let (mut site, mut production) = Site::new();
    site.run(&mut [&mut production]);
    let mut rehearsal = site.restore(&production);
    site.run(&mut [&mut production, &mut rehearsal]);
    site.full(&production, Counted);
    site.run(&mut [&mut production]);
    (site, production, rehearsal)
}

#[test]
fn a_cluster_restores_and_prunes_only_its_own_history() {
    let (mut site, mut production, rehearsal) = site_with_rehearsal();
    let (theirs, during) = (
        site.target.foreign(&unrecorded(&production)),
        site.now_ms - 90_000,
    );
    for _ in 0..3 {
        let own = site.target.own(&unrecorded(&production));
        assert_eq!(base(&own, Point::Latest), id(&production));
        assert_eq!(base(&own, Point::Time(site.now_ms)), id(&production));
        assert_eq!(
            site.target.foreign(&unrecorded(&production))[0].1,
            theirs[0].1
        );
        assert_eq!(site.foreign(&production), [id(&rehearsal)]);
        // The rehearsal stays foreign after everything that overlapped it has expired.
        production = site.restore(&production);
        site.run(&mut [&mut production]);
        site.full(&production, Counted);
        site.prune(&production, 1);
    }
    let own = site.target.own(&unrecorded(&production));
    assert_eq!(own.fulls.len(), 1);
    assert_eq!(code(own.choose(Point::Time(during))), "KHA2508");
}

#[test]
fn a_copy_keeps_its_ancestor_up_to_the_fork_and_never_prunes_one_that_continued() {
    let (mut site, production, mut copy) = site_with_rehearsal();
    let before = site.target.own(&unrecorded(&production));
    site.run(&mut [&mut copy]);
    site.full(&copy, Counted);
    site.prune(&copy, 1);
    assert_eq!(site.target.own(&unrecorded(&production)), before);
    let own = site.target.own(&unrecorded(&copy));
    let early = Point::Time(production[0].from_ms + MINUTE);
    assert_eq!(base(&own, early), id(&production));
    assert!(!own.fulls.contains(before.fulls.last().unwrap()));
    assert_eq!(site.foreign(&copy), [id(&production)]);
}

#[test]
fn a_copy_prunes_what_it_inherited_only_once_no_other_cluster_can_need_it() {
    for (continuous, original_restored, is_recent, prunes) in [
        (true, true, false, false),
        (false, false, true, false),
        (false, false, false, true),
        (true, false, true, true),
    ] {
        let (mut site, mut first) = Site::new();
        let inherited = site.target.fulls[0].0.path(CLUSTER);
        if continuous {
            site.run(&mut [&mut first]);
        }
        if original_restored {
            site.restore(&first);
        }
        let copy = site.restore(&first);
        let superseded = site.full(&copy, Counted).path(CLUSTER);
        site.full(&copy, Counted);
        let catalog = site
            .target
            .without_shared(&unrecorded(&copy), copy[1].from_ms, is_recent);
        let paths = catalog.prunable(&Retention::default(), CLUSTER, &unrecorded(&copy));
        assert_eq!(
            (paths.contains(&inherited), paths.contains(&superseded)),
            (prunes, true),
            "{continuous} {original_restored} {is_recent}"
        );
    }
}

#[test]
fn a_clean_host_must_choose_between_histories_that_overlap() {
    let (mut site, production, mut rehearsal) = site_with_rehearsal();
    let refusal = message(site.target.history(None));
    assert!(
        refusal.contains(&id(&production)) && refusal.contains(&id(&rehearsal)),
        "{refusal}"
    );
    assert_eq!(code(site.target.history(Some("zz"))), "KHA2515");
    for cluster in [&production, &rehearsal] {
        let chosen = site.target.history(Some(&id(cluster))).unwrap();
        assert_eq!(base(&chosen, Point::Latest), id(cluster));
    }

    // Production is lost, the rehearsal outlives it, and production is restored.
    site.run(&mut [&mut rehearsal]);
    let restored = site.restore(&production);
    assert_eq!(site.foreign(&restored), [id(&rehearsal)]);
    // Without the record, as after a restore by 0.2.0, neither is taken for its parent.
    let only_last = restored[restored.len() - 1..].to_vec();
    assert_eq!(site.foreign(&only_last), [id(&production), id(&rehearsal)]);
    assert_eq!(site.target.histories().len(), 3);
}

/// Production has been restored and has no backup yet. An unrecorded timeline with the same revision has one.
fn site_with_twin() -> (Site, Cluster, Cluster) {
    let (mut site, mut production) = Site::new();
    site.run(&mut [&mut production]);
    let twin = site.restore(&production);
    site.now_ms += MINUTE;
    let production = site.begin(&production, twin[1].revision);
    (site, production, twin)
}

#[test]
fn a_copy_that_was_restored_to_the_same_revision_is_foreign() {
    let (mut site, mut production, copy) = site_with_twin();
    for _ in 0..3 {
        assert_eq!(site.foreign(&production), [id(&copy)]);
        assert_ne!(
            base(&site.target.own(&unrecorded(&production)), Point::Latest),
            id(&copy)
        );
        site.full(&production, Counted);
        site.run(&mut [&mut production]);
        site.prune(&production, 1);
        site.rotate(&mut production);
    }
}

#[test]
fn a_restore_that_0_2_0_may_have_left_unrecorded_stays_own_and_is_not_pruned() {
    let (mut site, mut production, _) = site_with_twin();
    site.target.fulls[1].0.created_at_ms += 10;
    let released = site.target.fulls[1];
    for _ in 0..3 {
        let newest = site.full(&production, Counted);
        site.run(&mut [&mut production]);
        site.prune(&production, 1);
        assert_eq!(
            site.target.own(&unrecorded(&production)).fulls,
            [released, (newest, 1)]
        );
    }
}

#[test]
fn an_unrecorded_timeline_between_rotations_is_own_and_expires() {
    let (mut site, mut cluster) = Site::new();
    for _ in 0..2 {
        site.run(&mut [&mut cluster]);
        site.rotate(&mut cluster);
        site.full(&cluster, Counted);
    }
    cluster.remove(1);
    for count in [2, 1] {
        site.prune(&cluster, count);
        assert_eq!(site.target.own(&unrecorded(&cluster)), site.target);
        assert_eq!(site.target.fulls.len(), count as usize);
    }
}

#[test]
fn restores_one_after_another_are_one_history() {
    let (mut site, mut cluster) = Site::new();
    for _ in 0..3 {
        site.run(&mut [&mut cluster]);
        cluster = site.restore(&cluster);
    }
    assert_eq!(site.target.history(None).unwrap(), site.target);
    assert_eq!(site.target.own(&unrecorded(&cluster)), site.target);
    assert_eq!(site.target.own(&unrecorded(&cluster[3..])), site.target);
}

#[test]
fn a_record_that_may_lack_the_newest_timeline_does_not_choose_an_older_one() {
    let (mut site, production, _) = site_with_rehearsal();
    site.target.refuse_successor(&production).unwrap();
    let mut restored = site.restore(&production);
    site.run(&mut [&mut restored]);
    site.target.refuse_successor(&restored).unwrap();
    let refusal = message(site.target.refuse_successor(&production));
    assert!(
        refusal.contains(&id(&production)) && refusal.contains(&id(&restored)),
        "{refusal}"
    );
}

#[test]
fn a_restore_falls_back_only_within_a_range() {
    let (mut site, mut cluster) = Site::new();
    let first = site.target.fulls[0].0;
    site.run(&mut [&mut cluster]);
    site.rotate(&mut cluster);
    site.full(&cluster, Triggered);
    site.run(&mut [&mut cluster]);
    let fall_back = |target: &Catalog| target.fall_back(&target.choose(Point::Latest).unwrap());
    let earlier = fall_back(&site.target).unwrap();
    assert_eq!(
        (earlier.full, &earlier.segments),
        (first, &site.target.segments)
    );
    assert_eq!(site.target.fall_back(&earlier), None);

    // The segments of a timeline that 0.2.0 began lack the new keys.
    let mut released = site.target.clone();
    released.fulls[1].0.created_at_ms += 10;
    assert_eq!((released.ranges().len(), fall_back(&released)), (2, None));
    site.target.segments.remove(0);
    assert_eq!(fall_back(&site.target), None);
}

#[test]
fn triggered_backups_are_bounded_and_expire_with_the_counted_one_before_them() {
    let (mut site, mut cluster) = Site::new();
    for kind in [Tokens, Triggered].repeat(30) {
        site.run(&mut [&mut cluster]);
        site.full(&cluster, kind);
        site.prune(&cluster, 2);
    }
    assert_eq!(site.target.fulls.len(), 1 + 2);
    for expected in [1 + 2 + 1, 2] {
        site.run(&mut [&mut cluster]);
        site.full(&cluster, Counted);
        site.prune(&cluster, 2);
        assert_eq!(site.target.fulls.len(), expected);
    }
}

#[test]
fn routine_changes_do_not_delete_the_backup_before_an_upgrade() {
    let (mut site, cluster) = Site::new();
    let safety = site.full(&cluster, Milestone);
    for kind in [Tokens, Triggered].repeat(10) {
        site.full(&cluster, kind);
        site.prune(&cluster, 1);
    }
    assert!(site.target.fulls.iter().any(|(full, _)| *full == safety));
    for _ in 0..50 {
        site.full(&cluster, Milestone);
        site.prune(&cluster, 8);
    }
    assert_eq!(site.target.fulls.len(), 1 + 1 + 24);
    site.prune(&cluster, 1);
    assert_eq!(site.target.fulls.len(), 1 + 1 + 3);
}

#[test]
fn backups_from_before_the_record_stay_own_when_its_first_timeline_has_expired() {
    let (mut site, mut cluster) = Site::new();
    for _ in 0..2 {
        site.run(&mut [&mut cluster]);
        cluster = site.restore(&cluster);
    }
    let expired = cluster[1].timeline;
    site.target
        .fulls
        .retain(|(full, _)| full.timeline != expired);
    site.target
        .segments
        .retain(|segment| segment.timeline != expired);
    assert_eq!(site.target.own(&unrecorded(&cluster[1..])), site.target);
}

proptest! {
    #![proptest_config(seeded(100))]

    #[test]
    fn only_counted_backups_shorten_the_range(steps in prop::collection::vec(0..8_u8, 1..60), count in 1..4_u32) {
        let (mut site, mut cluster) = Site::new();
        let mut counted = vec![site.now_ms];
        for step in steps {
            match step {
                0 => counted.push(site.full(&cluster, Counted).created_at_ms),
                1 | 2 => drop(site.full(&cluster, Tokens)),
                3 | 4 => drop(site.full(&cluster, Triggered)),
                5 => site.rotate(&mut cluster),
                _ => {}
            }
            site.run(&mut [&mut cluster]);
            site.prune(&cluster, count);
            let oldest = counted[counted.len().saturating_sub(count as usize)];
            let ranges: Vec<_> = site.target.ranges().iter().map(|r| (r.from_ms, r.to_ms)).collect();
            prop_assert_eq!(ranges, [(oldest, site.now_ms)]);
            prop_assert_eq!(site.foreign(&cluster), [""; 0]);
        }
    }
}

/// A segment has the timeline of its end, so a timeline that begins and ends within one has only a full backup.
#[test]
fn a_full_backup_between_two_quick_key_changes_leaves_one_history_and_one_range() {
    // The last case is a full backup that read its keys before the second change, and its time after the segment had ended.
    for (full_after_ms, segment_ms) in [(1_000, 3_000), (20_000, 30_000), (4_000, 3_000)] {
        for minutes_until_third_change in [0, 1] {
            let (mut site, mut cluster) = Site::new();
            site.run(&mut [&mut cluster]);
            let (from_ms, first) = (site.now_ms + 1, cluster[0].revision + 1);
            site.rotate(&mut cluster);
            site.now_ms += full_after_ms;
            site.full(&cluster, Triggered);
            site.rotate(&mut cluster);
            cluster[2].revision = first;
            site.target.segments.push(SegmentName {
                timeline: cluster[2].timeline,
                first,
                last: first,
                from_ms,
                to_ms: from_ms + segment_ms,
            });
            site.now_ms = site.now_ms.max(from_ms + segment_ms);
            site.full(&cluster, Triggered);
            for _ in 0..minutes_until_third_change {
                site.run(&mut [&mut cluster]);
            }
            site.rotate(&mut cluster);
            site.run(&mut [&mut cluster]);

            let target = &site.target;
            assert_eq!(target.histories().len(), 1, "{target:?}");
            assert_eq!(&target.own(&unrecorded(&cluster)), target);
            assert_eq!((target.ranges().len(), target.gaps()), (1, Vec::new()));
            for revision in 10..=cluster[3].revision {
                target.choose(Point::Revision(revision)).unwrap();
            }
        }
    }
}

/// A member that was behind writes other data under revisions that the target already has.
#[test]
fn a_restore_after_a_recovery_replays_no_segment_that_the_recovery_discarded() {
    for timelines_without_segments in 0..3 {
        let (mut site, mut cluster) = Site::new();
        site.run(&mut [&mut cluster]);
        let recovered_revision = cluster[0].revision;
        site.run(&mut [&mut cluster]);
        let before = site.target.segments.clone();
        for _ in 0..timelines_without_segments {
            site.rotate(&mut cluster);
            site.full(&cluster, Triggered);
        }
        site.now_ms += MINUTE;
        let mut recovered = site.begin(&cluster, recovered_revision);
        let full = site.full(&recovered, Triggered);
        site.run(&mut [&mut recovered]);
        site.run(&mut [&mut recovered]);

        let target = &site.target;
        let chain = target.choose(Point::Latest).unwrap();
        assert_eq!(chain.full, full);
        assert_eq!(chain.segments, target.segments[before.len()..]);
        let earlier = target.choose(Point::Time(before[1].to_ms)).unwrap();
        assert_eq!(earlier.segments, before);
    }
}

#[test]
fn a_restore_after_a_recovery_starts_from_no_full_backup_that_the_recovery_discarded() {
    for minutes_since_recovery in 0..3 {
        let (mut site, mut cluster) = Site::new();
        site.run(&mut [&mut cluster]);
        let recovered_revision = cluster[0].revision;
        // No segment has these revisions.
        cluster[0].revision += 3;
        let discarded = site.full(&cluster, Counted);
        site.now_ms += MINUTE;
        let mut recovered = site.begin(&cluster, recovered_revision);
        let full = site.full(&recovered, Triggered);
        for _ in 0..minutes_since_recovery {
            site.run(&mut [&mut recovered]);
        }

        let target = &site.target;
        assert_eq!(target.choose(Point::Latest).unwrap().full, full);
        let earlier = target.choose(Point::Time(discarded.created_at_ms)).unwrap();
        assert_eq!((earlier.full, earlier.segments), (discarded, Vec::new()));
    }
}
