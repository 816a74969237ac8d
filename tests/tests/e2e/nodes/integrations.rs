//! Drop-ins, runtime handlers and network plug-ins, installed the way their tools do it.

use khactl_lab::BUSYBOX_IMAGE;
use khactl_model::status::Problem;
use khactl_tests::{Cluster, LONG, SOON, built_bundle, until};
use serde_json::{Value, json};

use super::{await_no_operation, kubectl};

const NODE: &str = "n1";
const DROP_INS: &str = "/etc/containerd/conf.d";
const LIST: &str = "/etc/cni/net.d/10-khactl.conflist";
const LEFTOVER: &str = "/etc/cni/net.d/05-leftover.conflist";
/// Like crun or gVisor, it keeps its containers where runc does not look.
const RUNTIME: &str = r#"#!/bin/sh
[ "$1" != --root ] || shift 2
exec runc --root /run/second "$@""#;
const HANDLER: &str = r#"version = 2
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.second]
runtime_type = "io.containerd.runc.v2"
options = {BinaryName = "/opt/second"}"#;

#[test]
fn long_runtime_handlers_and_network_plugins_attach_at_the_standard_paths() {
    let cluster = Cluster::boot_with_nodes("nodestools", 1, 1, &built_bundle());
    let before = cluster.node_sections("controlPlane: none, containerd: {standardPaths: false}");
    cluster.form_from(&(cluster.spec().yaml() + &before));
    put(
        &cluster,
        NODE,
        &format!("{DROP_INS}/50-second.toml"),
        HANDLER,
    );
    put(&cluster, NODE, "/opt/second", RUNTIME);
    put(&cluster, NODE, LEFTOVER, &network("leftover").to_string());
    cluster.join_nodes();

    let sections = cluster.node_sections("controlPlane: none, containerd: {standardPaths: true}");
    the_spec_turns_the_files_on(&cluster, &sections);
    a_plugin_is_chained(&cluster);
    a_broken_drop_in_is_named(&cluster);
    damage_waits_for_a_request(&cluster, &sections);
    reset_removes_only_khanodes_files(&cluster);
    another_network_gets_the_pod_range(&cluster);
}

fn put(cluster: &Cluster, host: &str, path: &str, text: &str) {
    let write =
        format!("install -D /dev/stdin {path}.new <<'END'\n{text}\nEND\nmv {path}.new {path}");
    cluster.sh(host, &write);
}

fn network(name: &str) -> Value {
    json!({"cniVersion": "0.4.0", "name": name, "plugins": [
        {"type": "bridge", "ipam": {"type": "host-local", "subnet": "192.168.77.0/24"}},
    ]})
}

/// The problems and advisories with this code.
fn findings(cluster: &Cluster, code: &str) -> Option<Vec<Problem>> {
    let status = cluster.leaders_status()?;
    let all = status.problems.into_iter().chain(status.advisories);
    Some(all.filter(|found| found.code == code).collect())
}

pub(super) fn await_finding(cluster: &Cluster, code: &str, words: &str) -> Problem {
    let found = until(&format!("{code} names {words}"), LONG, || {
        let mut all = findings(cluster, code)?.into_iter();
        all.find(|found| found.text.contains(words))
    });
    cluster.step(&format!("{code}: {}", found.text));
    found
}

pub(super) fn await_no_finding(cluster: &Cluster, code: &str) {
    until(&format!("{code} ends"), LONG, || {
        findings(cluster, code).filter(Vec::is_empty)
    });
}

fn pids(cluster: &Cluster, name: &str) -> Vec<u32> {
    let found = cluster.host(NODE).processes_named(name);
    found.iter().map(|one| one.pid).collect()
}

/// A server has a child process while it answers.
fn await_servers(cluster: &Cluster, count: usize) -> Vec<u32> {
    until(&format!("{count} servers run"), SOON, || {
        Some(pids(cluster, "httpd")).filter(|found| found.len() == count)
    })
}

/// The process `httpd` in a Pod of the second handler. The lab finds only processes of the host's PID namespace.
fn start_web(cluster: &Cluster, name: &str, port: u16) {
    cluster.allow_privileged_pods();
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"nodeName": NODE, "runtimeClassName": "second", "hostPID": true, "terminationGracePeriodSeconds": 1, "containers": [{
            "name": "web", "image": BUSYBOX_IMAGE, "command": ["httpd", "-f", "-h", "/etc"],
            "ports": [{"containerPort": 80, "hostPort": port}],
        }]},
    }));
    await_web(cluster, name, port);
}

fn await_web(cluster: &Cluster, name: &str, port: u16) {
    let url = format!("http://{}:{port}/hostname", cluster.host(NODE).address());
    until(&format!("{name} answers"), LONG, || {
        let page = cluster.run("client", "curl", &["-sm3", "--noproxy", "*", &url]);
        page.stdout.find(name)
    });
}

fn the_spec_turns_the_files_on(cluster: &Cluster, sections: &str) {
    cluster.deploy_client_pods();
    let client = until("the client Pod runs", LONG, || cluster.client_pod(NODE));
    await_finding(cluster, "KHA4844", "50-second.toml");
    cluster.sh(
        NODE,
        "if grep second /var/lib/khactl-node/containerd.toml; then false; fi",
    );

    cluster.apply_with(sections);
    await_finding(cluster, "KHA4842", LEFTOVER);
    await_no_operation(cluster);
    cluster.await_nodes(&[NODE]);
    cluster.create(&json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "second"}, "handler": "second"}));
    start_web(cluster, "first", 8080);
    assert_eq!(cluster.sh(NODE, "ls /run/second | wc -l"), "2");
    kubectl(cluster, "wait pod first --for=condition=Ready");
    let address = kubectl(cluster, "get pod first -o=jsonpath={.status.podIP}");
    assert!(address.starts_with("10.244."), "{address}");
    assert_eq!(cluster.client_pod(NODE), Some(client));
    until("the earlier Pod reaches the new one", SOON, || {
        cluster.get_from_pod(NODE, &format!("http://{address}/hostname"))
    });
    assert!(
        cluster
            .sh(NODE, "cat /etc/crictl.yaml")
            .contains("containerd.sock")
    );
    cluster.step("a Pod runs with the drop-in's handler, and an earlier one has kept its network");
}

fn a_plugin_is_chained(cluster: &Cluster) {
    cluster.sh(
        NODE,
        &format!("rm {LEFTOVER}; cp /opt/khactl/node/cni/tuning /opt/cni/bin"),
    );
    let mut list: Value = serde_json::from_str(&cluster.sh(NODE, &format!("cat {LIST}"))).unwrap();
    let tuning = json!({"type": "tuning", "sysctl": {"net.ipv4.tcp_keepalive_time": "1234"}});
    list["plugins"].as_array_mut().unwrap().push(tuning);
    put(cluster, NODE, LIST, &list.to_string());
    let await_chain = |file: &str| {
        until(&format!("{file} has the plug-in"), SOON, || {
            cluster.run(NODE, "cat", &[file]).stdout.find("tuning")
        })
    };
    await_chain("/var/lib/khactl-node/cni-chained/10-khactl.conflist");
    await_no_finding(cluster, "KHA4842");

    cluster.sh(NODE, &format!("rm {LIST}; nft flush ruleset"));
    await_chain(LIST);
    await_web(cluster, "first", 8080);
    start_web(cluster, "chained", 8081);
    let value = kubectl(
        cluster,
        "exec chained -- cat /proc/sys/net/ipv4/tcp_keepalive_time",
    );
    assert_eq!(value, "1234");
    cluster.step("the chained plug-in runs, also after a repair of the list and the host ports");
}

fn a_broken_drop_in_is_named(cluster: &Cluster) {
    let servers = await_servers(cluster, 2);
    let invalid =
        "[plugins.\"io.containerd.grpc.v1.cri\".containerd]\ndefault_runtime_name = \"missing\"";
    put(
        cluster,
        NODE,
        &format!("{DROP_INS}/10-invalid.toml"),
        invalid,
    );
    put(
        cluster,
        NODE,
        &format!("{DROP_INS}/20-cut.toml"),
        "[plugins",
    );
    await_finding(cluster, "KHA4840", "10-invalid.toml");
    await_finding(cluster, "KHA4840", "20-cut.toml");
    start_web(cluster, "beside", 8082);
    assert_eq!(findings(cluster, "KHA4840").unwrap().len(), 2);
    cluster.sh(
        NODE,
        &format!("rm {DROP_INS}/10-invalid.toml {DROP_INS}/20-cut.toml"),
    );
    await_no_finding(cluster, "KHA4840");

    // NVIDIA's installer restarts containerd that way, and its Pod sees only /run/containerd.
    let signaled = pids(cluster, "containerd");
    let pid = r"ss -Hxlp src /run/khactl-node/containerd.sock | grep -oP -m1 'pid=\K\d+'";
    cluster.sh(NODE, &format!("kill -HUP $({pid})"));
    let call = "/var/lib/khactl-node/bin/ctr --connect-timeout 1s version && test ! -L /run/containerd/containerd.sock";
    until(
        "a new containerd answers at the standard socket",
        SOON,
        || {
            (pids(cluster, "containerd") != signaled
                && cluster.run(NODE, "sh", &["-c", call]).is_ok())
            .then_some(())
        },
    );
    let running = pids(cluster, "httpd");
    assert!(
        servers.iter().all(|pid| running.contains(pid)),
        "a container has restarted"
    );
    cluster.step("no broken drop-in and no signal has restarted a container");
}

fn damage_waits_for_a_request(cluster: &Cluster, sections: &str) {
    cluster.apply_with(&format!("{sections}  repair: {{automatic: false}}\n"));
    until("the node has the setting", SOON, || {
        let stored = cluster.sh(NODE, "cat /var/lib/khactl-node/*.json");
        stored.find(r#""automatic_repair":false"#)
    });
    let (servers, namespaces) = (await_servers(cluster, 3), cluster.sh(NODE, "ls /run/netns"));
    cluster.sh(
        NODE,
        "rm /var/lib/khactl-node/containerd/io.containerd.metadata.v1.bolt/meta.db",
    );
    let problem = await_finding(cluster, "KHA4213", "spec.repair.automatic");
    assert_eq!(pids(cluster, "httpd"), servers);

    cluster.sh(NODE, problem.advice.split('`').nth(1).unwrap());
    until("the old containers have stopped", LONG, || {
        let running = pids(cluster, "httpd");
        servers
            .iter()
            .all(|pid| !running.contains(pid))
            .then_some(())
    });
    await_web(cluster, "chained", 8081);
    cluster.await_nodes(&[NODE]);
    await_no_finding(cluster, "KHA4213");
    let present = cluster.sh(NODE, "ls /run/netns");
    assert!(
        !namespaces.is_empty() && namespaces.lines().all(|name| !present.contains(name)),
        "{present}"
    );
    cluster.step("the advised command has rebuilt containerd's state");
}

fn reset_removes_only_khanodes_files(cluster: &Cluster) {
    for host in [NODE, "cp1"] {
        cluster.khactl(host, &["reset", "--yes", "--force"]).ok();
    }
    assert!(pids(cluster, "httpd").is_empty());
    let paths = format!(
        "{DROP_INS} /etc/cni/net.d /opt/cni/bin /run/netns /run/containerd /run/second /etc/crictl.yaml"
    );
    let left = cluster.sh(
        NODE,
        &format!("find {paths} -maxdepth 1 ! -type d 2>/dev/null || true"),
    );
    assert_eq!(
        left,
        format!("{DROP_INS}/50-second.toml\n/opt/cni/bin/tuning")
    );
}

fn another_network_gets_the_pod_range(cluster: &Cluster) {
    let sections = cluster.node_sections("controlPlane: schedulable, network: none");
    cluster
        .init_with("cp1", &(cluster.spec().yaml() + &sections))
        .ok();
    cluster.client_kubeconfig("cp1");
    let published = kubectl(
        cluster,
        "get -n kube-system configmap kubeadm-config -o=jsonpath={.data}",
    );
    assert!(
        published.contains("podSubnet: 10.244.0.0/16"),
        "{published}"
    );
    assert!(
        !kubectl(cluster, "get clusterrolebindings -o name").contains("kubeadm:node-autoapprove")
    );

    put(
        cluster,
        "cp1",
        "/etc/cni/net.d/own.conflist",
        &network("own").to_string(),
    );
    await_finding(cluster, "KHA4843", "192.168.77.");
    cluster.join_command("cp1");
    assert_eq!(findings(cluster, "KHA3213"), Some(Vec::new()));
    cluster.step("the set of the first worker token has taken the pod range over");
}
