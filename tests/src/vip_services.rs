//! What an outside client sees of a Service at the VIP.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use khactl_lab::{CLIENT, VIP};
use khactl_sys::clock::boottime;
use serde_json::json;

use crate::{Cluster, LONG, SOON, until};

const PAUSE: Duration = Duration::from_millis(20);
/// A request that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The requests that must succeed before and after a fault.
const SUCCESSES: usize = 25;
/// Longer than a lost node's Pod stays in its Service, unless `lostNodes` is `report`.
const SUCCESSES_AFTER_NODE_LOSS: usize = 300;

/// The requests of a client that opens a connection every 20 ms.
#[derive(Debug, Clone, Copy)]
pub struct VipTraffic {
    pub succeeded: usize,
    pub failed: usize,
    /// The slowest request that succeeded.
    pub slowest: Duration,
    /// The longest time without an answer.
    pub outage: Duration,
}

/// The name of the Pod that answers at port 80 of this address. Call it inside a host.
pub fn web_pod_at(address: IpAddr) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::new(address, 80), TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
    let mut page = String::new();
    stream.read_to_string(&mut page).ok()?;
    let name = page.lines().last()?;
    name.starts_with("web-").then(|| name.to_owned())
}

/// The spec with these `vip.servicePorts`.
pub fn with_service_ports(spec: &str, ports: &[u16]) -> String {
    let with_ports = format!("  vip:\n    servicePorts: {ports:?}\n");
    spec.replacen("  vip:\n", &with_ports, 1)
}

impl Cluster {
    /// Creates the Service `shop` of type `LoadBalancer`, on port 80 and with a Pod on each of n1 and n2.
    #[track_caller]
    pub fn deploy_shop(&self) {
        self.deploy_web_on(&["n1", "n2"]);
        self.create(&json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "shop"},
            "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80}]},
        }));
        self.await_shop();
    }

    /// Waits until every member has the backends of `shop`, and both of its Pods answer at the VIP.
    #[track_caller]
    pub fn await_shop(&self) {
        for host in self.names() {
            until(&format!("{host} has the Service's nodes"), LONG, || {
                let nodes = self.host_metric(&host, "khactl_service_nodes_up{port=\"80\"}");
                nodes.filter(|count| *count >= 2)
            });
        }
        for pod in ["web-n1", "web-n2"] {
            until(&format!("{pod} answers at the VIP"), LONG, || {
                let answered = self.inside(CLIENT, || web_pod_at(VIP.into()));
                answered.filter(|name| name == pod)
            });
        }
    }

    /// The value of a member's integer metric, which is named with its labels.
    pub fn host_metric(&self, host: &str, series: &str) -> Option<usize> {
        let arguments = ["-sm5", "--noproxy", "*", "127.0.0.1:9440/metrics"];
        let metrics = self.run(host, "curl", &arguments).stdout;
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
    }

    /// Requests `shop` before, during and after `work`.
    #[track_caller]
    pub fn shop_traffic_during(&self, work: impl FnOnce()) -> VipTraffic {
        self.shop_traffic(SUCCESSES, work)
    }

    /// Cuts the power of the VIP's holder, and returns its name. It stays off.
    #[track_caller]
    pub fn shop_traffic_at_holder_loss(&self) -> (String, VipTraffic) {
        let holder = self.holder();
        let traffic = self.shop_traffic_during(|| self.host(&holder).kill().expect("a power cut"));
        (holder, traffic)
    }

    /// Cuts the power of a node with one of the two Pods. It stays off.
    #[track_caller]
    pub fn shop_traffic_at_node_loss(&self, node: &str) -> VipTraffic {
        self.shop_traffic(SUCCESSES_AFTER_NODE_LOSS, || {
            self.host(node).kill().expect("a power cut");
        })
    }

    /// Each request has its own thread, so that one that hangs delays no other.
    #[track_caller]
    fn shop_traffic(&self, successes_after: usize, work: impl FnOnce()) -> VipTraffic {
        let (answers, failed, done) = (
            Mutex::new(Vec::new()),
            AtomicUsize::new(0),
            AtomicBool::new(false),
        );
        let request = || {
            let began = boottime();
            let answer = web_pod_at(VIP.into());
            let (ended, took) = (boottime(), boottime().saturating_sub(began));
            if answer.is_some() && took <= TIMEOUT {
                answers.lock().expect("no panic").push((ended, took));
            } else {
                failed.fetch_add(1, SeqCst);
            }
        };
        let count = || answers.lock().expect("no panic").len();
        let await_more = |more: usize| {
            let wanted = count() + more;
            until("the Service answers at the VIP", SOON, || {
                (count() >= wanted).then_some(())
            });
        };
        let client = || {
            thread::scope(|scope| {
                while !done.load(SeqCst) {
                    scope.spawn(request);
                    thread::sleep(PAUSE);
                }
            });
        };
        thread::scope(|scope| {
            let _stop = SetOnDrop(&done);
            scope.spawn(|| self.inside(CLIENT, client));
            await_more(SUCCESSES);
            work();
            await_more(successes_after);
        });
        let mut answers: Vec<(Duration, Duration)> = answers.into_inner().expect("no panic");
        answers.sort();
        let gaps = answers
            .windows(2)
            .map(|pair| pair[1].0.saturating_sub(pair[0].0));
        VipTraffic {
            succeeded: answers.len(),
            failed: failed.into_inner(),
            slowest: answers
                .iter()
                .map(|(_, took)| *took)
                .max()
                .unwrap_or_default(),
            outage: gaps.max().unwrap_or_default(),
        }
    }
}

/// Stops other threads, also if the test panics.
#[derive(Debug)]
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}
