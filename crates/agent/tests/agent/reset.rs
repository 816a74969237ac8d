//! Tests `khad reset`, which khactl runs when no agent responds.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use khactl_agent_state::machine::ClusterMachine;
use khactl_raft::{Config, Dial, Peer, Raft, Replica};
use serde_json::Value;
use tonic::transport::{Channel, Endpoint};

/// The dialer of a single-member cluster.
struct NoPeers;

impl Dial for NoPeers {
    fn channel(&self, _: &Peer) -> Channel {
        Endpoint::from_static("http://127.0.0.1:9").connect_lazy()
    }
}

/// Runs the reset with a separate run directory, and returns its error code.
fn reset_error_code(data: &Path, run: &Path) -> String {
    let khad = Command::new(env!("CARGO_BIN_EXE_khad"))
        .args(["--config", "/nowhere", "--host-name", "cp1"])
        .arg("--data-dir")
        .arg(data)
        .arg("--run-dir")
        .arg(run)
        .args(["reset", "--force"])
        .output()
        .unwrap();
    let output: Value = serde_json::from_slice(&khad.stdout).unwrap();
    output["refused"]["code"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_host_is_cleaned_under_a_member_whose_socket_is_elsewhere() {
    let directory = tempfile::tempdir().unwrap();
    let (data, run) = (directory.path().join("data"), directory.path().join("run"));
    fs::create_dir(&data).unwrap();
    // This file makes every reset fail before it scans this machine's processes.
    fs::write(data.join("state"), "").unwrap();
    let config = Config::new(1, "prod", data.join("raft"), 50, (150, 300));
    let machine = Arc::new(Replica::new(ClusterMachine::default()));
    let member = Raft::start(config, &machine, Arc::new(NoPeers))
        .await
        .unwrap();
    assert_eq!(reset_error_code(&data, &run), "KHA2097");
    assert!(data.join("raft/CURRENT").exists());

    member.shutdown().await.unwrap();
    assert_eq!(
        reset_error_code(&data, &run),
        "KHA2093",
        "nobody has the store"
    );
}
