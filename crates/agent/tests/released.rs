//! What the released version (commit 7028f28) stored opens whole. `released/README.md` says how the files were made.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use khactl_agent::Bootstrap;
use khactl_agent::ClusterMachine;
use khactl_agent::Config;
use khactl_agent::LocalStore;
use khactl_host::process::Processes;
use khactl_model::component::ComponentName;
use khactl_model::spec::ClusterSpec;
use khactl_plan::features::spec_requirement;
use khactl_raft::{Dial, Machine, Peer, Raft, Replica};
use serde::Serialize;
use serde_json::Value;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

/// The stored host is the only member.
struct Nobody;

impl Dial for Nobody {
    fn channel(&self, _: &Peer) -> Channel {
        Endpoint::from_static("http://127.0.0.1:9").connect_lazy()
    }
}

fn unpack() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap())
        .join("tests/released/7028f28.tar.gz");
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
fn assert_read_whole(read: &impl Serialize, file: &Path) {
    let now = serde_json::to_value(read).unwrap();
    assert_keeps(&now, &json_in(file), &file.display().to_string());
}

/// Starts consensus on a stored data directory, and compares the state with the one that the released version reaches.
async fn opens_whole(name: &str, has_snapshot: bool) {
    let fixture = unpack();
    let data = fixture.path().join(name);
    let store = store_in(&data);
    let member = store.member().await.unwrap().unwrap();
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
    let raft = Raft::start(config, &machine, Arc::new(Nobody))
        .await
        .unwrap();
    let mut status = raft.status();
    let replayed =
        status.wait_for(|status| status.is_leader && status.last_applied == status.last_log);
    let replayed = tokio::time::timeout(Duration::from_mins(1), replayed).await;
    assert_eq!(replayed.unwrap().unwrap().snapshot > 0, has_snapshot);
    raft.shutdown().await.unwrap();

    // The snapshot's version is compared too: at level 0 the released version must be able to read it.
    let snapshot: Value = serde_json::from_slice(&machine.read(Machine::snapshot)).unwrap();
    assert_read_whole(&snapshot, &fixture.path().join(format!("{name}.json")));
    let state = machine.read(|machine| Arc::clone(machine.state()));
    let then = json_in(&fixture.path().join(format!("{name}.json")));
    for list in ["hosts", "removed", "tokens", "operations"] {
        let count = |snapshot: &Value| snapshot["state"][list].as_object().unwrap().len();
        assert_eq!(count(&snapshot), count(&then), "{list}");
    }
    assert_eq!(state.feature_level, 0);
    assert_eq!(state.specs.len(), 3);
    for stored in &state.specs {
        let written = ClusterSpec::parse_in_force(&stored.yaml).unwrap().to_yaml();
        assert_eq!(written, stored.yaml);
        assert_eq!(spec_requirement(&written), None);
    }
    let sealing = store.sealing_key().await.unwrap();
    for name in state.secrets.keys() {
        khactl_agent::secret(&state, &sealing, name).unwrap();
    }
    for name in state.authorities.keys() {
        khactl_agent::authority_key(&state, &sealing, name).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_with_every_kind_of_entry_replays_to_the_same_state() {
    opens_whole("log", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_and_the_entries_after_it_give_the_same_state() {
    opens_whole("snapshot", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_files_are_read_whole() {
    let fixture = unpack();
    let at = |path: &str| fixture.path().join(path);
    let store = store_in(&at("log"));
    let member = store.member().await.unwrap().unwrap();
    assert_read_whole(&member, &at("log/state/member.json"));

    fs::copy(at("departed.json"), at("log/state/departed.json")).unwrap();
    let removal = store.removal().await.unwrap().unwrap();
    assert_read_whole(&removal, &at("departed.json"));

    let bootstrap: Bootstrap = serde_json::from_value(json_in(&at("founding.json"))).unwrap();
    assert_read_whole(&bootstrap, &at("founding.json"));

    let manifest = khactl_bundle::Manifest::parse(&fs::read(at("manifest.json")).unwrap()).unwrap();
    assert_read_whole(&manifest, &at("manifest.json"));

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
