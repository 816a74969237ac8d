//! The tarball, for systems without dpkg: playbooks install and upgrade it, its script removes it. The bundle is made on the
//! host, of what a mirror publishes.

use std::path::Path;

use khactl_tests::{Hosts, Mirror, Packages, SOON, Version, bundle_versions, until};
use serde_json::json;

use super::inventories::but;
use super::traces::Traces;
use super::{BUNDLE, CURRENT};

const HOST: &str = "cp1";
/// An administrator's own agent setting, as in docs/getting-started/install.md.
const OWN: &str = "dataDir: /var/lib/khactl";
/// The processes that an upgrade does not restart.
const STAY: [&str; 3] = ["etcd", "kube-apiserver", "kube-scheduler"];
/// The processes that an upgrade replaces.
const REPLACED: [&str; 2] = ["khad", "khavip"];
/// What may remain after removal: the configuration directory, the ID by which an agent recognizes its processes, and the backup files
/// that creating a user leaves.
const STAYS: [&str; 8] = [
    "/etc/khactl",
    "/var/lib/khactl/state/processes",
    "/etc/.pwd.lock",
    "/etc/passwd-",
    "/etc/shadow-",
    "/etc/group-",
    "/etc/gshadow-",
    "/run/khactl/khad.",
];

#[test]
fn the_tarball_is_installed_upgraded_and_removed() {
    let hosts = Hosts::up("e2etarball", 1);
    let first = Packages::build(hosts.scratch(), Version::V0_7).tarball;
    let next = Packages::build(hosts.scratch(), Version::Current).tarball;
    let own = format!("mkdir /etc/khactl && echo '{OWN}' > /etc/khactl/khad.yaml");
    hosts.sh(HOST, &own).ok();
    let bare = Traces::of(&hosts, HOST);

    let mirror = Mirror::serve(hosts.scratch(), "10.77.0.1", |binary| hosts.beside(binary));
    let (_, etcd) = bundle_versions();
    let vars = json!({
        "khactl_package": first,
        "khactl_bundle": BUNDLE,
        "khactl_etcd_version": etcd,
        "khactl_bundle_mirror": mirror.url(),
        // Ansible's default, with which a task's stdin may be a terminal.
        "ansible_pipelining": false,
    });
    let inventory = hosts.inventory(&[HOST], &vars);
    let output = hosts.playbook("site", &inventory, &[]).ok();
    assert!(
        output.contains("WARNING: a cluster of one host"),
        "{output}"
    );
    hosts.await_ready(HOST, 1);
    let own = format!("grep -x '{OWN}' /etc/khactl/khad.yaml");
    hosts.sh(HOST, &own).ok();
    assert!(mirror.served("/kube-apiserver") && mirror.served("/SHA256SUMS"));
    drop(mirror);

    let pid = |binary: &str| hosts.pid(HOST, binary);
    let stayed = STAY.map(pid);
    let replaced = REPLACED.map(pid);
    // Simulate a run that was killed after unpacking the tarball.
    hosts.bring(HOST, &next, "khactl.tar.gz");
    let unpacked = "tar -xzf khactl.tar.gz -C /opt/khactl/release";
    hosts.sh(HOST, unpacked).ok();
    let vars = but(&vars, &json!({ "khactl_package": next }));
    let inventory = hosts.inventory(&[HOST], &vars);
    hosts.playbook("upgrade_agent", &inventory, &[]).ok();
    let kept = hosts.sh(HOST, "ls -d /opt/khactl/release/khactl-*").ok();
    assert_eq!(kept.trim(), format!("/opt/khactl/release/khactl-{CURRENT}"));
    for (binary, before) in REPLACED.iter().zip(&replaced) {
        await_another(&hosts, binary, before);
    }
    hosts.await_ready(HOST, 1);

    hosts
        .sh(
            HOST,
            "systemctl is-active khanode && systemctl is-enabled khanode",
        )
        .ok();

    run(&hosts, &next, CURRENT, "--remove");
    let node_agent = "pgrep -x khanode; find /etc/systemd/system -name khanode.service";
    assert_eq!(hosts.sh(HOST, node_agent).ok(), "");
    hosts.step("it is removed");
    assert!(!hosts.sh(HOST, "pgrep -x khad").is_ok(), "khad runs on");
    assert_eq!(STAY.map(pid), stayed, "a component ended");

    // After a reinstallation, the agent adopts the components and can reset the host.
    let khavip = pid("khavip");
    run(&hosts, &next, CURRENT, "");
    let not_of_root = "find /usr/local /etc/systemd/system ! -user root";
    assert_eq!(hosts.sh(HOST, not_of_root).ok(), "", "not root's");
    hosts.await_ready(HOST, 1);
    assert_eq!(STAY.map(pid), stayed, "a component ended");
    assert_eq!(pid("khavip"), khavip, "it is the same program");
    let really = ["-e", "khactl_really=rollout khactl_delete_backups=true"];
    hosts.playbook("reset", &inventory, &really).ok();
    run(&hosts, &next, CURRENT, "--remove");
    let mut left = Traces::of(&hosts, HOST).differences(&bare);
    // Directories are shared with others, or hold what stays.
    left.retain(|line| !line.starts_with("+ d ") && !STAYS.iter().any(|path| line.contains(path)));
    assert!(left.is_empty(), "left, or gone: {left:#?}");
}

/// The tarball's units would override the package's.
#[track_caller]
pub(crate) fn is_refused_beside_the_package(hosts: &Hosts, tarball: &Path) {
    hosts.bring(HOST, tarball, "khactl.tar.gz");
    let version = Version::V0_7.package();
    let script = format!("tar -xzf khactl.tar.gz && khactl-{version}/install.sh");
    let refused = hosts.sh(HOST, &script);
    assert!(
        !refused.is_ok() && refused.stderr.contains("dpkg --remove khactl"),
        "{refused}"
    );
}

/// Waits until the binary runs with another PID.
#[track_caller]
fn await_another(hosts: &Hosts, binary: &str, before: &str) {
    until(&format!("{binary} is the new one"), SOON, || {
        let now = hosts.sh(HOST, &format!("pgrep -x {binary}")).stdout;
        (!now.trim().is_empty() && now.trim() != before).then_some(())
    });
}

/// Unpacks a tarball with an unprivileged owner, and runs its script as root.
#[track_caller]
fn run(hosts: &Hosts, tarball: &Path, version: &str, option: &str) {
    hosts.bring(HOST, tarball, "khactl.tar.gz");
    let directory = format!("khactl-{version}");
    let script = format!(
        "tar -xzf khactl.tar.gz && chown -R nobody {directory} && {directory}/install.sh {option}"
    );
    hosts.sh(HOST, &script).ok();
}
