//! A node pulls from Debian's `docker-registry` through tinyproxy. Only the proxy's host resolves the registries' names.

use std::fs;

use khactl_tests::{
    Cluster, LONG, Outcome, Running, SOON, SPEC, built_bundle, fetched, node_binaries, repository,
    until,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{await_no_operation, khactl, kubectl};

const PRIVATE: &str = "registry.test:5000/app";
/// Only its mirror has it, as `hub/mirrored`.
const MIRRORED: &str = "public.test/mirrored";
/// Every password contains it.
const CANARY: &str = "c4nary";
const FILES: [&str; 6] = [
    "ca.crt",
    "client.crt",
    "client.key",
    "ann.password",
    "bob.password",
    "eve.password",
];

/// What registries.sh serves on the lab's client.
struct Site<'a> {
    cluster: &'a Cluster,
    address: String,
    _servers: Running,
    directory: TempDir,
}

/// cp2 stays idle until the restore.
#[test]
fn long_a_node_pulls_from_private_registries_through_a_proxy() {
    let cluster = Cluster::boot_with_nodes("nodespull", 2, 1, &built_bundle());
    let site = Site::start(&cluster);
    a_generated_spec_has_the_shells_proxy(&cluster);
    cluster
        .init_with("cp1", &site.spec("first.test"))
        .refused_with("KHA4800");
    for name in FILES {
        site.provide(name, name);
    }
    cluster.write("cp1", "ann.password", "c4nary-wrong");
    cluster.init_with("cp1", &site.spec("first.test")).ok();
    cluster.client_kubeconfig("cp1");
    cluster.join_nodes();
    cluster.deploy_client_pods();
    let pod = until("the client Pod runs", LONG, || cluster.client_pod("n1"));

    site.assert_pulls("mirrored", MIRRORED);
    assert!(site.file("5001.log").contains("/v2/hub/mirrored/blobs/"));
    a_changed_password_applies(&site);
    wrong_files_are_refused(&site);
    settings_that_fail_are_refused(&site);
    the_operators_files_apply_and_stay(&site);

    cluster.sh("cp1", &format!("cd /etc/khactl; rm {}", FILES.join(" ")));
    khactl(&cluster, "certs rotate-ca sealing-key").ok();
    await_no_operation(&cluster);
    site.assert_files_are_stored("cp1", "rotated");
    no_secret_shows(&cluster);

    let archive = site.directory.path().join("archive").display().to_string();
    khactl(
        &cluster,
        &format!("backup create --unencrypted --out {archive}"),
    )
    .ok();
    khactl(&cluster, &format!("backup restore {archive} --yes")).ok();
    site.assert_files_are_stored("cp1", "in-place");
    cluster.host("cp1").kill().expect("a power cut");
    a_restore_warns_about_another_spec(&site, &archive);
    cluster
        .khactl("cp2", &["backup", "restore", &archive, "--yes"])
        .ok();
    site.assert_files_are_stored("cp2", "clean-host");
    assert_eq!(cluster.client_pod("n1"), Some(pod));

    cluster.write("cp2", SPEC, &spec_with(&cluster, ""));
    cluster
        .khactl("cp2", &["config", "apply", "--yes", "-f", SPEC])
        .ok();
    until("n1 keeps no login or key", SOON, || {
        files_with_secrets(&cluster).is_empty().then_some(())
    });
}

impl<'a> Site<'a> {
    fn start(cluster: &'a Cluster) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let address = cluster.host("client").address().to_string();
        cluster.sh(
            "client",
            &format!("echo '{address} registry.test mirror.test' >>/etc/hosts"),
        );
        let paths = [
            repository().join("tests/tests/e2e/nodes/registries.sh"),
            fetched("scripts/fetch/tool", "registry"),
            directory.path().to_owned(),
            node_binaries().join("images/busybox.tar"),
        ]
        .map(|path| path.display().to_string());
        let [script, tools, files, image] = paths.each_ref().map(String::as_str);
        let servers = cluster.start("client", "bash", &[script, tools, files, &address, image]);
        assert!(
            servers.shows(SOON, |line| line == "ready"),
            "{}",
            servers.wait(SOON)
        );
        Self {
            cluster,
            address,
            _servers: servers,
            directory,
        }
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).expect("a file of the site")
    }

    /// Copies a file of the site to cp1's /etc/khactl.
    fn provide(&self, name: &str, copy: &str) {
        self.cluster.write("cp1", copy, &self.file(name));
    }

    /// `marker` is an entry of `noProxy`, which shows when the node has this spec.
    fn spec(&self, marker: &str) -> String {
        let path = |name: &str| format!("/etc/khactl/{name}");
        let registries = json!({
            "registry.test:5000": {
                "caFile": path("ca.crt"), "certFile": path("client.crt"), "keyFile": path("client.key"),
                "username": "ann", "passwordFile": path("ann.password"),
            },
            "public.test": {"mirrors": ["https://mirror.test:5001/v2/hub"]},
            "mirror.test:5001": {"caFile": path("ca.crt"), "username": "bob", "passwordFile": path("bob.password")},
        });
        let proxy = json!({
            "https": format!("http://{}:3128", self.address), "noProxy": [self.address, marker],
            "username": "eve", "passwordFile": path("eve.password"),
        });
        spec_with(
            self.cluster,
            &format!(", registries: {registries}, proxy: {proxy}"),
        )
    }

    fn apply(&self, host: &str, marker: &str) -> Outcome {
        self.cluster.write(host, SPEC, &self.spec(marker));
        self.cluster
            .khactl(host, &["config", "apply", "--yes", "-f", SPEC])
    }

    fn run_pod(&self, name: &str, image: &str) {
        self.cluster.create(&json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"restartPolicy": "Never", "containers": [
                {"name": "app", "image": image, "imagePullPolicy": "Always", "command": ["true"]},
            ]},
        }));
    }

    fn assert_pulls(&self, name: &str, image: &str) {
        self.run_pod(name, image);
        let pod = format!("pod/{name}");
        let what = format!("n1 pulls {image} for {pod}");
        self.cluster
            .await_object(&what, &[&pod], |pod| pod["status"]["phase"] == "Succeeded");
        self.cluster.step(&what);
    }

    /// `host` lacks the files. The leader sends the marker only with what it has unsealed.
    fn assert_files_are_stored(&self, host: &str, marker: &str) {
        let printed = self.apply(host, marker).ok();
        assert!(
            printed.contains("the stored content stays") && !printed.contains("filesId"),
            "{printed}"
        );
        let check =
            format!("grep -qa ',{marker},.*10.244.0.0/16' /proc/$(pgrep -x containerd)/environ");
        await_on_node(self.cluster, "containerd has the new noProxy", &check);
        self.assert_pulls(&format!("private-{marker}"), PRIVATE);
        self.assert_pulls(&format!("mirrored-{marker}"), MIRRORED);
    }
}

fn spec_with(cluster: &Cluster, fields: &str) -> String {
    cluster.spec().yaml() + &cluster.node_sections(&format!("controlPlane: none{fields}"))
}

fn await_on_node(cluster: &Cluster, what: &str, script: &str) {
    until(what, SOON, || {
        let outcome = cluster.run("n1", "sh", &["-c", script]);
        outcome.is_ok().then_some(())
    });
}

fn a_generated_spec_has_the_shells_proxy(cluster: &Cluster) {
    let printed = cluster.sh(
        "cp1",
        "https_proxy=http://eve:c4nary@proxy.test:3128 khactl config init --vip 10.77.0.100/24 --nodes 2>&1",
    );
    for part in ["https: \"http://proxy.test:3128\"", "passwordFile"] {
        assert!(
            printed.contains(part) && !printed.contains(CANARY),
            "{printed}"
        );
    }
}

fn a_changed_password_applies(site: &Site<'_>) {
    let cluster = site.cluster;
    site.run_pod("denied", PRIVATE);
    cluster.await_object("the registry refuses", &["pod/denied"], |pod| {
        pod["status"].to_string().contains("401 Unauthorized")
    });
    kubectl(cluster, "delete pod/denied");

    let changed_paths = || {
        let printed: Value =
            serde_json::from_str(&site.apply("cp1", "first.test").ok()).expect("JSON");
        let changes = printed["changes"].as_array().expect("a list").iter();
        changes
            .map(|change| change["path"].clone())
            .collect::<Vec<_>>()
    };
    let operations = || cluster.await_leaders_status().operations.len();
    let before = operations();
    assert!(changed_paths().is_empty());
    site.provide("ann.password", "ann.password");
    assert_eq!(changed_paths(), ["spec.nodes.filesId"]);
    site.assert_pulls("private", PRIVATE);
    assert!(
        site.file("proxy.log")
            .contains("CONNECT registry.test:5000")
    );

    let is_wrong = "grep -q c4nary-wrong /var/lib/khactl-node/containerd.toml";
    khactl(cluster, "config rollback 1").ok();
    await_on_node(cluster, "the earlier password returns", is_wrong);
    assert_eq!(changed_paths(), ["spec.nodes.filesId"]);
    await_on_node(cluster, "it is replaced again", &format!("! {is_wrong}"));
    assert_eq!(operations(), before, "a change began a rollout");
}

fn wrong_files_are_refused(site: &Site<'_>) {
    for (name, wrong, cause) in [
        ("client.key", "server.key", "is not the key"),
        ("ca.crt", "ann.password", "contains no certificate"),
        ("ca.crt", "ca.key", "contains a private key"),
    ] {
        site.provide(wrong, name);
        let refusal = site.apply("cp1", "first.test").refused_with("KHA4800");
        assert!(
            refusal.wrong.contains(cause) && !refusal.wrong.contains(CANARY),
            "{refusal:?}"
        );
        site.provide(name, name);
    }
}

fn settings_that_fail_are_refused(site: &Site<'_>) {
    let cluster = site.cluster;
    let history = khactl(cluster, "config history").ok();
    let assert_refused = |outcome: Outcome, cause: &str| {
        let refusal = outcome.refused_with("KHA4800");
        assert!(
            refusal.wrong.contains(cause) && !refusal.wrong.contains(CANARY),
            "{refusal:?}"
        );
    };
    for (name, wrong, cause) in [
        (
            "ann.password",
            "bob.password",
            "registry.test:5000: it rejects the login",
        ),
        (
            "bob.password",
            "ann.password",
            "mirror.test:5001: it rejects the login",
        ),
        (
            "eve.password",
            "bob.password",
            "the proxy rejects the login",
        ),
        ("ca.crt", "client.crt", "is not signed by caFile"),
    ] {
        site.provide(wrong, name);
        assert_refused(site.apply("cp1", "first.test"), cause);
        site.provide(name, name);
    }
    let apply = |spec: &str, flags: &str| {
        cluster.write("cp1", SPEC, spec);
        khactl(cluster, &format!("config apply -f {SPEC}{flags}"))
    };
    let spec = site.spec("first.test");
    let closed_port = spec.replace(":3128", ":3129");
    assert_refused(apply(&closed_port, ""), "cannot connect to the proxy");
    apply(&closed_port, " --dry-run --skip-registry-check").ok();
    let printed = apply(&spec.replace(":5001", ":5003"), " --dry-run").ok();
    assert!(
        printed.contains("mirror.test:5003 could not be checked"),
        "{printed}"
    );
    // The correct settings are tried with success.
    let printed = apply(&site.spec("second.test"), " --dry-run").ok();
    for server in ["registry.test:5000", "mirror.test:5001"] {
        assert!(
            !printed.contains(&format!("{server} could not")),
            "{printed}"
        );
    }
    assert_eq!(khactl(cluster, "config history").ok(), history);
}

/// Without `--yes`, a restore stops after its warnings.
fn a_restore_warns_about_another_spec(site: &Site<'_>, archive: &str) {
    let cluster = site.cluster;
    let assert_warns = |spec: &str, parts: &[&str]| {
        cluster.write("cp2", SPEC, spec);
        let script = format!("khactl backup restore {archive} -f {SPEC} </dev/null 2>&1 || true");
        let printed = cluster.sh("cp2", &script);
        assert!(
            parts.iter().all(|part| printed.contains(part)) && !printed.contains(CANARY),
            "{printed}"
        );
    };
    assert_warns(
        &spec_with(cluster, ", containerd: {standardPaths: true}"),
        &[
            "drops spec.nodes.proxy",
            "loses the stored content",
            "are drained",
        ],
    );
    cluster.write("cp2", "ann.password", "c4nary-outdated");
    assert_warns(
        &site.spec("rotated"),
        &["ann.password differs from the stored content"],
    );
    cluster.sh("cp2", "rm /etc/khactl/ann.password");
}

fn the_operators_files_apply_and_stay(site: &Site<'_>) {
    let (cluster, registry) = (site.cluster, format!("{}:5002", site.address));
    let ca = site.directory.path().join("ca.crt");
    cluster.sh(
        "n1",
        &format!(
            "mkdir -p /etc/containerd/certs.d; cd /etc/containerd/certs.d; install -D {} {registry}/ca.crt
             mkdir public.test; echo '# own' >public.test/hosts.toml",
            ca.display()
        ),
    );
    let has_conflict = |expected: bool| {
        cluster.await_status("the conflict is reported while it lasts", |status| {
            status.problems.iter().any(|one| one.code == "KHA4803") == expected
        });
    };
    has_conflict(true);
    site.assert_pulls("direct", &format!("{registry}/app"));
    assert!(!site.file("proxy.log").contains(&registry));
    cluster.sh(
        "n1",
        &format!(
            "cd /etc/containerd/certs.d; rm public.test/hosts.toml; test -s {registry}/ca.crt"
        ),
    );
    has_conflict(false);
}

/// The mode and name of each of n1's files that has a password or the client's key.
fn files_with_secrets(cluster: &Cluster) -> String {
    let script = "cd /var/lib/khactl-node
        { grep -rsl -e c4nary -e 'PRIVATE KEY' *.json *.toml registries processes /var/log/khactl || true; } | sort | xargs -r stat -c '%a %n'";
    cluster.run("n1", "sh", &["-c", script]).stdout
}

fn no_secret_shows(cluster: &Cluster) {
    let script = "cd $(mktemp -d -p /run/khactl); khactl support-bundle --out bundle.tar.gz >&2; tar -xzOf bundle.tar.gz
        khactl config show; khactl config history; khactl -o json status || true; khactl -o json node list";
    let printed = cluster.sh("cp1", script);
    assert!(printed.contains("registry.test:5000") && !printed.contains(CANARY));
    // The Raft log is among these files.
    let found = cluster.run(
        "cp1",
        "grep",
        &["-rl", CANARY, "/var/lib/khactl", "/var/log/khactl"],
    );
    assert_eq!(found.stdout, "");
    assert_eq!(
        files_with_secrets(cluster),
        "600 containerd.toml\n600 node.json\n600 registries/registry.test:5000/khactl-client.cert"
    );
}
