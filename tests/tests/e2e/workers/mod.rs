//! Real workloads on real kubelets: three control-plane hosts that are nodes too, two workers, and one cluster for all checks.
//! The join times and khad's memory are printed and not asserted, because they depend on the machine.

mod certificates;
mod dns;
pub(crate) mod extensions;
mod failures;
mod rollouts;
mod web;

use std::{fs, thread};

use khactl_lab::{ADDONS, CONTROL_PLANE_ROLE};
use khactl_tests::{Cluster, MayFail, by_tier};
use serde_json::Value;

/// Shorter than the defaults, which would make the test wait for minutes.
const SHORT_TIMES: &str = "    apiServer:
      extraArgs:
        default-unreachable-toleration-seconds: \"5\"
    controllerManager:
      extraArgs:
        node-monitor-grace-period: 25s
        node-monitor-period: 1s
        node-eviction-rate: \"2\"
        horizontal-pod-autoscaler-sync-period: 2s
";

/// The control-plane host that becomes a node last.
const LATE: &str = "cp3";

#[test]
fn workloads_run_on_workers_and_survive_lost_hosts() {
    let cluster = Cluster::boot_with_workers("workers", 3, 2);
    cluster.form_from(&format!("{}{SHORT_TIMES}{ADDONS}", cluster.spec().yaml()));

    let command = cluster.join_command("cp2");
    join(&cluster, &["w1"], &command);
    rollouts::deploy(&cluster);
    join(&cluster, &["w2", "cp1", "cp2"], &command);
    web::deploy(&cluster);
    cluster.deploy_client_pods();
    extensions::deploy(&cluster, "w1");

    certificates::are_approved_only_for_a_nodes_own_addresses(&cluster);
    certificates::of_clients_are_renewed(&cluster);
    web::is_found_by_dns_across_workers(&cluster);
    web::logs_and_port_forward_work(&cluster);

    extensions::status_reports_what_is_unreachable(&cluster);
    join(&cluster, &[LATE], &command);
    control_plane_nodes_are_tainted_and_have_their_own_address(&cluster);
    rollouts::status_reports_the_crash_loop(&cluster);
    extensions::webhook_works_through_every_api_server(&cluster);
    extensions::autoscaler_scales_from_the_metrics_api(&cluster);
    extensions::status_becomes_clear(&cluster);
    print_memory(&cluster);

    // The repair happens while the test waits for the node controller.
    let drift = extensions::Drift::cause(&cluster);
    cluster.await_client_pods(&["w1", "w2", "cp1", "cp2", LATE]);
    // The two hosts may run both CoreDNS Pods, which Kubernetes must then replace.
    let may_fail = MayFail {
        pod_outage: khactl_tests::LONG,
        ..MayFail::AT_FAILOVER
    };
    let lost = cluster.serves_during("the loss of two hosts", may_fail, || {
        failures::holder_and_worker_lose_power(&cluster)
    });
    drift.await_repair_that_keeps_the_replicas(&cluster);
    if by_tier(false, true, true) {
        failures::nodes_return(&cluster, &lost);
        certificates::a_self_signed_one_is_refused_and_reported(&cluster, "w1");
        dns::rollout_and_drain_finish_on_two_nodes_and_on_one(&cluster);
    }
}

/// Joins the hosts at the same time.
fn join(cluster: &Cluster, hosts: &[&str], command: &str) {
    thread::scope(|scope| {
        for host in hosts {
            scope.spawn(move || {
                let seconds = cluster.join_node(host, command).as_secs_f64();
                cluster.step(&format!(
                    "{host}: {seconds:.1} s from the join command to Ready"
                ));
            });
        }
    });
}

fn control_plane_nodes_are_tainted_and_have_their_own_address(cluster: &Cluster) {
    for host in cluster.lab().hosts() {
        let node = cluster.object(&["node", host.name()]);
        let taints = list(&node["spec"]["taints"]);
        assert!(
            taints
                .iter()
                .any(|taint| taint["key"] == CONTROL_PLANE_ROLE),
            "{node}"
        );
        assert_eq!(
            node["status"]["addresses"][0]["address"],
            host.address().to_string()
        );
    }
}

fn print_memory(cluster: &Cluster) {
    let leader = cluster.leader();
    for host in cluster.lab().hosts() {
        for khad in host.processes_named("khad") {
            let status =
                fs::read_to_string(format!("/proc/{}/status", khad.pid)).unwrap_or_default();
            let lines = status
                .lines()
                .filter(|line| line.starts_with("VmRSS") || line.starts_with("RssAnon"));
            let words: Vec<_> = lines.flat_map(str::split_whitespace).collect();
            cluster.step(&format!(
                "khad on {} (leader: {leader}): {}",
                host.name(),
                words.join(" ")
            ));
        }
    }
}

/// Stores a manifest in the cluster.
fn apply(cluster: &Cluster, name: &str, text: &str) {
    let file = format!("/etc/khactl/{name}.yaml");
    cluster.write("cp1", &file, text);
    cluster
        .khactl("cp1", &["manifests", "apply", name, "-f", &file])
        .ok();
}

/// The elements of an array; none if it is absent.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// One of an object's status conditions; null if it is absent.
fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    let conditions = list(&object["status"]["conditions"]);
    conditions
        .iter()
        .find(|found| found["type"] == kind)
        .unwrap_or(&Value::Null)
}
