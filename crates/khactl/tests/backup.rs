//! `khactl backup` without an agent, on archives and segments that the library wrote.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use khactl_backup::{Change, Description, FullName, Recipients, Segment, Signer, write_archive};
use serde_json::Value;
use tempfile::TempDir;

const CLUSTER: &str = "0123456789abcdef0123456789abcdef";
/// etcd appends the SHA-256 of the database to a snapshot. This one is that of 512 zero bytes.
const DIGEST: &str = "076a27c79e5ace2a3d47f9dd2e83e4ff6ea8872b3c2218f66c92b89b55f36560";

/// A key, and a directory `target` with a full backup at revision 10 and three segments.
struct Fixture {
    directory: TempDir,
    signer: String,
    archive: String,
    segments: Vec<PathBuf>,
}

impl Fixture {
    fn new() -> Self {
        let signer = Signer::derive(&[7; 32]);
        let description = Description {
            cluster_id: CLUSTER.into(),
            created_at_ms: 10_000,
            timeline: 1,
            revision_from: 10,
            revision: 10,
            ..Description::default()
        };
        let mut fixture = Self {
            directory: tempfile::tempdir().unwrap(),
            signer: signer.fingerprint(),
            archive: format!("target/{}", FullName::of(&description).path(CLUSTER)),
            segments: Vec::new(),
        };
        let key = fixture.result("keygen --out key");
        let recipients = Recipients::parse(key["recipient"].as_str()).unwrap();
        let mut snapshot = vec![0; 512];
        snapshot.extend((0..32).map(|at| u8::from_str_radix(&DIGEST[2 * at..][..2], 16).unwrap()));
        let (size, entries) = (snapshot.len() as u64, BTreeMap::new());
        let written = write_archive(
            Vec::new(),
            Some(&recipients),
            &signer,
            &description,
            &entries,
            size,
            &*snapshot,
        );
        fixture.write(&fixture.archive, &written.unwrap().0);
        for revision in 11..=13 {
            let segment = segment(revision);
            let path = format!("target/{}", segment.name().path(CLUSTER));
            let file = fixture.write(&path, &segment.seal(&recipients, &signer).unwrap());
            fixture.segments.push(file);
        }
        fixture
    }

    fn write(&self, path: &str, bytes: &[u8]) -> PathBuf {
        let file = self.directory.path().join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, bytes).unwrap();
        file
    }

    fn run(&self, line: &str) -> std::process::Output {
        Command::new(env!("CARGO_BIN_EXE_khactl"))
            .args(["--socket", "no-agent.sock", "-o", "json", "backup"])
            .args(line.split(' '))
            .current_dir(self.directory.path())
            .env_clear()
            .output()
            .unwrap()
    }

    #[track_caller]
    fn result(&self, line: &str) -> Value {
        let output = self.run(line);
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    #[track_caller]
    fn assert_refused(&self, line: &str, code: &str) {
        let output = self.run(line);
        assert!(!output.status.success(), "{output:?}");
        let error: Value = serde_json::from_slice(&output.stderr).unwrap();
        assert_eq!(error["code"], code, "{line}: {error}");
    }
}

fn segment(revision: i64) -> Segment {
    Segment {
        cluster_id: CLUSTER.into(),
        timeline: 1,
        first: revision,
        last: revision,
        from_ms: revision * 1000,
        to_ms: revision * 1000,
        changes: vec![Change {
            revision,
            key: b"key".into(),
            ..Change::default()
        }],
        ..Segment::default()
    }
}

#[test]
fn a_chain_is_listed_shown_and_verified() {
    let fixture = Fixture::new();
    let listed = fixture.result("list target");
    assert_eq!(listed[0]["ranges"][0]["to_revision"], 13, "{listed}");
    let shown = fixture.result(&format!("show {} --key key", fixture.archive));
    assert_eq!(shown["signer"], fixture.signer);
    let pinned = format!("verify target --key key --signer {}", fixture.signer);
    assert_eq!(fixture.result(&pinned)["segments"], 3);
    assert!(fixture.run(&pinned).stderr.is_empty());
    let unpinned = fixture.run("verify target --key key");
    assert!(unpinned.status.success() && unpinned.stderr.starts_with(b"warning: "));
}

#[test]
fn wrong_keys_and_damaged_chains_are_refused_by_name() {
    let fixture = Fixture::new();
    fixture.result("keygen --out other");
    fixture.assert_refused("verify target --key other", "KHA2501");
    let other = Signer::derive(&[8; 32]).fingerprint();
    fixture.assert_refused(
        &format!("show target --key key --signer {other}"),
        "KHA2506",
    );
    let line = format!("show {} --key key --cluster 01", fixture.archive);
    fixture.assert_refused(&line, "KHA0944");
    fs::copy(&fixture.segments[0], &fixture.segments[1]).unwrap();
    fixture.assert_refused("verify target --key key", "KHA2503");
    fs::remove_file(&fixture.segments[1]).unwrap();
    fixture.assert_refused("verify target --key key", "KHA2507");
    assert_eq!(
        fixture.result("list target")[0]["gaps"][0]["from_revision"],
        12
    );
}

#[test]
fn mistakes_are_refused_before_any_connection() {
    let fixture = Fixture::new();
    for (line, code) in [
        ("keygen --out key", "KHA0941"),
        ("create --out key", "KHA0941"),
        ("create --out nowhere/archive", "KHA0942"),
        ("create --unencrypted", "KHA0900"),
        ("restore target --to-time 2030-01-31T14:05:00", "KHA0900"),
        ("restore nowhere", "KHA0940"),
        ("credentials set offsite -f /dev/null", "KHA0940"),
        (
            "list s3://bucket --s3-endpoint http://127.0.0.1:0",
            "KHA0943",
        ),
        ("list key", "KHA0900"),
        ("create --out archive", "KHA0901"),
    ] {
        fixture.assert_refused(line, code);
    }
    assert!(!fixture.directory.path().join("archive").exists());
}

#[test]
fn overlapping_histories_are_listed_and_one_must_be_chosen() {
    let fixture = Fixture::new();
    let rehearsal = FullName {
        created_at_ms: 1000,
        timeline: 2,
        revision_from: 1 << 50,
        revision: 1 << 50,
    };
    fixture.write(&format!("target/{}", rehearsal.path(CLUSTER)), b"");
    let histories = &fixture.result("list target")[0]["histories"];
    assert_eq!(histories[0]["id"], "0000000000000001", "{histories}");
    assert_eq!(histories[1]["forked"], true, "{histories}");
    fixture.assert_refused("verify target --key key", "KHA2515");
    fixture.assert_refused("verify target --key key --history 3", "KHA2515");
    let verified = fixture.result("verify target --key key --history 0000000000000001");
    assert_eq!(verified["restorable_revision"], 13);
}
