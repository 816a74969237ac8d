//! The commands of `khactl-lab` that need no root.

use std::process::Command;

use khactl_lab::measure::{Measurement, SampleKind};

#[test]
fn probe_prints_a_sample_for_each_connection_until_its_input_closes() {
    let probe = |target: std::net::SocketAddr| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_khactl-lab"));
        command
            .args(["lab", "probe", "--every-ms", "1", "--target"])
            .arg(target.to_string());
        Measurement::start(command).unwrap()
    };
    let open = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let to_open = probe(open.local_addr().unwrap());
    // One after the other, so that the closed port is not given out again.
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed_address = closed.local_addr().unwrap();
    drop(closed);
    let to_closed = probe(closed_address);
    for _ in 0..5 {
        open.accept().unwrap();
    }
    let good = to_open.stop().unwrap();
    assert!(good.len() >= 5, "{good:?}");
    assert!(good.iter().all(|s| s.ok && s.kind == SampleKind::Connect));
    assert!(to_closed.stop().unwrap().iter().all(|s| !s.ok));
}

#[test]
fn a_command_outside_the_lab_is_a_usage_error() {
    let output = Command::new(env!("CARGO_BIN_EXE_khactl-lab"))
        .args(["-o", "json", "version"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2));
    let failure: serde_json::Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!(failure["code"], "KHA0900");
}
