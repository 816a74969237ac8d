//! What a Pod on cp1 sees of a node update and of a lost node. The figures depend on the machine, so they are only printed.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use khactl_lab::BUSYBOX_IMAGE;
use khactl_sys::clock::boottime;
use khactl_tests::{Cluster, SOON, SetOnDrop, get_page, until};
use serde_json::json;

const PAUSE: Duration = Duration::from_millis(100);
/// A recursive query for the A records of the headless Service `db`.
const QUERY: &[u8] =
    b"kh\x01\0\0\x01\0\0\0\0\0\0\x02db\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
/// So many answers in a row almost surely include one from each CoreDNS replica.
const ANSWERS: usize = 20;
/// The server starts slowly, and keeps serving until kube-proxy has learned of its termination.
const SERVE: &str =
    "trap 'sleep 5; exit' TERM; sleep 5; cd /tmp; hostname >index.html; httpd -f & wait";

/// Counts the failed requests to an application with three replicas and no disruption budget.
pub(super) fn print_failed_requests(cluster: &Cluster, update: impl FnOnce()) {
    let (web, stop) = (deploy_web(cluster), AtomicBool::new(false));
    let count = || {
        let (mut sent, mut failed) = (0_u32, 0_u32);
        while !stop.load(SeqCst) {
            sent += 1;
            failed += u32::from(get_page(web).is_err());
            thread::sleep(PAUSE);
        }
        cluster.step(&format!(
            "figure: the node update failed {failed} of {sent} requests to three replicas (goal: 0)"
        ));
    };
    thread::scope(|scope| {
        let _stop = SetOnDrop(&stop);
        scope.spawn(|| cluster.in_client_pod("cp1", count));
        update();
    });
    cluster.kubectl_until(&["delete", "--ignore-not-found", "deployment/web"], SOON);
}

fn deploy_web(cluster: &Cluster) -> Ipv4Addr {
    let labels = json!({"app": "web"});
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": labels, "ports": [{"port": 80}]},
    }));
    let apart = json!([{"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}}]);
    let probe = json!({"tcpSocket": {"port": 80}, "periodSeconds": 2, "timeoutSeconds": 5});
    cluster.create(&json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 3, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {
            "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": apart}},
            "containers": [{"name": "web", "image": BUSYBOX_IMAGE, "args": ["-c", SERVE], "readinessProbe": probe}],
        }}},
    }));
    cluster.await_object("three replicas are ready", &["deployment/web"], |found| {
        found["status"]["readyReplicas"] == 3
    });
    let web = cluster.service_address("web");
    cluster.in_client_pod("cp1", || {
        until("the Service answers", SOON, || get_page(web).ok());
    });
    web
}

/// `lose` cuts the power of the node of db-0, which has the address `pod`, and returns when the database answers again.
pub(super) fn print_recovery_times(cluster: &Cluster, pod: Ipv4Addr, lose: impl FnOnce()) {
    // khactl leaves a Service its last ready Pod until the fence, so this one gets the Pods of cp1 too.
    for pods in ["db-0", "--field-selector=spec.nodeName=cp1"] {
        cluster.kubectl_until(&["label", "--overwrite", "pod", pods, "peer=db"], SOON);
    }
    cluster.in_client_pod("cp1", || {
        until("DNS has db-0", SOON, || is_in_dns(pod)?.then_some(()));
    });
    let began = boottime();
    let elapsed = || boottime().saturating_sub(began);
    let watch_dns = || {
        let mut without = Vec::new();
        while without.len() < ANSWERS && elapsed() < SOON {
            match is_in_dns(pod) {
                Some(true) => without.clear(),
                Some(false) => without.push(elapsed()),
                None => {}
            }
            thread::sleep(PAUSE);
        }
        let took = match without.first() {
            Some(took) => format!("{took:.1?}"),
            None => format!("more than {SOON:?}"),
        };
        cluster.step(&format!(
            "figure: the headless Service dropped the lost Pod after {took} (goal: 5s)"
        ));
    };
    thread::scope(|scope| {
        scope.spawn(|| cluster.in_client_pod("cp1", watch_dns));
        lose();
        cluster.step(&format!(
            "figure: with the test's own CSI driver, PostgreSQL answered elsewhere {:.1?} after the power loss (goal: 40s)",
            elapsed()
        ));
    });
}

/// `None` without an answer.
fn is_in_dns(pod: Ipv4Addr) -> Option<bool> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.set_read_timeout(Some(PAUSE * 3)).ok()?;
    socket.send_to(QUERY, "10.96.0.10:53").ok()?;
    let mut answer = [0; 512];
    let length = socket.recv(&mut answer).ok()?;
    Some(answer[..length].windows(4).any(|part| part == pod.octets()))
}
