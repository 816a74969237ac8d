//! Every way to create a cluster gives the same settings.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use khactl_model::spec::{ClusterSpec, SAFE_DEFAULTS};
use khactl_tests::{Cluster, binaries_dir, built_bundle, bundle_versions, repository};
use serde_json::{Value, json};

/// Prints the flags of the control plane, without those that name the cluster.
const FLAGS: &str = r#"khactl -o json status |
  jq -r '.components[] | select(.name | test("^(etcd|kube-)")) | "\(.name) \(.pid)"' |
  while read -r name pid; do tr '\0' '\n' <"/proc/$pid/cmdline" | sed -n "s/^--/$name /p"; done |
  grep -v -e ' initial-cluster' -e ' cluster-name='"#;

#[derive(Debug, PartialEq)]
struct Settings {
    applied: Vec<&'static str>,
    flags: BTreeSet<String>,
}

/// `sh` runs a script on the first host.
fn settings(sh: impl Fn(&str) -> String) -> Settings {
    let spec = ClusterSpec::parse(&sh("khactl config show")).unwrap();
    let applied = SAFE_DEFAULTS.iter().filter(|it| it.is_applied(&spec));
    Settings {
        applied: applied.map(|default| default.name).collect(),
        flags: sh(FLAGS).lines().map(str::to_owned).collect(),
    }
}

#[test]
fn long_every_way_to_create_a_cluster_gives_the_same_settings() {
    let cluster = Cluster::boot_with_nodes("defaults", 1, 1, &built_bundle());
    let bundle = cluster.lab().bundle_inside().unwrap();
    let nodes = cluster.lab().node_bundle_inside().unwrap();
    let (version, _) = bundle_versions();
    let made = |way: &str, init: &dyn Fn()| {
        cluster.step(way);
        init();
        let found = settings(|script| cluster.sh("cp1", script));
        let reset = ["reset", "--yes", "--force", "--delete-backups"];
        cluster.khactl("cp1", &reset).ok();
        found
    };
    let mut expected = made("init --vip", &|| {
        let (bundle, nodes) = (bundle.display(), nodes.display());
        let options = format!("--nodes --bundle {bundle} --node-bundle {nodes}");
        cluster.sh("cp1", &format!("khactl init --vip 10.77.0.100 {options}"));
    });
    assert_eq!(expected.applied.len(), SAFE_DEFAULTS.len());
    for flag in [
        "kube-apiserver encryption-provider-config=",
        "kube-apiserver audit-log-path=",
        "kube-apiserver admission-control-config-file=",
        "kube-apiserver kubelet-certificate-authority=",
        "kube-apiserver goaway-chance=0.001",
        "kube-controller-manager kube-api-qps=200",
        "kube-scheduler profiling=false",
    ] {
        assert!(
            expected.flags.iter().any(|it| it.starts_with(flag)),
            "{flag}"
        );
    }

    let minimal = format!(
        "{}  nodes: {{bundle: {}}}\n",
        cluster.spec().yaml(),
        nodes.display()
    );
    let from_role = spec_of_the_role(&json!({
        "khactl_cluster_name": "prod",
        "khactl_vip_addresses": ["10.77.0.100/24"],
        "khactl_kubernetes_version": version,
        "khactl_bundle": bundle,
        "khactl_nodes_enabled": true,
        "khactl_nodes_bundle": nodes,
    }));
    for (way, spec) in [("a minimal spec", minimal), ("Ansible", from_role)] {
        let found = made(way, &|| drop(cluster.init_with("cp1", &spec).ok()));
        assert_eq!(found, expected, "{way}");
    }
    // Vagrant runs that role, and must not override a default.
    let vagrantfile = fs::read_to_string(repository().join("vagrant/Vagrantfile")).unwrap();
    assert!(!SAFE_DEFAULTS.iter().any(|it| vagrantfile.contains(it.name)));

    cluster.step("the lab, which has no image of the NetworkPolicy add-on");
    drop(cluster);
    let lab = CommandLineLab;
    CommandLineLab::run("up", &["--hosts", "1", "--nodes", "1"]);
    let found = settings(|script| CommandLineLab::run("exec", &["cp1", "--", "sh", "-c", script]));
    drop(lab);
    expected.applied.retain(|name| *name != "networkPolicy");
    assert_eq!(found, expected, "the lab");
}

/// Takes its lab down when it is dropped.
struct CommandLineLab;

impl CommandLineLab {
    fn command(verb: &str) -> Command {
        let mut command = Command::new(binaries_dir().join("khactl"));
        command.args(["lab", verb, "--name", "defaultslab"]);
        command
    }

    fn run(verb: &str, arguments: &[&str]) -> String {
        stdout(Self::command(verb).args(arguments))
    }
}

impl Drop for CommandLineLab {
    fn drop(&mut self) {
        let _ = Self::command("down").output();
    }
}

/// The spec that the Ansible role writes for a new cluster with these variables.
fn spec_of_the_role(variables: &Value) -> String {
    let directory = tempfile::tempdir().unwrap();
    let [playbook, spec] = ["play.yml", "spec"].map(|name| directory.path().join(name));
    let role = repository().join("ansible/roles/khactl");
    let play = json!([{
        "hosts": "localhost",
        "gather_facts": false,
        "environment": {"PATH": format!("{}:/usr/bin:/bin", binaries_dir().display())},
        "vars_files": [role.join("defaults/main.yml"), role.join("vars/main.yml")],
        "tasks": [
            {"set_fact": {"khactl_has": {"member": ""}}},
            {"import_tasks": role.join("tasks/kept_settings.yml")},
            {"copy": {"content": "{{ khactl_spec_text }}", "dest": spec}},
        ],
    }]);
    fs::write(&playbook, play.to_string()).unwrap();
    let mut ansible = Command::new(repository().join("scripts/harness/ansible"));
    stdout(
        ansible
            .arg("playbook")
            .arg(playbook)
            .args(["-e", &variables.to_string()]),
    );
    fs::read_to_string(spec).unwrap()
}

fn stdout(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}
