//! Fixtures, and a second implementation of the envelope for forging input.

use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::Command;

use age::secrecy::ExposeSecret;
use aws_lc_rs::signature::Ed25519KeyPair;
use aws_lc_rs::{digest, hkdf};
use khactl_backup::{
    Change, Description, FullName, Keys, Recipients, Result, SegmentName, Signer, Target,
};
use proptest::test_runner::{Config, RngSeed};

pub(crate) const SEALING_KEY: [u8; 32] = [7; 32];
pub(crate) const CLUSTER: &str = "c1";

pub(crate) fn signer() -> Signer {
    Signer::derive(&SEALING_KEY)
}

/// Signs with the key derivation that docs/internals/backup-format.md describes.
pub(crate) fn sign(message: &[u8]) -> Vec<u8> {
    let mut seed = [0; 32];
    let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"khactl backup").extract(&SEALING_KEY);
    let material = secret.expand(&[b"signing key v1"], hkdf::HKDF_SHA256);
    material.unwrap().fill(&mut seed).unwrap();
    let pair = Ed25519KeyPair::from_seed_unchecked(&seed).unwrap();
    pair.sign(message).as_ref().to_vec()
}

/// The holder of an age identity.
pub(crate) struct Operator(age::x25519::Identity);

impl Operator {
    #[expect(deprecated, reason = "backups use X25519 recipients")]
    pub(crate) fn new() -> Self {
        Self(age::x25519::Identity::generate())
    }

    pub(crate) fn secret(&self) -> String {
        self.0.to_string().expose_secret().to_owned()
    }

    pub(crate) fn public(&self) -> String {
        self.0.to_public().to_string()
    }

    pub(crate) fn keys(&self) -> Keys {
        Keys::parse(&self.secret()).unwrap()
    }

    pub(crate) fn recipients(&self) -> Recipients {
        Recipients::parse([self.public()]).unwrap()
    }

    pub(crate) fn unwrap(&self, sealed: &[u8]) -> Vec<u8> {
        zstd::decode_all(&*age::decrypt(&self.0, sealed).unwrap()).unwrap()
    }

    pub(crate) fn wrap(&self, plain: &[u8]) -> Vec<u8> {
        age::encrypt(&self.0.to_public(), &zstd::encode_all(plain, 1).unwrap()).unwrap()
    }
}

/// Deterministic bytes that do not compress.
pub(crate) fn noise(length: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend(state.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// A database of `length` bytes and its trailing hash.
pub(crate) fn snapshot(length: usize) -> Vec<u8> {
    let mut bytes = noise(length);
    bytes.extend(digest::digest(&digest::SHA256, &bytes).as_ref());
    bytes
}

pub(crate) fn description(full: FullName) -> Description {
    Description {
        cluster_id: CLUSTER.to_owned(),
        created_at_ms: full.created_at_ms,
        timeline: full.timeline,
        revision_from: full.revision_from,
        revision: full.revision,
        ..Description::default()
    }
}

pub(crate) fn full(created_at_ms: i64, revision_from: i64, revision: i64) -> FullName {
    FullName {
        created_at_ms,
        timeline: 1,
        revision_from,
        revision,
    }
}

pub(crate) fn name(first: i64, last: i64, from_ms: i64, to_ms: i64) -> SegmentName {
    SegmentName {
        timeline: 1,
        last,
        first,
        from_ms,
        to_ms,
    }
}

pub(crate) fn change(revision: i64, key: &str) -> Change {
    Change {
        revision,
        key: key.into(),
        value: revision.to_string().into(),
        ..Change::default()
    }
}

#[track_caller]
pub(crate) fn code<T>(result: Result<T>) -> &'static str {
    result.err().map_or("accepted", |error| error.code())
}

#[track_caller]
pub(crate) fn message<T>(result: Result<T>) -> String {
    result.err().expect("an error").to_string()
}

pub(crate) fn seeded(cases: u32) -> Config {
    Config {
        cases,
        rng_seed: RngSeed::Fixed(33),
        failure_persistence: None,
        ..Config::default()
    }
}

pub(crate) async fn put(target: &dyn Target, path: &str, bytes: &[u8]) -> Result<()> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    target.put(path, file.path()).await
}

pub(crate) fn read_all(mut input: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes).unwrap();
    bytes
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The directory that `scripts/fetch/tool` prints.
pub(crate) fn tool(name: &str) -> PathBuf {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/fetch/tool");
    run(Command::new(script).arg(name)).trim().into()
}
