//! Round trips, refusals and fuzzing of archives.

use std::collections::BTreeMap;
use std::process::Command;
use std::{fs, io};

use khactl_backup::{
    Keys, Opened, Recipients, Result, Signer, check_snapshot, read_archive, write_archive,
};
use proptest::prelude::*;
use proptest::sample::Index;
use zeroize::Zeroizing;

use crate::support::{
    Operator, SEALING_KEY, code, description, full, message, read_all, run, seeded, sign, signer,
    snapshot, tool,
};

type Members = Vec<(String, Vec<u8>)>;
const CHUNK: usize = 64 * 1024 + 16;

fn entries() -> BTreeMap<String, Zeroizing<Vec<u8>>> {
    let entries = [("state.json", "{}"), ("files/0", "s3cr3t"), ("files/1", "")];
    let entry = |(name, text): (&str, &str)| (name.to_owned(), Zeroizing::new(text.into()));
    entries.map(entry).into()
}

fn write(to: Option<&Recipients>, by: &Signer, size: usize, db: &[u8]) -> Result<Vec<u8>> {
    let origin = description(full(1000, 5, 6));
    write_archive(Vec::new(), to, by, &origin, &entries(), size as u64, db).map(|(out, _)| out)
}

fn archive(to: Option<&Recipients>, length: usize) -> Vec<u8> {
    write(to, &signer(), length + 32, &snapshot(length)).unwrap()
}

fn read(bytes: &[u8], keys: &Keys) -> Result<Opened> {
    let pin = signer().fingerprint();
    read_archive(bytes, keys, Some(&pin), &mut io::sink(), u64::MAX)
}

fn members() -> Members {
    let plain = zstd::decode_all(&*archive(None, 512)).unwrap();
    let mut tar = tar::Archive::new(&*plain);
    let entries = tar.entries().unwrap().map(Result::unwrap);
    let named = entries.map(|e| (e.path().unwrap().display().to_string(), read_all(e)));
    named.collect()
}

fn tar(members: &Members) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, bytes) in members {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_size(bytes.len() as u64);
        header.set_cksum();
        builder.append(&header, &**bytes).unwrap();
    }
    builder.into_inner().unwrap()
}

fn read_tar(plain: &[u8]) -> Result<Opened> {
    read(&zstd::encode_all(plain, 1).unwrap(), &Keys::default())
}

fn edit_manifest(members: &mut Members, from: &str, to: &str) {
    let text = String::from_utf8(members[5].1.clone()).unwrap();
    assert!(text.contains(from));
    members[5].1 = text.replace(from, to).into();
}

#[test]
fn round_trips_with_each_key_and_without_encryption() {
    let operator = Operator::new();
    let recipients = operator.recipients().with_cluster(&SEALING_KEY);
    let cluster = Keys::default().with_cluster(&SEALING_KEY);
    for (to, keys, length) in [
        (Some(&recipients), operator.keys(), 5 << 20),
        (Some(&recipients), cluster, 256 * 1024 - 16),
        (None, Keys::default(), 1),
    ] {
        let (bytes, mut db) = (archive(to, length), Vec::new());
        let pin = signer().fingerprint()["sha256:".len()..].to_uppercase();
        let opened = read_archive(&*bytes, &keys, Some(&pin), &mut db, length as u64 + 32).unwrap();
        assert!(db == snapshot(length));
        assert_eq!(opened.entries, entries());
        assert_eq!(opened.manifest.description, description(full(1000, 5, 6)));
        assert_eq!(opened.manifest.signer, signer().fingerprint());
    }
}

#[test]
#[ignore = "downloads age; `make test` runs it"]
fn the_standard_tools_open_an_archive() {
    let (tools, directory) = (tool("age"), tempfile::tempdir().unwrap());
    let shell = |script: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", script]);
        run(bash.env("T", &tools).current_dir(&directory))
    };
    let public = shell("$T/age-keygen -o key; $T/age-keygen -y key");
    let recipients = Recipients::parse([public]).unwrap();
    let bytes = archive(Some(&recipients.with_cluster(&SEALING_KEY)), 200 * 1024);
    fs::write(directory.path().join("backup"), &bytes).unwrap();
    let names = shell("$T/age -d -i key backup | $T/zstd -d | tar xv");
    let expected = "format files/0 files/1 state.json etcd.db manifest.json manifest.sig ";
    assert_eq!(names.replace('\n', " "), expected);
    let file = |name| fs::read(directory.path().join(name)).unwrap();
    assert!(file("etcd.db") == snapshot(200 * 1024));
    assert_eq!(file("manifest.sig"), sign(&file("manifest.json")));

    shell("$T/age -d -i key backup | $T/age -e -i key >again");
    let keys = Keys::parse(str::from_utf8(&file("key")).unwrap()).unwrap();
    read(&file("again"), &keys).unwrap();
}

#[test]
fn refuses_a_wrong_key_a_foreign_file_and_a_full_disk() {
    let operator = Operator::new();
    let bytes = archive(Some(&operator.recipients()), 512);
    assert_eq!(code(read(&bytes, &Operator::new().keys())), "KHA2501");
    assert!(message(read(&bytes, &Keys::default())).contains("no key was given"));
    let other_tar = tar(&vec![("readme".to_owned(), vec![])]);
    for foreign in [
        snapshot(512),
        operator.wrap(b"hi"),
        operator.wrap(&other_tar),
    ] {
        assert_eq!(code(read(&foreign, &operator.keys())), "KHA2505");
    }
    let mut db = Vec::new();
    let result = read_archive(&*bytes, &operator.keys(), None, &mut db, 543);
    assert_eq!((code(result), db.len()), ("KHA2511", 0));
    let result = read_archive(&*bytes, &operator.keys(), None, &mut &mut [0; 9][..], 544);
    assert_eq!(code(result), "KHA2514");
}

#[test]
fn names_truncation_wherever_it_occurs() {
    let operator = Operator::new();
    let bytes = archive(Some(&operator.recipients()), 150 * 1024);
    let header = bytes.len() % CHUNK;
    let boundaries = (0..3).flat_map(|n| [0, 1, 16, 17, 5000, CHUNK - 1].map(|d| n * CHUNK + d));
    for end in (0..header).chain(boundaries.map(|offset| header + offset)) {
        let result = read(&bytes[..end], &operator.keys());
        assert_eq!(code(result), "KHA2502", "at {end}");
    }
    let plain = archive(None, 512);
    for end in 0..plain.len() {
        let result = read(&plain[..end], &Keys::default());
        assert_eq!(code(result), "KHA2502", "at {end}");
    }
}

#[test]
fn names_flipped_and_appended_bytes() {
    let operator = Operator::new();
    let bytes = archive(Some(&operator.recipients()), 150 * 1024);
    let header = bytes.len() % CHUNK;
    for at in [
        header - 20,
        header - 1,
        header,
        header + CHUNK,
        bytes.len() - 1,
    ] {
        let mut bytes = bytes.clone();
        bytes[at] ^= 1;
        assert_eq!(code(read(&bytes, &operator.keys())), "KHA2503", "at {at}");
    }
    let longer = [&bytes[..], b"more"].concat();
    assert_eq!(code(read(&longer, &operator.keys())), "KHA2503");
    let mut plain = archive(None, 512);
    *plain.last_mut().unwrap() ^= 1;
    assert_eq!(code(read(&plain, &Keys::default())), "KHA2503");
    let endless = [b"age-encryption.org/v1\n-> ", &vec![b'a'; 1 << 20][..]].concat();
    assert!(message(read(&endless, &operator.keys())).contains("header is too long"));
}

#[test]
fn a_damaged_header_is_not_taken_for_a_newer_format() {
    let operator = Operator::new();
    let bytes = archive(Some(&operator.recipients()), 512);
    let version_line = b"age-encryption.org/v1\n".len();
    let mac_line = bytes.windows(5).position(|at| at == b"\n--- ").unwrap();
    // The MAC takes 43 characters of base64.
    for at in version_line..mac_line + 5 + 43 {
        let mut bytes = bytes.clone();
        bytes[at] = 1;
        assert_eq!(code(read(&bytes, &operator.keys())), "KHA2503", "at {at}");
    }
    let mut newer = bytes.clone();
    newer[version_line - 2] = b'2';
    assert_eq!(code(read(&newer, &operator.keys())), "KHA2504");
}

#[test]
fn refuses_an_archive_signed_by_a_stranger() {
    let operator = Operator::new();
    let stranger = Signer::derive(&[8; 32]);
    let bytes = write(Some(&operator.recipients()), &stranger, 544, &snapshot(512)).unwrap();
    assert_eq!(code(read(&bytes, &operator.keys())), "KHA2506");
    let unpinned = read_archive(&*bytes, &operator.keys(), None, &mut io::sink(), 544);
    assert_eq!(unpinned.unwrap().manifest.signer, stranger.fingerprint());
}

#[test]
fn refuses_repacked_content() {
    let operator = Operator::new();
    let check = |edit: fn(&mut Members), expected: &str| {
        let mut members = members();
        edit(&mut members);
        let text = message(read(&operator.wrap(&tar(&members)), &operator.keys()));
        assert!(text.contains(expected), "{text}");
    };
    read(&operator.wrap(&tar(&members())), &operator.keys()).unwrap();
    check(|m| m[1].1[0] ^= 1, "files/0 does not match the manifest");
    check(|m| m[4].1 = snapshot(1024), "etcd.db does not match");
    check(|m| m[4].1[0] ^= 1, "trailing SHA-256");
    check(|m| m.retain(|e| e.0 != "files/0"), "files/0 is missing");
    check(|m| m.retain(|e| e.0 != "etcd.db"), "etcd.db is missing");
    check(|m| m.truncate(6), "manifest.sig is missing");
    check(|m| m.push(m[1].clone()), "files/0 occurs twice");
    check(|m| m.push(m[5].clone()), "manifest.json occurs twice");
    check(|m| m.push(("x".into(), vec![])), "x is not in the manifest");
    check(|m| m[1].0 = "../x".into(), "invalid name");
    check(|m| m[1].1 = vec![0; (64 << 20) + 1], "files/0 is too large");
    check(|m| edit_manifest(m, "c1", "c2"), "signature does not match");
    let rename_signer = |m: &mut Members| {
        edit_manifest(m, "sha256:", "sha256:0");
        m[6].1 = sign(&m[5].1);
    };
    check(rename_signer, "another signer");
    let trailing = [tar(&members()), vec![1]].concat();
    assert!(message(read_tar(&trailing)).contains("data follows"));
}

#[test]
fn names_a_newer_version_before_reading_anything_else() {
    let mut newer = tar(&vec![("format".into(), b"khactl-backup 2\n".into())]);
    newer[1024..].fill(0xff);
    assert_eq!(code(read_tar(&newer)), "KHA2504");
}

#[test]
fn refuses_a_bad_snapshot_and_bad_entries() {
    let mut db = snapshot(1024);
    assert_eq!(check_snapshot(&*db).unwrap(), 1056);
    let in_pieces = io::Read::chain(&db[..1040], &db[1040..]);
    assert_eq!(check_snapshot(in_pieces).unwrap(), 1056);
    assert_eq!(code(check_snapshot(&db[..1000])), "KHA2502");
    assert!(message(check_snapshot(&db[..1024])).contains("no trailing SHA-256"));
    assert_eq!(code(write(None, &signer(), 1057, &db)), "KHA2502");
    assert_eq!(code(write(None, &signer(), 1055, &db)), "KHA2503");
    for name in ["etcd.db", "../x", ""] {
        let entries = [(name.to_owned(), Zeroizing::default())].into();
        let origin = description(full(0, 1, 1));
        let result = write_archive(io::sink(), None, &signer(), &origin, &entries, 1056, &*db);
        assert!(message(result).contains("not a valid entry name"));
    }
    db[3] ^= 1;
    assert_eq!(code(check_snapshot(&*db)), "KHA2503");
    assert_eq!(code(write(None, &signer(), 1056, &db)), "KHA2503");
}

#[test]
fn reports_an_output_that_fills_up() {
    let (db, mut out) = (snapshot(8 << 20), [0; 4096]);
    let (origin, size) = (description(full(0, 1, 1)), db.len() as u64);
    let result = write_archive(
        &mut out[..],
        None,
        &signer(),
        &origin,
        &entries(),
        size,
        &*db,
    );
    assert_eq!(code(result), "KHA2514");
}

/// Overwrites, inserts, removes or truncates at each position.
pub(crate) fn mutate(original: &[u8], edits: &[(Index, u8, u8)]) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for (index, kind, byte) in edits {
        let at = index.index(bytes.len() + 1);
        match kind % 8 {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, *byte),
            2 if at < bytes.len() => drop(bytes.remove(at)),
            _ if at < bytes.len() => bytes[at] = *byte,
            _ => bytes.push(*byte),
        }
    }
    bytes
}

pub(crate) fn edits() -> impl Strategy<Value = Vec<(Index, u8, u8)>> {
    prop::collection::vec(any::<(Index, u8, u8)>(), 1..4)
}

#[test]
fn fuzzed_input_is_refused_or_reads_the_same() {
    let operator = Operator::new();
    let (sealed, compressed) = (
        archive(Some(&operator.recipients()), 512),
        archive(None, 512),
    );
    let (members, keys) = (members(), operator.keys());
    let plain = tar(&members);
    let expected = read_tar(&plain).unwrap();
    proptest!(seeded(400), |(edits in edits(), member in 0..members.len())| {
        let (head, rest) = sealed.split_at(300);
        for bytes in [mutate(&sealed, &edits), [&mutate(head, &edits), rest].concat()] {
            prop_assert!(bytes == sealed || read(&bytes, &keys).is_err());
        }
        // A valid checksum lets a mutated header reach the parser.
        let mut header = tar::Header::from_byte_slice(&plain[1024..1536]).clone();
        let mut mutated = mutate(&header.as_bytes()[..160], &edits);
        mutated.resize(512, 0);
        header.as_mut_bytes().copy_from_slice(&mutated);
        header.set_cksum();
        let mut repacked = members.clone();
        repacked[member].1 = mutate(&members[member].1, &edits);
        let results = [
            read(&mutate(&compressed, &edits), &keys),
            read_tar(&mutate(&plain, &edits)),
            read_tar(&[&plain[..1024], header.as_bytes(), &plain[1536..]].concat()),
            read_tar(&tar(&repacked)),
        ];
        for opened in results.into_iter().flatten() {
            prop_assert_eq!(&opened.manifest, &expected.manifest);
            prop_assert_eq!(&opened.entries, &expected.entries);
        }
    });
}
