//! The package's units and the playbooks with nodes that khactl runs.
//!
//! These hosts are containers that cannot create Pods' cgroups, so the test stops at Ready Nodes; `e2e/nodes` runs Pods. Only their
//! network sysctls are writable, and `systemctl reboot` restarts only the container.

use std::fs;
use std::path::Path;
use std::time::Duration;

use khactl_tests::{
    Hosts, LONG, Packages, Version, bundle_versions, node_binaries, try_until, until,
};
use serde_json::{Value, json};

use super::nodes::{KERNEL_STAND_INS, add_group};
use super::recap::{changed_nothing, shows_a_token};

const MEMBER: &str = "cp1";
/// The host of the node n1.
const NODE: &str = "cp2";
const PASSWORD: &str = "wombat-pull-password";
const NESTED: &str = "[Service]
Environment=KHACTL_NODE_NESTED=1
ExecStartPre=/bin/sh -c 'mountpoint -q /proc/sys/kernel/panic || sh /root/stand-ins'
";
/// The fence command only creates this file on the member, and fails.
const FENCE_ASKED: &str = "/run/fence-asked";
/// Three times the delay before a fence.
const FIRMWARE: Duration = Duration::from_secs(45);
/// A container's network outlives its reboot. Stopping this unit cuts the node off from the member and the VIP, at the point of a shutdown
/// at which a machine loses its network. Starting it ends the cut.
const UPLINK: &str = "[Unit]
Before=network-online.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=-ip route del blackhole 10.77.0.11
ExecStart=-ip route del blackhole 10.77.0.100
ExecStop=ip route add blackhole 10.77.0.11
ExecStop=ip route add blackhole 10.77.0.100
";

#[test]
fn playbooks_and_units_run_nodes() {
    let hosts = Hosts::up("e2emanaged", 2);
    let vars = variables(&hosts);
    for host in [MEMBER, NODE] {
        nest(&hosts, host);
    }

    // A network in the Service range prevents a new cluster on a control-plane host, and is only a warning on a node.
    let second_network = |verb: &str| {
        hosts
            .sh(NODE, &format!("ip address {verb} 10.96.0.12/24 dev eth0"))
            .ok()
    };
    second_network("add");
    let refused = hosts.playbook("site", &hosts.inventory(&[MEMBER, NODE], &vars), &[]);
    assert!(
        !refused.is_ok() && refused.stdout.contains("BLOCKS  ranges"),
        "{refused}"
    );

    let inventory = hosts.inventory(&[MEMBER], &vars);
    add_group(&inventory, "khactl_managed_nodes", "n1");
    let printed = hosts.playbook("site", &inventory, &["-vvv"]).ok();
    assert!(printed.contains("KHA4312"), "{printed}");
    second_network("del");
    await_nodes(&hosts, &["cp1", "n1"]);
    assert!(!shows_a_token(&printed) && !printed.contains(PASSWORD));
    assert!(!shows_a_token(
        &hosts.sh(NODE, "journalctl --no-pager").ok()
    ));
    let again = hosts.playbook("site", &inventory, &[]).ok();
    assert!(changed_nothing(&again), "{again}");
    let checked = hosts.playbook("nodes", &inventory, &["--check"]).ok();
    assert!(changed_nothing(&checked), "{checked}");

    the_runtime_outlives_its_agent(&hosts, &inventory);
    a_plain_reboot_is_not_fenced(&hosts);
    both_units_can_reboot_their_host(&hosts);

    let leaving = ["-e", "khactl_leaving=n1"];
    hosts.playbook("remove_node", &inventory, &leaving).ok();
    await_nodes(&hosts, &["cp1"]);
    assert_is_no_node(&hosts, NODE);
    let again = hosts.playbook("remove_node", &inventory, &leaving).ok();
    assert!(changed_nothing(&again), "{again}");
    let into_pool = ["--limit", "n1", "-e", "khactl_pool=batch"];
    hosts.playbook("nodes", &inventory, &into_pool).ok();
    await_nodes(&hosts, &["cp1", "n1"]);
    let labeled = hosts.sh(MEMBER, "khactl kubectl get nodes -l tier=batch -o name");
    assert_eq!(labeled.ok().trim(), "node/n1");

    let really = ["-e", "khactl_really=rollout khactl_delete_backups=true"];
    hosts.playbook("reset", &inventory, &really).ok();
    for host in [MEMBER, NODE] {
        assert_is_no_node(&hosts, host);
    }
    hosts.sh(MEMBER, "test ! -e /etc/khactl/pull-files").ok();
}

fn the_runtime_outlives_its_agent(hosts: &Hosts, inventory: &Path) {
    let runtime = || ["containerd", "kubelet"].map(|binary| hosts.pid(NODE, binary));
    let before = runtime();
    let namespace = |pid: &str| hosts.sh(NODE, &format!("readlink /proc/{pid}/ns/mnt")).ok();
    for pid in &before {
        assert_eq!(namespace(pid), namespace("1"), "the unit has a sandbox");
    }
    for script in [
        "systemctl restart khanode",
        "dpkg --install /opt/khactl/release/*.deb",
    ] {
        let agent = hosts.pid(NODE, "khanode");
        hosts.sh(NODE, script).ok();
        assert_ne!(hosts.pid(NODE, "khanode"), agent, "{script}");
    }
    let message = hosts.sh(NODE, "dpkg --remove khactl 2>&1").ok();
    assert!(message.contains("remains a node"), "{message}");
    assert!(!hosts.sh(NODE, "pgrep -x khanode").is_ok());
    hosts
        .playbook("upgrade_agent", inventory, &["--limit", "n1"])
        .ok();
    hosts.sh(NODE, "systemctl is-active khanode").ok();
    await_nodes(hosts, &["cp1", "n1"]);
    assert_eq!(runtime(), before, "the runtime was restarted");
}

fn a_plain_reboot_is_not_fenced(hosts: &Hosts) {
    let succeeds = |host: &str, script: &str| hosts.sh(host, script).is_ok().then_some(());
    let fence = || succeeds(MEMBER, &format!("test -e {FENCE_ASKED}"));
    let connect = || {
        hosts.sh(NODE, "systemctl start uplink").ok();
        await_nodes(hosts, &["cp1", "n1"]);
    };
    connect();
    // The reboot may end the command's own session.
    let outcome = hosts.sh(NODE, "touch /run/khactl-test-boot; reboot");
    until(&format!("n1 has rebooted after {outcome}"), LONG, || {
        succeeds(NODE, "test ! -e /run/khactl-test-boot")
    });
    assert!(try_until(FIRMWARE, fence).is_none(), "a reboot was fenced");
    hosts.sh(MEMBER, "! ping -c 1 -W 1 10.77.0.12").ok();
    connect();
    hosts.step("a plain reboot was not fenced");

    // The control also shows that khanode's start has ended the grace.
    hosts.sh(NODE, "systemctl stop uplink").ok();
    until("the same cut without a reboot is fenced", FIRMWARE, fence);
    connect();
    // Later boots end the cut themselves.
    hosts
        .sh(NODE, "systemctl add-wants multi-user.target uplink.service")
        .ok();
}

fn both_units_can_reboot_their_host(hosts: &Hosts) {
    for (host, arguments) in [(NODE, "n1"), (MEMBER, "cp1 --accept-interruption")] {
        hosts.sh(host, "touch /run/khactl-test-boot").ok();
        let outcome = hosts.sh(MEMBER, &format!("khactl reboot {arguments}"));
        // The member's reboot ends the command's own session.
        assert!(host == MEMBER || outcome.is_ok(), "{outcome}");
        until(
            &format!("{host} has rebooted after {outcome}"),
            LONG,
            || {
                let rebooted = hosts.sh(host, "test ! -e /run/khactl-test-boot");
                rebooted.is_ok().then_some(())
            },
        );
        await_nodes(hosts, &["cp1", "n1"]);
    }
}

/// Waits until the cluster has exactly these nodes, all ready and uncordoned.
#[track_caller]
fn await_nodes(hosts: &Hosts, names: &[&str]) {
    until(&format!("the nodes are {names:?}, and ready"), LONG, || {
        let listed = hosts.sh(MEMBER, "khactl -o json node list");
        let listed: Value = serde_json::from_str(&listed.stdout).ok()?;
        let nodes = listed["nodes"].as_array()?;
        let ready = nodes.iter().all(|node| {
            names.iter().any(|name| node["name"] == *name)
                && node["state"] == "ready"
                && node["unschedulable"].as_bool() == Some(false)
        });
        (ready && nodes.len() == names.len()).then_some(())
    });
}

#[track_caller]
fn assert_is_no_node(hosts: &Hosts, host: &str) {
    let left = "pgrep -x -l 'kubelet|containerd'; ip -o link | grep kha-; nft list tables | grep khactl-pods; \
        find /etc/khactl/node /var/lib/khactl-node/pki /var/lib/khactl-node/bundles /var/lib/kubelet /opt/khactl/release \
        -type f 2>/dev/null; true";
    assert_eq!(hosts.sh(host, left).ok(), "", "left on {host}");
}

/// Must precede the installation, which starts khanode.
fn nest(hosts: &Hosts, host: &str) {
    hosts
        .sh(host, "mkdir /etc/systemd/system/khanode.service.d")
        .ok();
    let file = hosts.scratch().join("nested");
    for (text, path) in [
        (KERNEL_STAND_INS, "/root/stand-ins"),
        (UPLINK, "/etc/systemd/system/uplink.service"),
        (NESTED, "/etc/systemd/system/khanode.service.d/nested.conf"),
    ] {
        fs::write(&file, text).expect("a file");
        hosts.bring(host, &file, path);
    }
}

fn variables(hosts: &Hosts) -> Value {
    let bundle = node_binaries().join(format!("nodes-{}", bundle_versions().0));
    json!({
        "khactl_package": Packages::build(hosts.scratch(), Version::Current).deb,
        "khactl_nodes_enabled": true,
        "khactl_nodes_bundle_source": bundle,
        "khactl_nodes_packages": [],
        "khactl_metrics_server": false,
        "khactl_local_storage": false,
        "khactl_network_policy": false,
        "khactl_nodes_registries": {"registry.test": {"username": "ci", "password": PASSWORD}},
        "khactl_nodes_pools": {"batch": {"labels": {"tier": "batch"}}},
        "khactl_nodes_fencing": {"command": ["/bin/sh", "-c", format!("touch {FENCE_ASKED}; exit 1")], "startupGrace": "30s"},
        "khactl_spec": {"addons": {
            "coredns": {"enabled": false},
            "kubeProxy": {"enabled": false},
            "kubelet": {"config": {"cgroupsPerQOS": false, "enforceNodeAllocatable": ["none"]}},
        }},
    })
}
