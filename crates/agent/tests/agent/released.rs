//! Data stored by released versions must load without loss. `released/README.md` describes how the fixtures were made.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use khactl_agent::Bootstrap;
use khactl_agent::ClusterMachine;
use khactl_agent::Config;
use khactl_agent::LocalStore;
use khactl_backup::{
    Catalog, Checked, Directory, Keys, Manifest, Point, Target, check_snapshot, fold, read_archive,
    read_changes,
};
use khactl_host::process::Processes;
use khactl_model::component::ComponentName;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{ClusterState, Key};
use khactl_pki::SealingKey;
use khactl_plan::spec::encryption::key_of;
use khactl_plan::spec::features::spec_requirement;
use khactl_raft::{Dial, Machine, Peer, Raft, Replica};
use serde::Serialize;
use serde_json::Value;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

const V0_1: &str = "7028f28";
const V0_2: &str = "f91fb41";
const V0_3: &str = "99def9a3";
const V0_4: &str = "899dbb2a";
const V0_5: &str = "0055123c";

/// The stored host is the only member.
struct NoPeers;

impl Dial for NoPeers {
    fn channel(&self, _: &Peer) -> Channel {
        Endpoint::from_static("http://127.0.0.1:9").connect_lazy()
    }
}

fn unpack(commit: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap())
        .join(format!("tests/released/{commit}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf"]).arg(archive);
    assert!(tar.current_dir(&directory).status().unwrap().success());
    directory
}

fn store_in(data_dir: &Path) -> LocalStore {
    LocalStore::new(&Config {
        data_dir: data_dir.to_owned(),
        run_dir: data_dir.join("run"),
        log_dir: data_dir.join("log"),
        host_name: "cp1".to_owned(),
        advertise_address: None,
    })
}

fn json_in(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// Panics unless `now` has everything that `then` has. Later versions may add keys to objects.
#[track_caller]
fn assert_keeps(now: &Value, then: &Value, at: &str) {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            for (key, value) in then {
                let at = format!("{at}.{key}");
                let kept = now.get(key).unwrap_or_else(|| panic!("{at} is lost"));
                assert_keeps(kept, value, &at);
            }
        }
        (Value::Array(now), Value::Array(then)) if now.len() == then.len() => {
            for (index, (now, then)) in now.iter().zip(then).enumerate() {
                assert_keeps(now, then, &format!("{at}[{index}]"));
            }
        }
        _ => assert_eq!(now, then, "{at}"),
    }
}

#[track_caller]
fn assert_lossless(read: &impl Serialize, file: &Path) {
    let now = serde_json::to_value(read).unwrap();
    assert_keeps(&now, &json_in(file), &file.display().to_string());
}

/// Starts consensus on a stored data directory, and compares the state with the one that the released version reaches.
async fn assert_replays(commit: &str, name: &str, has_snapshot: bool) {
    let fixture = unpack(commit);
    let data = fixture.path().join(name);
    let store = store_in(&data);
    let member = store.member_record().await.unwrap().unwrap();
    let mut config = khactl_raft::Config::new(
        member.host_id,
        member.cluster_id,
        data.join("raft"),
        50,
        (150, 300),
    );
    config.has_store = store.has_store().await.unwrap();
    assert!(config.has_store);
    let machine = Arc::new(Replica::new(ClusterMachine::default()));
    let raft = Raft::start(config, &machine, Arc::new(NoPeers))
        .await
        .unwrap();
    let mut status = raft.status();
    let replayed =
        status.wait_for(|status| status.is_leader && status.last_applied == status.last_log);
    let replayed = tokio::time::timeout(Duration::from_mins(1), replayed).await;
    assert_eq!(replayed.unwrap().unwrap().snapshot > 0, has_snapshot);
    raft.shutdown().await.unwrap();

    // The snapshot's version is compared too: the released version must be able to read it.
    let snapshot: Value = serde_json::from_slice(&machine.read(Machine::snapshot)).unwrap();
    assert_lossless(&snapshot, &fixture.path().join(format!("{name}.json")));
    let state = machine.read(|machine| Arc::clone(machine.state()));
    let then = json_in(&fixture.path().join(format!("{name}.json")));
    for list in ["hosts", "removed", "tokens", "operations"] {
        let count = |snapshot: &Value| snapshot["state"][list].as_object().unwrap().len();
        assert_eq!(count(&snapshot), count(&then), "{list}");
    }
    let (level, specs) = match commit {
        V0_1 => (0, 3),
        V0_2 => (1, 2),
        V0_3 => (2, 1),
        V0_4 => (3, 1),
        _ => (4, 1),
    };
    assert_eq!((state.feature_level, state.specs.len()), (level, specs));
    for stored in &state.specs {
        let written = ClusterSpec::parse_stored(&stored.yaml).unwrap().to_yaml();
        assert_eq!(written, &*stored.yaml);
        assert_eq!(
            spec_requirement(&written).map_or(0, |found| found.level),
            level.min(1)
        );
    }
    assert_unseals(&state, &store.sealing_key().await.unwrap());
}

/// Every key opens, also the second ones of a rotation, which are sealed under the plain name.
#[track_caller]
fn assert_unseals(state: &ClusterState, sealing: &SealingKey) {
    let sealing = sealing.activate(state.sealing_fingerprint());
    let cluster_id = &state.cluster.as_ref().unwrap().id;
    // The entries of the sealing key hold only its fingerprint.
    for (slot, secret) in state
        .secrets
        .iter()
        .filter(|(_, secret)| secret.name != Key::Sealing.name())
    {
        if *slot == secret.name {
            khactl_agent::secret(state, &sealing, slot).unwrap();
        } else {
            sealing
                .unseal(cluster_id, &secret.name, &secret.sealed)
                .unwrap();
        }
    }
    for name in state.authorities.keys() {
        khactl_agent::unseal_ca_key(state, &sealing, name).unwrap();
    }
}

/// The manifest, the cluster state and the etcd snapshot of an archive, whose keys must open.
fn open_archive(path: &Path, keys: &Keys) -> (Manifest, Arc<ClusterState>, Vec<u8>) {
    let mut snapshot = Vec::new();
    let file = fs::File::open(path).unwrap();
    let opened = read_archive(file, keys, None, &mut snapshot, u64::MAX).unwrap();
    check_snapshot(snapshot.as_slice()).unwrap();
    let mut machine = ClusterMachine::default();
    machine.restore(&opened.entries["state.json"]).unwrap();
    let sealing = SealingKey::from_slice(&opened.entries["sealing.key"]).unwrap();
    assert_unseals(machine.state(), &sealing);
    (opened.manifest, Arc::clone(machine.state()), snapshot)
}

/// `bytes` from the first occurrence of `text` on.
#[track_caller]
fn from_text<'a>(bytes: &'a [u8], text: &str) -> &'a [u8] {
    let at = bytes
        .windows(text.len())
        .position(|found| found == text.as_bytes());
    &bytes[at.unwrap_or_else(|| panic!("{text} is not in the backup"))..]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_from_a_rotation_restores_each_secret_with_its_key() {
    let fixture = unpack(V0_2);
    let root = fixture.path().join("target");
    let keys =
        Keys::parse(&fs::read_to_string(fixture.path().join("backup.key")).unwrap()).unwrap();
    let target = Directory::new(&root);
    let cluster_id = target.clusters().await.unwrap().remove(0);
    let catalog = Catalog::read(&target, &cluster_id).await.unwrap();
    let times = fs::read_to_string(fixture.path().join("times.txt")).unwrap();
    let points = times.lines().map(|line| {
        let (secret, at_ms) = line.split_once(' ').unwrap();
        (secret, Point::Time(at_ms.parse().unwrap()))
    });
    for (number, (secret, point)) in points.chain([("switch", Point::Latest)]).enumerate() {
        let chain = catalog.choose(point).unwrap();
        let (manifest, state, snapshot) =
            open_archive(&root.join(chain.full.path(&cluster_id)), &keys);
        let rotating = if secret == "before-rotation" {
            &[]
        } else {
            &Key::ALL[2..]
        };
        assert_eq!(state.rotating(), rotating, "{secret}");
        let changes = fixture.path().join(format!("changes-{number}"));
        fold(&target, &chain, &manifest, &keys, &changes, &|_, _| ())
            .await
            .unwrap();
        let name = format!("/registry/secrets/default/{secret}");
        let mut changes = read_changes(&changes).unwrap().map(Result::unwrap);
        let newest = changes.find(|change| change.key == name.as_bytes());
        // The first Secret is older than its full backup. In a snapshot, the value follows the key.
        assert_eq!(newest.is_none(), secret == "before-rotation", "{secret}");
        let stored = match &newest {
            Some(change) => &change.value[..],
            None => from_text(from_text(&snapshot, &name), "k8s:enc:"),
        };
        assert_eq!(
            key_of(stored),
            state.active_key(Key::Encryption).unwrap().public_pem,
            "{secret}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_without_a_lineage_restores_each_time_across_its_key_changes() {
    assert_restores_each_time(V0_3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_with_a_lineage_restores_each_time_across_its_key_changes() {
    assert_restores_each_time(V0_4).await;
    assert_restores_each_time(V0_5).await;
}

async fn assert_restores_each_time(commit: &str) {
    let fixture = unpack(commit);
    let at = |path: &str| fixture.path().join(path);
    let keys = Keys::parse(&fs::read_to_string(at("backup.key")).unwrap()).unwrap();
    let target = Directory::new(at("target"));
    let cluster_id = target.clusters().await.unwrap().remove(0);
    let mut catalog = Catalog::read(&target, &cluster_id).await.unwrap();
    let scratch = at("archive");
    let scratch = Some((&*scratch, u64::MAX));
    let checked = catalog.check_lineage(&target, &cluster_id, (&keys, &[]), &[], scratch);
    assert_eq!(checked.await, Checked::default());
    let catalog = catalog.history(None).unwrap();
    assert_eq!((catalog.ranges().len(), catalog.gaps().len()), (1, 0));
    for line in fs::read_to_string(at("times.txt")).unwrap().lines() {
        let (secret, at_ms) = line.split_once(' ').unwrap();
        let mut chain = catalog.choose(Point::Time(at_ms.parse().unwrap())).unwrap();
        // The first full backup has none of the Secrets, and the former keys.
        while let Some(earlier) = catalog.fall_back(&chain) {
            chain = earlier;
        }
        let (manifest, ..) = open_archive(&at("target").join(chain.full.path(&cluster_id)), &keys);
        fold(&target, &chain, &manifest, &keys, &at(secret), &|_, _| ())
            .await
            .unwrap();
        let mut changes = read_changes(&at(secret)).unwrap().map(Result::unwrap);
        let newest = changes.find(|change| change.key.starts_with(b"/registry/secrets/default/"));
        assert!(newest.unwrap().key.ends_with(secret.as_bytes()), "{secret}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_at_level_4_replays_to_the_same_state() {
    assert_replays(V0_5, "log", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_at_level_3_replays_to_the_same_state() {
    assert_replays(V0_4, "log", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_at_level_2_replays_to_the_same_state() {
    assert_replays(V0_3, "log", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_with_an_upgrade_and_a_rotation_replays_to_the_same_state() {
    assert_replays(V0_2, "log", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_with_every_kind_of_entry_replays_to_the_same_state() {
    assert_replays(V0_1, "log", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_and_the_entries_after_it_give_the_same_state() {
    assert_replays(V0_1, "snapshot", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_files_are_read_whole() {
    let fixture = unpack(V0_1);
    let at = |path: &str| fixture.path().join(path);
    let store = store_in(&at("log"));
    let member = store.member_record().await.unwrap().unwrap();
    assert_lossless(&member, &at("log/state/member.json"));

    fs::copy(at("departed.json"), at("log/state/departed.json")).unwrap();
    let removal = store.removal().await.unwrap().unwrap();
    assert_lossless(&removal, &at("departed.json"));

    let bootstrap: Bootstrap = serde_json::from_value(json_in(&at("founding.json"))).unwrap();
    assert_lossless(&bootstrap, &at("founding.json"));

    let manifest = khactl_bundle::Manifest::parse(&fs::read(at("manifest.json")).unwrap()).unwrap();
    assert_lossless(&manifest, &at("manifest.json"));

    let record = |name: ComponentName| json_in(&at(&format!("log/state/processes/{name}.json")));
    let records = ComponentName::ALL.map(record);
    let processes = Processes::open(&at("log/state"), &at("logs"))
        .await
        .unwrap();
    assert_eq!(processes.adopt_all(&member.cluster_id).await.unwrap(), []);
    let facts = processes.facts();
    for (name, record) in ComponentName::ALL.into_iter().zip(records) {
        assert_eq!(facts[&name].digest, record["digest"], "{name}");
    }
}
