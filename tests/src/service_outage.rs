//! How long a Service and the cluster's DNS fail after a node loses power, as a Pod on another node sees it.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use khactl_lab::BUSYBOX_IMAGE;
use khactl_lab::measure::{micros, now_us};
use serde_json::json;

use crate::availability::pod_clients::{get_page, resolve};
use crate::{Cluster, HostNetwork, LONG, SOON, until};

const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);
const DNS_PODS: [&str; 3] = [
    "pods",
    "--namespace=kube-system",
    "--selector=k8s-app=kube-dns",
];
const PAUSE: Duration = Duration::from_millis(50);
/// An outage has ended after this long without a failure. While it lasts, at least a third of the attempts fail.
const QUIET: Duration = Duration::from_secs(4);

/// The time from the power cut to the start of the last attempt that failed.
#[derive(Debug, Clone, Copy)]
pub struct Outage {
    /// When the power was cut, in microseconds since boot.
    pub cut_us: u64,
    pub service: Duration,
    pub dns: Duration,
}

impl Cluster {
    /// Creates the client Pods, and the Service `web` with a Pod `web-NODE` on each of these nodes, which serves its name.
    #[track_caller]
    pub fn deploy_web_on(&self, nodes: &[&str]) {
        self.deploy_client_pods();
        for node in nodes {
            let serve = "cd /tmp; hostname >index.html; exec httpd -f";
            self.create(&json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("web-{node}"), "labels": {"app": "web"}},
                "spec": {"nodeName": node, "containers": [{"name": "web", "image": BUSYBOX_IMAGE, "args": ["-c", serve]}]},
            }));
        }
        self.create(&json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
        }));
        self.await_client_pods(nodes);
    }

    #[track_caller]
    pub fn service_address(&self, name: &str) -> Ipv4Addr {
        let service = self.object(&["service", name]);
        let address = service["spec"]["clusterIP"].as_str().unwrap_or_default();
        address.parse().expect("an IPv4 Service")
    }

    /// Waits until the Service `web` leads from the client Pod on `from` to the Pod on `to`.
    #[track_caller]
    pub fn await_web(&self, from: &str, to: &str) {
        let url = format!("http://{}", self.service_address("web"));
        until(
            &format!("the Service leads from {from} to {to}"),
            LONG,
            || {
                self.get_from_pod(from, &url)
                    .filter(|page| page.ends_with(to))
            },
        );
    }

    /// The node of each CoreDNS replica, once there are two and both are ready.
    #[track_caller]
    pub fn dns_nodes(&self) -> Vec<String> {
        let pods = self.await_object("both CoreDNS replicas are ready", &DNS_PODS, |list| {
            let is_ready = |pod: &serde_json::Value| {
                let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
                pod["metadata"]["deletionTimestamp"].is_null()
                    && conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
            };
            let pods = list["items"].as_array();
            pods.is_some_and(|pods| pods.len() == 2 && pods.iter().all(is_ready))
        });
        let pods = pods["items"].as_array().into_iter().flatten();
        pods.filter_map(|pod| Some(pod["spec"]["nodeName"].as_str()?.to_owned()))
            .collect()
    }

    /// Moves one CoreDNS replica to this node, unless it has one.
    #[track_caller]
    pub fn place_dns_on(&self, node: &str) {
        let nodes = self.dns_nodes();
        if nodes.iter().any(|found| found == node) {
            return;
        }
        let others = format!("--selector=kubernetes.io/hostname!={node}");
        let replica = format!("--field-selector=spec.nodeName={}", nodes[0]);
        self.kubectl_until(&["cordon", &others], SOON);
        self.kubectl_until(&[&["delete", &replica][..], &DNS_PODS].concat(), SOON);
        let moved = self.dns_nodes();
        self.kubectl_until(&["uncordon", &others], SOON);
        assert!(moved.iter().any(|found| found == node), "{moved:?}");
    }

    /// Moves the VIP and the leaderships of the agents and etcd to the host that leads the controller managers, and returns it.
    #[track_caller]
    pub fn gather_roles(&self) -> String {
        let host = until("a controller manager leads", SOON, || {
            let lease = self.object(&["lease/kube-controller-manager", "--namespace=kube-system"]);
            let (host, _) = lease["spec"]["holderIdentity"].as_str()?.split_once('_')?;
            Some(host.to_owned())
        });
        for command in [
            ["vip", "transfer"],
            ["leader", "transfer"],
            ["etcd", "move-leader"],
        ] {
            until(&format!("{command:?} succeeds"), SOON, || {
                let outcome = self.khactl(&host, &[command[0], command[1], &host]);
                outcome.is_ok().then_some(())
            });
        }
        self.await_whole_lease(self.names().len());
        host
    }

    /// Runs `work` in the network namespace of a node's client Pod.
    #[track_caller]
    pub fn in_client_pod<T: Send>(&self, node: &str, work: impl FnOnce() -> T + Send) -> T {
        let pid = until("the client Pod runs", LONG, || self.client_pod(node));
        let network = HostNetwork::of_process(pid).expect("the Pod's network");
        let entered = || network.enter().map(|()| work()).expect("entered");
        thread::scope(|scope| scope.spawn(entered).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Cuts the power of `lost`, which has a Pod of `web` and gets one of CoreDNS, while a Pod on `from` uses both. The host stays off.
    #[track_caller]
    pub fn outage_after_power_loss(&self, from: &str, lost: &str) -> Outage {
        self.place_dns_on(lost);
        self.await_web(from, lost);
        let (web, cut_at) = (self.service_address("web"), now_us());
        let measure = |request: fn(Ipv4Addr) -> Result<()>, address: Ipv4Addr| {
            let last_us = self.in_client_pod(from, || last_failure_us(request, address));
            assert!(last_us > 0, "no request to {address} went to {lost}");
            Duration::from_micros(last_us.saturating_sub(cut_at))
        };
        thread::scope(|scope| {
            let service = scope.spawn(|| measure(get_page, web));
            let dns = scope.spawn(|| measure(resolve, DNS));
            self.host(lost).kill().expect("a power cut");
            Outage {
                cut_us: cut_at,
                service: service.join().expect("a measurement"),
                dns: dns.join().expect("a measurement"),
            }
        })
    }
}

/// Each attempt has its own thread, so that one that hangs delays no other. Returns 0 if none fails.
fn last_failure_us(request: fn(Ipv4Addr) -> Result<()>, address: Ipv4Addr) -> u64 {
    let (began_us, last_us) = (now_us(), AtomicU64::new(0));
    thread::scope(|scope| {
        while now_us() < began_us.max(last_us.load(SeqCst)) + micros(QUIET)
            && now_us() < began_us + micros(SOON)
        {
            scope.spawn(|| {
                let at_us = now_us();
                if request(address).is_err() {
                    last_us.fetch_max(at_us, SeqCst);
                }
            });
            thread::sleep(PAUSE);
        }
    });
    last_us.into_inner()
}
