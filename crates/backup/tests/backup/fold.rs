//! Folding against a model of etcd.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use khactl_backup::{
    Catalog, Chain, Change, Context, Directory, Folded, FullName, Keys, Manifest, Mark, Point,
    Recipients, Result, Segment, SegmentBuilder, Signer, Target, fold, read_changes,
};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use crate::support::{
    CLUSTER, SEALING_KEY, change, code, description, full, message, seeded, signer,
};

struct Store {
    directory: tempfile::TempDir,
    target: Directory,
    manifest: Manifest,
}

impl Store {
    fn new(full: FullName) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = Self {
            target: Directory::new(directory.path()),
            directory,
            manifest: Manifest {
                description: description(full),
                signer: signer().fingerprint(),
                ..Manifest::default()
            },
        };
        store.write(&full.path(CLUSTER), &[]);
        store
    }

    fn write(&self, path: &str, bytes: &[u8]) {
        let path = self.target.local_path(path).unwrap();
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    fn add(&self, segment: &Segment) {
        self.write(&segment.name().path(CLUSTER), &seal(segment, &signer()));
    }

    fn output(&self) -> PathBuf {
        self.directory.path().join("changes")
    }

    async fn fold(&self, chain: &Chain) -> Result<Folded> {
        let (keys, into) = (Keys::default().with_cluster(&SEALING_KEY), self.output());
        fold(
            &self.target,
            chain,
            &self.manifest,
            &keys,
            &into,
            &|_, _| (),
        )
        .await
    }
}

fn seal(segment: &Segment, signer: &Signer) -> Vec<u8> {
    let recipients = Recipients::parse([""; 0]).unwrap();
    let recipients = recipients.with_cluster(&SEALING_KEY);
    segment.seal(&recipients, signer).unwrap()
}

fn apply(changes: impl IntoIterator<Item = Change>) -> BTreeMap<Vec<u8>, (Vec<u8>, bool)> {
    let mut state = BTreeMap::new();
    for change in changes {
        if change.deleted {
            state.remove(&change.key);
        } else {
            state.insert(change.key, (change.value, change.leased));
        }
    }
    state
}

/// The keys that a revision writes (deleted, leased), and what the shipper does afterwards.
type Step = (BTreeMap<u8, (bool, bool)>, u8, i64);

/// Revision `r` is written at `r * 10` ms. The snapshot's true revision is `bounds[1]`.
async fn compare_with_the_model(steps: Vec<Step>, mut bounds: [i64; 3]) {
    bounds.sort_unstable();
    let [from, actual, to] = bounds;
    let store = Store::new(full(to * 10, from, to));
    let (mut history, mut marks) = (Vec::<Change>::new(), Vec::new());
    let mut builder = SegmentBuilder::new(CLUSTER, 1, 0, 0);
    let cut = |builder: &mut SegmentBuilder| builder.cut().map(|segment| store.add(&segment));
    for (revision, (writes, action, rewind)) in (1..).zip(steps) {
        history.extend(writes.into_iter().map(|(key, (deleted, leased))| Change {
            deleted,
            leased,
            ..change(revision, &key.to_string())
        }));
        let pending = history.iter().filter(|c| c.revision > builder.revision());
        builder.push(pending.cloned().collect()).unwrap();
        for (bit, offset) in [(1, 1), (4, 4)] {
            if action & bit != 0 {
                let at_ms = revision * 10 + offset;
                marks.push(Mark { at_ms, revision });
                builder.mark(Mark { at_ms, revision });
            }
            if action & (bit << 1) != 0 {
                cut(&mut builder);
            }
        }
        // A new leader repeats some revisions.
        if rewind > 0 {
            cut(&mut builder);
            builder = SegmentBuilder::new(CLUSTER, 1, (revision - rewind).max(0), revision * 10);
        }
    }
    cut(&mut builder);

    let catalog = Catalog::read(&store.target, CLUSTER).await.unwrap();
    let last = history.last().unwrap().revision;
    let mut points = vec![(Point::Latest, last)];
    points.extend((to..=last).map(|revision| (Point::Revision(revision), revision)));
    for at_ms in (to * 10..=catalog.ranges()[0].to_ms).step_by(7) {
        let mark = marks.iter().rfind(|mark| mark.at_ms <= at_ms);
        points.push((Point::Time(at_ms), mark.map_or(to, |m| m.revision.max(to))));
    }
    let until = |end| history.iter().filter(move |c| c.revision <= end).cloned();
    for (point, revision) in points {
        let folded = store.fold(&catalog.choose(point).unwrap()).await.unwrap();
        let changes = read_changes(&store.output()).unwrap();
        let changes: Vec<_> = changes.map(Result::unwrap).collect();
        assert_eq!(folded.revision, revision, "{point:?}");
        assert_eq!(folded.keys, changes.len() as u64);
        let restored = apply(until(actual).chain(changes));
        assert_eq!(restored, apply(until(revision)), "{point:?}");
    }
}

proptest! {
    #![proptest_config(seeded(24))]

    #[test]
    fn the_result_equals_the_model_at_every_revision_and_time(
        steps in vec((btree_map(0..6_u8, any::<(bool, bool)>(), 1..4), 0..16_u8, -12..5_i64), 8..18),
        bounds in prop::array::uniform3(1..8_i64),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(compare_with_the_model(steps, bounds));
    }
}

#[tokio::test]
async fn refuses_segments_that_do_not_belong_to_the_chain() {
    let store = Store::new(full(0, 1, 1));
    let mut builder = SegmentBuilder::new(CLUSTER, 1, 1, 0);
    let segments = [2, 3, 4].map(|revision| {
        builder.push(vec![change(revision, "a")]).unwrap();
        builder.cut().inspect(|segment| store.add(segment)).unwrap()
    });
    let catalog = Catalog::read(&store.target, CLUSTER).await.unwrap();
    let chain = catalog.choose(Point::Latest).unwrap();
    assert_eq!(store.fold(&chain).await.unwrap().keys, 1);
    let metadata = fs::metadata(store.output()).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    let bytes = fs::read(store.output()).unwrap();
    fs::write(store.output(), &bytes[..bytes.len() - 4]).unwrap();
    assert!(read_changes(&store.output()).unwrap().any(|c| c.is_err()));

    let mut holed = chain.clone();
    holed.segments.remove(1);
    assert!(message(store.fold(&holed).await).contains("--to-revision 2"));
    let mut renamed = chain.clone();
    renamed.full.created_at_ms = 9;
    assert_eq!(code(store.fold(&renamed).await), "KHA2503");

    let mut foreign = segments[1].clone();
    foreign.cluster_id = "c2".to_owned();
    for (bytes, cause) in [
        (seal(&foreign, &signer()), "another cluster"),
        (seal(&segments[0], &signer()), "does not match its name"),
        (
            seal(&segments[1], &Signer::derive(&[8; 32])),
            "is signed by",
        ),
        (Vec::new(), "is truncated"),
    ] {
        store.write(&segments[1].name().path(CLUSTER), &bytes);
        let text = message(store.fold(&chain).await);
        assert!(text.contains(cause), "{text}");
        assert!(text.contains(&segments[1].name().file_name()), "{text}");
        assert!(!store.output().exists());
    }
}

#[tokio::test]
async fn a_later_timeline_follows_if_it_has_its_keys_and_an_endorsed_signer() {
    let store = Store::new(full(0, 1, 1));
    let successor = Signer::derive(&[8; 32]);
    let mut builder = SegmentBuilder::new(CLUSTER, 1, 1, 0);
    builder.push(vec![change(2, "a")]).unwrap();
    store.add(&builder.cut().unwrap());
    // Its ID sorts before the first one's.
    builder.set_timeline(0);
    builder.push(vec![change(3, "a")]).unwrap();
    let context = Context {
        encryption: b"new key".into(),
        tokens: BTreeMap::from([("abcdef".to_owned(), 1)]),
        admins: Vec::new(),
    };
    let later = Segment {
        context: Some(context.clone()),
        endorsements: signer().endorse(&successor),
        ..builder.cut().unwrap()
    };
    let fold = async |segment: &Segment| {
        store.write(&segment.name().path(CLUSTER), &seal(segment, &successor));
        let catalog = Catalog::read(&store.target, CLUSTER).await.unwrap();
        store.fold(&catalog.choose(Point::Latest).unwrap()).await
    };
    let folded = fold(&later).await.unwrap();
    assert_eq!((folded.revision, folded.tokens), (3, Some(context.tokens)));
    assert_eq!(folded.encryption, [context.encryption.into()]);
    let changes = read_changes(&store.output()).unwrap().map(Result::unwrap);
    assert_eq!(changes.collect::<Vec<_>>(), [change(3, "a")]);

    let mut keyless = later.clone();
    keyless.context = None;
    assert!(message(fold(&keyless).await).contains("--to-revision 2"));
    let stranger = Signer::derive(&[9; 32]);
    for endorsements in [
        vec![],
        stranger.endorse(&successor),
        signer().endorse(&stranger),
    ] {
        let segment = Segment {
            endorsements,
            ..later.clone()
        };
        assert_eq!(code(fold(&segment).await), "KHA2506");
    }
}
