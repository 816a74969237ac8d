//! Planned changes as Kubernetes clients see them: etcd's timing profile, and an API server that stops under a direct watch.
//! `e2e/monitoring` has the loss of a host.

use std::fs;

use khactl_tests::{Availability, Cluster, LONG, MayFail, SOON, SPEC, Writer, until};

const KUBECONFIG: &str = "/etc/khactl/kubeconfig";

#[test]
fn long_etcd_changes_its_profile_and_a_stopping_api_server_leaves_the_service_and_closes_its_watches()
 {
    let cluster = Cluster::up("e2eclients", 3);
    let availability = Availability::start(&cluster);
    let writer = Writer::start(&cluster);
    let fast = cluster.spec().yaml() + "    etcd: {profile: fast}\n";
    cluster.write("cp1", SPEC, &fast);
    let preflight = cluster.khactl("cp1", &["preflight", "-f", SPEC]).stdout;
    assert!(
        preflight.contains("etcd's fast profile") && preflight.contains("round trip"),
        "{preflight}"
    );
    let controllers = || {
        let hosts = cluster.names().into_iter();
        hosts
            .map(|host| cluster.component_pids(&host)["kube-controller-manager"].clone())
            .collect::<Vec<_>>()
    };
    let before = controllers();
    cluster.khactl("cp1", &["config", "apply", "-f", SPEC]).ok();
    until("the rollout is done", LONG, || {
        cluster
            .status("cp1")?
            .operations
            .into_iter()
            .find(|known| known.kind == "rollout" && known.state == "done")
    });
    for host in cluster.names() {
        let pid = cluster.component_pids(&host)["etcd"][0];
        let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
        assert!(
            arguments.contains("--heartbeat-interval=25\0--election-timeout=250\0"),
            "{arguments}"
        );
    }
    assert_eq!(controllers(), before);
    let timing = until("the status has measured every host", SOON, || {
        cluster
            .status("cp1")?
            .etcd_timing
            .filter(|timing| !timing.supports.is_empty())
    });
    assert!(
        timing.profile == "fast" && timing.fsync_p99_us > 0,
        "{timing:?}"
    );
    cluster.step(&format!("{timing:?}"));

    let endpoints = [
        "--kubeconfig",
        KUBECONFIG,
        "--server=https://10.77.0.12:6443",
        "get",
        "endpointslice/kubernetes",
        "--watch",
        "-o",
        "jsonpath={.endpoints[*].addresses[0]}{'\\n'}",
    ];
    let listed = cluster.start("client", "kubectl", &endpoints);
    assert!(listed.shows(SOON, |line| line == "10.77.0.11 10.77.0.12 10.77.0.13"));
    let direct = cluster.start(
        "client",
        "kubectl",
        &[
            "--kubeconfig",
            KUBECONFIG,
            "--server=https://10.77.0.11:6443",
            "get",
            "namespaces",
            "--watch",
        ],
    );
    assert!(direct.shows(SOON, |line| line.starts_with("default")));
    let withdrawals = || {
        fs::read_to_string(cluster.host("cp2").log_dir().join("khad.log"))
            .unwrap()
            .lines()
            .filter(|line| line.contains("is withdrawn") && line.contains("10.77.0.11"))
            .count()
    };
    let earlier = withdrawals();
    cluster
        .khactl("cp2", &["restart", "kube-apiserver", "--host", "cp1"])
        .ok();
    assert!(withdrawals() > earlier);
    assert!(listed.shows(SOON, |line| line == "10.77.0.12 10.77.0.13"));
    until("the API server is listed again", SOON, || {
        listed
            .lines()
            .last()
            .filter(|line| line.contains("10.77.0.11"))
            .map(drop)
    });
    let ended = direct.wait(SOON);
    assert!(ended.is_ok() && ended.stderr.is_empty(), "{ended}");
    let record = fs::read_to_string(
        cluster
            .host("cp1")
            .data_dir()
            .join("state/processes/kube-apiserver.json"),
    )
    .unwrap();
    assert!(!record.contains("signal 9"), "{record}");
    availability.assert("a rollout and a restart", MayFail::AT_MOVES);
    assert_eq!(writer.verify(&cluster).1, [""; 0]);
}
