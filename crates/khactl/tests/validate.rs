//! `khactl config validate`, without an agent.

use std::process::{Command, Output};

fn khactl(line: &str, spec: &[u8]) -> Output {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("spec.yaml"), spec).unwrap();
    Command::new(env!("CARGO_BIN_EXE_khactl"))
        .args(["--socket", "gone.sock"])
        .args(line.split(' '))
        .current_dir(directory.path())
        .output()
        .unwrap()
}

const SPEC: &str = "apiVersion: khactl.io/v1alpha1
kind: Cluster
metadata: {name: prod}
spec:
  vip: {addresses: [10.77.0.100]}
  controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}
";

#[test]
fn the_effective_spec_does_not_depend_on_the_encoding() {
    let print = |spec: &[u8]| {
        let output = khactl("config validate -f spec.yaml --print", spec);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let effective = print(SPEC.as_bytes());
    assert!(effective.contains("10.96.0.0/12"), "{effective}");
    let marked = format!("\u{feff}{}", SPEC.replace('\n', "\r\n"));
    let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(print(marked.as_bytes()), effective);
    assert_eq!(print(&wide), effective);
}

#[test]
fn every_mistake_is_reported_with_its_line() {
    let spec = format!("{SPEC}  balancer: {{port: 2379}}\n  nodse: {{}}\n");
    let output = khactl("config validate -f spec.yaml", spec.as_bytes());
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(
        text.contains("spec.yaml:7:") && text.contains("spec.yaml:8:"),
        "{text}"
    );
}
