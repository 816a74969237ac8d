//! Recorded histories on a real target: several writers, wrong clocks, and records that are missing, damaged or foreign.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use khactl_backup::{
    Ancestry, Branch, Catalog, Cause, Checked, Cutoff, Cutoffs, Description, Directory, Entry,
    FullKind, FullName, Keys, Origin, Point, Recipients, Record, Retention, Segment, Signer,
    Takeover, Target, fold, publish, read_archive, write_archive,
};

use crate::support::{CLUSTER, SEALING_KEY, change, code, description, put, signer, snapshot};

const FIRST: Record = Record {
    timeline: 0xa,
    branch: Branch {
        sequence: 1,
        writer: 1,
        former_writer: 0,
        cause: Cause::Start,
        parent: 0,
        fork_revision: 0,
    },
};
const BUMPED: i64 = 1 << 40;

/// The first timeline of a new writer. IDs fall, so that their order does not help.
fn after(parent: Record, cause: Cause, fork_revision: i64) -> Record {
    Record {
        timeline: parent.timeline - 1,
        branch: Branch {
            sequence: parent.branch.sequence + 1,
            writer: parent.branch.writer + 1,
            former_writer: parent.branch.writer,
            cause,
            parent: parent.timeline,
            fork_revision,
        },
    }
}

fn past(records: &[Record]) -> Ancestry {
    Ancestry {
        records: records.to_vec(),
        timelines: Vec::new(),
    }
}

fn keys() -> Keys {
    Keys::default().with_cluster(&SEALING_KEY)
}

/// What every kind of target must do with the lineage.
pub(crate) async fn round_trip(target: &dyn Target) {
    let scratch = tempfile::tempdir().unwrap();
    let (scratch, second) = (scratch.path(), after(FIRST, Cause::Recovery, 5));
    publish(target, CLUSTER, &past(&[FIRST, second]), &signer(), scratch)
        .await
        .unwrap();
    let mut catalog = Catalog::default();
    catalog.read_lineage(target, CLUSTER).await.unwrap();
    assert_eq!(
        catalog
            .check_signatures(target, CLUSTER, &|_, found| found == signer().fingerprint())
            .await,
        []
    );
    assert_eq!(
        (catalog.lineage.len(), catalog.records().collect()),
        (3, vec![second, FIRST])
    );
    let paths: Vec<_> = catalog
        .lineage
        .iter()
        .map(|entry| entry.path(CLUSTER))
        .collect();
    target.delete(&paths).await.unwrap();
}

struct Site {
    directory: tempfile::TempDir,
    target: Directory,
}

impl Site {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let target = Directory::new(directory.path().join("target"));
        Self { directory, target }
    }

    /// Uploads the records, and returns what the next object repeats.
    async fn publish(&self, records: &[Record]) -> (u64, String) {
        let scratch = self.directory.path();
        publish(&self.target, CLUSTER, &past(records), &signer(), scratch)
            .await
            .unwrap();
        let texts: Vec<_> = records.iter().rev().map(Record::to_string).collect();
        (records.last().unwrap().timeline, texts.join(" "))
    }

    async fn full(&self, records: &[Record], revision: i64, at_s: i64) -> FullName {
        let (timeline, lineage) = self.publish(records).await;
        let name = FullName {
            created_at_ms: FullKind::Counted.stamp(at_s * 1000),
            timeline,
            revision_from: revision,
            revision,
        };
        let description = Description {
            lineage,
            ..description(name)
        };
        let (data, entries) = (snapshot(4096), BTreeMap::new());
        let size = data.len() as u64;
        let written = write_archive(
            Vec::new(),
            Some(&recipients()),
            &signer(),
            &description,
            &entries,
            size,
            &data[..],
        );
        put(&self.target, &name.path(CLUSTER), &written.unwrap().0)
            .await
            .unwrap();
        name
    }

    /// Each revision writes a key that names its timeline.
    async fn segment(&self, records: &[Record], (first, last): (i64, i64), at_s: i64) {
        let (timeline, lineage) = self.publish(records).await;
        let mut segment = Segment {
            cluster_id: CLUSTER.to_owned(),
            timeline,
            first,
            last,
            from_ms: at_s * 1000,
            to_ms: at_s * 1000 + 3000,
            changes: (first..=last)
                .map(|revision| change(revision, &format!("{timeline:x}")))
                .collect(),
            lineage,
            ..Segment::default()
        };
        segment.context.get_or_insert_default().encryption = b"keys".into();
        let bytes = segment.seal(&recipients(), &signer()).unwrap();
        put(&self.target, &segment.name().path(CLUSTER), &bytes)
            .await
            .unwrap();
    }

    async fn listed(&self) -> Catalog {
        Catalog::read(&self.target, CLUSTER).await.unwrap()
    }

    async fn checked(&self, known: &[Record]) -> (Catalog, Checked) {
        let (mut catalog, scratch) = (self.listed().await, self.directory.path().join("archive"));
        let scratch = known.is_empty().then_some((&*scratch, u64::MAX));
        let checked = catalog
            .check_lineage(&self.target, CLUSTER, (&keys(), &[]), known, scratch)
            .await;
        (catalog, checked)
    }

    /// The full backup and the revision of the latest restore.
    async fn restore(&self, catalog: &Catalog) -> khactl_backup::Result<(FullName, i64)> {
        let chain = catalog.history(None)?.choose(Point::Latest)?;
        let file =
            fs::File::open(self.target.local_path(&chain.full.path(CLUSTER)).unwrap()).unwrap();
        let manifest = read_archive(file, &keys(), None, &mut std::io::sink(), u64::MAX)?.manifest;
        let into = self.directory.path().join("changes");
        let folded = fold(&self.target, &chain, &manifest, &keys(), &into, &|_, _| ()).await?;
        Ok((chain.full, folded.revision))
    }

    async fn write(&self, entry: Entry, content: &str) {
        put(&self.target, &entry.path(CLUSTER), content.as_bytes())
            .await
            .unwrap();
    }

    async fn remove(&self, entry: Entry) {
        self.target.delete(&[entry.path(CLUSTER)]).await.unwrap();
    }

    /// A lagging member recovers in place at revision 20, after a full backup at 30. It has no room for a full backup of its own.
    async fn with_recovery() -> (Self, FullName, Record) {
        let (site, recovered) = (Self::new(), after(FIRST, Cause::RecoveryInPlace, 20));
        let kept = site.full(&[FIRST], 10, 100).await;
        site.segment(&[FIRST], (11, 18), 100).await;
        site.full(&[FIRST], 30, 110).await;
        site.segment(&[FIRST, recovered], (19, 40), 115).await;
        (site, kept, recovered)
    }
}

fn recipients() -> Recipients {
    Recipients::parse([""; 0])
        .unwrap()
        .with_cluster(&SEALING_KEY)
}

fn pruned(catalog: &Catalog, records: &[Record]) -> Vec<String> {
    let retention = Retention {
        count: 1,
        ..Retention::default()
    };
    catalog.prunable(&retention, CLUSTER, &past(records))
}

#[test]
fn only_the_exact_name_of_an_entry_parses() {
    let takeover = Entry::Takeover(Takeover {
        writer: 2,
        end: (1, 30),
    });
    for entry in [
        Entry::Record(after(FIRST, Cause::RecoveryInPlace, 20)),
        takeover,
    ] {
        let path = entry.path(CLUSTER);
        let name = path.rsplit('/').next().unwrap();
        assert_eq!(Entry::parse(name), Some(entry));
        for other in [
            format!("0{name}"),
            format!("{name}.tmp"),
            name.replace('-', "--"),
        ] {
            assert_eq!(Entry::parse(&other), None, "{other}");
        }
    }
}

#[tokio::test]
async fn a_recovery_in_place_continues_its_parent_only_up_to_the_fork() {
    let (site, kept, recovered) = Site::with_recovery().await;
    site.segment(&[FIRST], (19, 25), 103).await;
    let catalog = site.listed().await;
    assert_eq!(site.restore(&catalog).await.unwrap(), (kept, 40));
    let fork = &catalog.forks()[0];
    assert_eq!(
        (fork.cause, fork.revision),
        (Cause::RecoveryInPlace, Some(20))
    );
    // The time before the recovery still gives what the cluster had then.
    let earlier = catalog.choose(Point::Time(104_000)).unwrap();
    assert!(
        earlier
            .segments
            .iter()
            .all(|name| name.timeline == FIRST.timeline)
    );
    let newest = *catalog.ranges().last().unwrap();
    assert_eq!(
        (newest.from_ms, newest.from_revision, newest.to_revision),
        (115_000, 18, 40)
    );

    // The discarded full backup is the newest, but the current data needs the one before.
    let rest = crate::catalog::without(&catalog, &pruned(&catalog, &[FIRST, recovered]));
    assert_eq!(site.restore(&rest).await.unwrap(), (kept, 40));
    let own = site.full(&[FIRST, recovered], 40, 120).await;
    let catalog = site.listed().await;
    let rest = crate::catalog::without(&catalog, &pruned(&catalog, &[FIRST, recovered]));
    assert_eq!(
        rest.fulls.iter().map(|(full, _)| *full).collect::<Vec<_>>(),
        [own]
    );
}

#[tokio::test]
async fn former_hosts_that_return_leave_a_recovered_cluster_its_only_base() {
    let restored = after(FIRST, Cause::CleanRestore, 5);
    for (former, restored_at_ms) in [(vec![FIRST], 0), (vec![FIRST, restored], 90_000)] {
        let (site, parent) = (Site::new(), former[former.len() - 1]);
        let recovered = after(parent, Cause::RecoveryInPlace, 20);
        let successor = [&former[..], &[recovered]].concat();
        let base = site.full(&former, 10, 100).await;
        site.segment(&former, (11, 18), 100).await;
        site.segment(&successor, (19, 40), 115).await;
        site.full(&former, 30, 120).await;
        let newest = site.full(&former, 35, 130).await;
        let left = async || {
            let catalog = site.listed().await;
            let seen = catalog
                .clone()
                .without_shared(&past(&former), restored_at_ms, false);
            crate::catalog::without(&catalog, &pruned(&seen, &former))
        };
        let fulls =
            |catalog: &Catalog| -> Vec<_> { catalog.fulls.iter().map(|(full, _)| *full).collect() };

        let rest = left().await;
        assert_eq!(fulls(&rest), [base, newest]);
        let history = rest.own(&past(&successor));
        assert_eq!(site.restore(&history).await.unwrap(), (base, 40));

        let own = site.full(&successor, 40, 140).await;
        assert_eq!(fulls(&left().await), [newest, own]);
    }
}

#[tokio::test]
async fn a_timeline_of_0_2_between_two_recorded_ones_is_not_the_newest() {
    let site = Site::new();
    site.full(&[FIRST], 10, 100).await;
    let unrecorded = FullName {
        created_at_ms: 110_000,
        timeline: 0x5,
        revision_from: 20,
        revision: 20,
    };
    put(&site.target, &unrecorded.path(CLUSTER), b"archive")
        .await
        .unwrap();
    let rotated = Record {
        timeline: 0x3,
        ..FIRST
    };
    // 0.2.0 also began the timeline that was recorded later, so inference does not join it to the one before.
    let begun = FullName {
        created_at_ms: 115_000,
        timeline: rotated.timeline,
        revision_from: 25,
        revision: 25,
    };
    put(&site.target, &begun.path(CLUSTER), b"archive")
        .await
        .unwrap();
    let newest = site.full(&[FIRST, rotated], 30, 120).await;
    site.segment(&[FIRST, rotated], (30, 40), 120).await;
    let catalog = site.listed().await;
    assert_eq!(site.restore(&catalog).await.unwrap(), (newest, 40));
    let between = catalog.choose(Point::Time(110_000)).unwrap();
    assert_eq!(between.full, unrecorded);
    let rest = crate::catalog::without(&catalog, &pruned(&catalog, &[FIRST, rotated]));
    assert_eq!(site.restore(&rest).await.unwrap(), (newest, 40));
}

#[tokio::test]
async fn a_missing_damaged_or_foreign_record_is_rebuilt_and_never_mixes_a_restore() {
    for fault in [
        "missing",
        "damaged",
        "other cluster",
        "same branch",
        "later fork",
    ] {
        let (site, kept, recovered) = Site::with_recovery().await;
        let entry = Entry::Record(recovered);
        site.remove(entry).await;
        let mut forged = recovered;
        match fault {
            "damaged" => {
                site.write(entry, &entry.sign(CLUSTER, &signer())[..200])
                    .await;
            }
            "other cluster" => site.write(entry, &entry.sign("c2", &signer())).await,
            "same branch" => forged.branch = FIRST.branch,
            "later fork" => forged.branch.fork_revision = 35,
            _ => {}
        }
        if forged != recovered {
            let forged = Entry::Record(forged);
            site.write(forged, &forged.sign(CLUSTER, &Signer::derive(&[9; 32])))
                .await;
        }
        let (catalog, checked) = site.checked(&[]).await;
        assert_eq!(site.restore(&catalog).await.unwrap(), (kept, 40), "{fault}");
        assert_eq!(checked.rebuilt, [recovered.timeline].into(), "{fault}");
        assert_eq!(
            checked.damaged.len(),
            usize::from(["damaged", "other cluster"].contains(&fault))
        );

        // Even if the rebuild fails, the backups' own records stop the restore.
        let mut listed = site.listed().await;
        listed
            .check_signatures(&site.target, CLUSTER, &|_, _| true)
            .await;
        assert_eq!(code(site.restore(&listed).await), "KHA2517", "{fault}");
    }
}

#[tokio::test]
async fn a_timeline_without_segments_is_rebuilt_from_its_archive() {
    let (site, recovered) = (Site::new(), after(FIRST, Cause::RecoveryInPlace, 20));
    site.full(&[FIRST], 30, 500).await;
    // The survivor's clock is behind too.
    let newest = site.full(&[FIRST, recovered], 21, 100).await;
    for record in [FIRST, recovered] {
        site.remove(Entry::Record(record)).await;
    }
    assert_eq!(
        site.restore(&site.checked(&[]).await.0).await.unwrap(),
        (newest, 21)
    );
}

/// A directory whose objects have to be downloaded, as those of a bucket do.
#[derive(Debug)]
struct Remote<'a>(&'a Directory);

#[async_trait::async_trait]
impl Target for Remote<'_> {
    async fn list(
        &self,
        directory: &str,
        after: &str,
        visit: &mut (dyn for<'a> FnMut(&'a str, u64) + Send),
    ) -> khactl_backup::Result<()> {
        self.0.list(directory, after, visit).await
    }

    async fn clusters(&self) -> khactl_backup::Result<Vec<String>> {
        self.0.clusters().await
    }

    async fn put(&self, path: &str, file: &Path) -> khactl_backup::Result<()> {
        self.0.put(path, file).await
    }

    async fn get(
        &self,
        path: &str,
        into: &Path,
        progress: &(dyn Fn(u64) + Send + Sync),
    ) -> khactl_backup::Result<()> {
        self.0.get(path, into, progress).await
    }

    async fn read(&self, path: &str) -> khactl_backup::Result<Vec<u8>> {
        self.0.read(path).await
    }

    async fn delete(&self, paths: &[String]) -> khactl_backup::Result<()> {
        self.0.delete(paths).await
    }
}

#[tokio::test]
async fn an_archive_is_downloaded_for_its_record_only_if_it_fits() {
    let (site, recovered) = (Site::new(), after(FIRST, Cause::RecoveryInPlace, 20));
    site.full(&[FIRST], 30, 100).await;
    site.full(&[FIRST, recovered], 21, 110).await;
    site.remove(Entry::Record(recovered)).await;
    let (bytes, path) = (
        site.listed().await.fulls[1].1,
        site.directory.path().join("archive"),
    );
    for (room, fits) in [(bytes, true), (bytes - 1, false)] {
        let (mut catalog, scratch) = (site.listed().await, Some((&*path, room)));
        let checked = catalog
            .check_lineage(&Remote(&site.target), CLUSTER, (&keys(), &[]), &[], scratch)
            .await;
        assert_eq!(checked.rebuilt.contains(&recovered.timeline), fits);
        assert_eq!(checked.unconfirmed.contains(&recovered.timeline), !fits);
    }
}

#[tokio::test]
async fn a_former_writer_that_continues_is_another_history_whatever_the_clocks_say() {
    for (cause, at_s) in [
        (Cause::CleanRestore, 50),
        (Cause::CleanRestore, 9000),
        (Cause::Recovery, 9000),
    ] {
        let (site, copy) = (Site::new(), after(FIRST, cause, 12));
        let original = site.full(&[FIRST], 10, 100).await;
        site.segment(&[FIRST], (11, 20), 100).await;
        let theirs = site.full(&[FIRST, copy], BUMPED, at_s).await;
        let catalog = site.listed().await;
        assert_eq!(site.restore(&catalog).await.unwrap(), (theirs, BUMPED));
        assert_eq!(catalog.foreign(&past(&[FIRST, copy])), []);
        assert_eq!(catalog.foreign(&past(&[FIRST]))[0].0.id, "0000000000000009");

        site.segment(&[FIRST], (21, 22), 103).await;
        site.full(&[FIRST, copy], BUMPED + 1, at_s + 1).await;
        let catalog = site.listed().await;
        assert_eq!(code(site.restore(&catalog).await), "KHA2515");
        let chosen = catalog.history(Some("a")).unwrap();
        assert_eq!(site.restore(&chosen).await.unwrap(), (original, 22));
        assert_eq!(
            catalog.foreign(&past(&[FIRST, copy]))[0].1.segments.len(),
            1
        );
        assert_eq!(pruned(&catalog, &[FIRST, copy]), [theirs.path(CLUSTER)]);
    }
}

#[tokio::test]
async fn a_lost_takeover_is_not_measured_again() {
    let (site, _, recovered) = Site::with_recovery().await;
    let records = [FIRST, recovered];
    site.remove(Entry::Takeover(Takeover {
        writer: 2,
        end: (1, 30),
    }))
    .await;
    site.full(&records, 40, 120).await;
    let catalog = site.listed().await;
    assert_eq!(code(site.restore(&catalog).await), "KHA2515");
    assert_eq!(
        catalog.foreign(&past(&records))[0].1.fulls[0].0.revision,
        30
    );
    let rest = crate::catalog::without(&catalog, &pruned(&catalog, &records));
    let former = |catalog: &Catalog| catalog.filtered(|timeline, _| timeline == FIRST.timeline);
    assert_eq!(former(&rest), former(&catalog));
}

#[tokio::test]
async fn a_restore_from_an_old_archive_follows_the_branches_that_it_does_not_know() {
    let (site, restored) = (Site::new(), after(FIRST, Cause::CleanRestore, 10));
    site.full(&[FIRST], 10, 100).await;
    for sequence in 2..=4 {
        let branch = Branch {
            sequence,
            cause: Cause::Restore,
            ..FIRST.branch
        };
        let timeline = 0x100 + u64::from(sequence);
        site.full(
            &[FIRST, Record { timeline, branch }],
            BUMPED * i64::from(sequence),
            200,
        )
        .await;
    }
    let newest = site.full(&[FIRST, restored], BUMPED, 150).await;
    let catalog = site.listed().await;
    assert_eq!(site.restore(&catalog).await.unwrap(), (newest, BUMPED));
    let inherited = catalog.inheritance(&[FIRST]);
    assert_eq!((inherited.len(), inherited.last()), (5, Some(&restored)));
}

#[tokio::test]
async fn a_restore_from_an_archive_without_a_lineage_follows_the_writer_of_its_timeline() {
    let (site, mut restored) = (Site::new(), after(FIRST, Cause::CleanRestore, 10));
    (restored.branch.sequence, restored.branch.former_writer) = (1, 0);
    site.full(&[FIRST], 30, 100).await;
    let newest = site.full(&[restored], BUMPED, 200).await;
    let catalog = site.listed().await;
    assert_eq!(site.restore(&catalog).await.unwrap(), (newest, BUMPED));
    assert_eq!(catalog.foreign(&past(&[restored])), []);
}

#[tokio::test]
async fn a_revision_that_a_later_branch_cannot_restore_is_not_taken_from_the_discarded_one() {
    let (site, records) = (Site::new(), [FIRST, after(FIRST, Cause::Recovery, 0)]);
    site.full(&[FIRST], 10, 100).await;
    site.segment(&[FIRST], (11, 30), 100).await;
    site.segment(&records, (21, 28), 200).await;
    site.full(&records, 28, 203).await;
    let catalog = site.listed().await;
    let chosen = [20, 25, 28].map(|revision| code(catalog.choose(Point::Revision(revision))));
    assert_eq!(chosen, ["accepted", "KHA2508", "accepted"]);
}

#[tokio::test]
async fn a_hole_before_the_newest_full_backup_counts_unless_retention_may_have_left_it() {
    let site = Site::new();
    site.full(&[FIRST], 10, 100).await;
    site.segment(&[FIRST], (11, 20), 100).await;
    site.full(&[FIRST], 30, 110).await;
    site.segment(&[FIRST], (31, 35), 110).await;
    site.segment(&[FIRST], (38, 40), 120).await;
    let (catalog, own) = (site.listed().await, past(&[FIRST]));
    assert_eq!(
        [1, 2].map(|count| catalog.holes(&own, count)),
        [vec![35], vec![20, 35]]
    );
}

#[tokio::test]
async fn a_record_that_no_backup_confirms_prunes_nothing() {
    let site = Site::new();
    site.full(&[FIRST], 10, 100).await;
    site.full(
        &[Record {
            timeline: 7,
            ..FIRST
        }],
        20,
        200,
    )
    .await;
    let (catalog, checked) = site.checked(&[FIRST]).await;
    assert_eq!(pruned(&catalog, &[FIRST]).len(), 1);
    let certain = catalog.without_unconfirmed(&past(&[FIRST]), &checked);
    assert_eq!(pruned(&certain, &[FIRST]), [""; 0]);

    // Without the record, the timeline looks like that of a key change.
    let mut catalog = site.listed().await;
    catalog.lineage.clear();
    let checked = catalog
        .check_lineage(
            &site.target,
            CLUSTER,
            (&Keys::default(), &[]),
            &[FIRST],
            None,
        )
        .await;
    assert_eq!(checked.unconfirmed, [7].into());
}

#[tokio::test]
async fn continuous_backup_resumes_at_the_first_hole_that_etcd_can_fill() {
    let site = Site::new();
    let records = [
        FIRST,
        Record {
            timeline: 7,
            ..FIRST
        },
        Record {
            timeline: 8,
            ..FIRST
        },
    ];
    site.full(&records[..1], 10, 100).await;
    site.segment(&records[..1], (11, 20), 100).await;
    site.full(&records[..2], 23, 104).await;
    site.full(&records, 26, 105).await;
    let catalog = Catalog::read_recent(&site.target, CLUSTER, &past(&records))
        .await
        .unwrap();
    let resumed =
        [0, 21, 24, 27].map(|compacted| catalog.resume_after(&past(&records), compacted, 30));
    assert_eq!(resumed, [Some(20), Some(23), Some(26), None]);
    let lost = [20, 21, 27].map(|compacted| catalog.compacted_ends(&past(&records), compacted));
    assert_eq!(lost, [[].into(), [20].into(), [20, 26].into()]);
}

#[tokio::test]
async fn data_that_a_restore_has_passed_over_stays_until_it_is_restored() {
    for cause in [Cause::CleanRestore, Cause::Restore] {
        let fork = |last: Record, revision| {
            let mut record = after(last, cause, revision);
            record.branch.parent = FIRST.timeline;
            if cause == Cause::Restore {
                (record.branch.writer, record.branch.former_writer) = (1, 0);
            }
            record
        };
        let (site, records) = (Site::new(), [FIRST, fork(FIRST, 20)]);
        let base = site.full(&[FIRST], 10, 100).await;
        site.segment(&[FIRST], (11, 20), 100).await;
        let stale = site.listed().await.end();
        site.segment(&[FIRST], (21, 30), 103).await;
        let whole = site.listed().await.end();
        // The restored cluster's clock is behind.
        let cutoffs = |decided| {
            let origin = Origin {
                timeline: FIRST.timeline,
                revision: 20,
            };
            Cutoffs::default().with(Cutoff {
                origin,
                after: 1,
                decided,
                at_ms: 0,
            })
        };
        let expired = site.full(&records, BUMPED, 200).await;
        site.full(&records, BUMPED + 1, 300).await;
        let catalog = site.listed().await;
        let newer =
            |records: &[Record], end| catalog.passed_over(&past(records), &cutoffs(end)).newest();
        let prunes = |end| {
            pruned(
                &catalog
                    .clone()
                    .without_undecided(&past(&records), &cutoffs(end)),
                &records,
            )
        };

        let found = newer(&records, stale).unwrap();
        let history = catalog.history(Some(&found.id)).unwrap();
        assert_eq!(
            (found.revision, site.restore(&history).await.unwrap()),
            (30, (base, 30))
        );
        assert_eq!(prunes(stale), [expired.path(CLUSTER)]);

        assert_eq!(
            newer(&records, whole),
            None,
            "the operator chose that point"
        );
        assert!(prunes(whole).contains(&base.path(CLUSTER)));
        assert_eq!(newer(&[FIRST], stale), None, "the restore was rolled back");
        for (revision, remains) in [(25, true), (30, false)] {
            let again = [FIRST, records[1], fork(records[1], revision)];
            assert_eq!(
                newer(&again, stale).is_some(),
                remains,
                "{cause} of {revision}"
            );
        }
    }
}

#[tokio::test]
async fn data_after_a_recovery_in_place_is_newer_despite_its_lower_revisions() {
    let (site, records) = (
        Site::new(),
        [FIRST, after(FIRST, Cause::RecoveryInPlace, 20)],
    );
    site.full(&[FIRST], 30, 100).await;
    let stale = site.listed().await.end();
    site.full(&records, 25, 50).await;
    let catalog = site.listed().await;
    assert_eq!(catalog.beyond(stale).newest().unwrap().revision, 25);
    assert_eq!(catalog.beyond(catalog.end()).newest(), None);
}
