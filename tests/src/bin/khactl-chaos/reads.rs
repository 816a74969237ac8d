//! Detects stale reads. One thread updates a ConfigMap through the VIP, and one per host reads it from that host's API server.
//! A read is stale if it returns an older version than one that was acknowledged before the read began.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use khactl_lab::VIP;
use khactl_lab::measure::now_us;
use khactl_tests::{Api, Cluster, HostNetwork};
use serde_json::{Value, json};

const NAME: &str = "chaos-register";
const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-public/configmaps";
const INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Shared {
    stopped: AtomicBool,
    /// The highest `resourceVersion` that was acknowledged.
    acknowledged: AtomicU64,
    reads: AtomicU64,
    stale: Mutex<Vec<String>>,
}

/// The running threads.
pub(crate) struct Reads {
    shared: Arc<Shared>,
    /// When each thread's last successful call began, in microseconds since boot.
    successes: Vec<(String, Arc<AtomicU64>)>,
    threads: Vec<JoinHandle<()>>,
}

impl Reads {
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        let metadata = json!({"name": NAME, "namespace": "kube-public"});
        let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
        cluster.create(&object);
        let kubeconfig = fs::read_to_string(cluster.host("client").etc_dir().join("kubeconfig"))?;
        let mut reads = Self {
            shared: Arc::default(),
            successes: Vec::new(),
            threads: Vec::new(),
        };
        let mut api = Api::new(&kubeconfig)?;
        reads.repeat(cluster, "a write through the VIP", move |shared| {
            object["data"] = json!({"at": now_us().to_string()});
            let (path, body) = (format!("{CONFIG_MAPS}/{NAME}"), object.to_string());
            let version = version(&call(&mut api, "PUT", &path, &body)?)?;
            shared.acknowledged.fetch_max(version, SeqCst);
            Some(())
        })?;
        for host in cluster.lab().hosts() {
            let direct =
                kubeconfig.replace(&format!("//{VIP}:"), &format!("//{}:", host.address()));
            let (mut api, name, mut lists) = (Api::new(&direct)?, host.name().to_owned(), false);
            reads.repeat(cluster, &format!("a read from {name}"), move |shared| {
                let floor = shared.acknowledged.load(SeqCst);
                // An API server answers a list from its watch cache, and a get from etcd.
                lists = !lists;
                let found = read(&mut api, lists)?;
                shared.reads.fetch_add(1, SeqCst);
                if found < floor {
                    let text =
                        format!("{name} returned version {found} after {floor} was acknowledged");
                    shared
                        .stale
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push(text);
                }
                Some(())
            })?;
        }
        Ok(reads)
    }

    /// A kind of call that has not succeeded since then.
    pub(crate) fn failing_since(&self, since_us: u64) -> Option<&str> {
        let mut successes = self.successes.iter();
        let (what, _) = successes.find(|(_, at_us)| at_us.load(SeqCst) < since_us)?;
        Some(what)
    }

    pub(crate) fn count(&self) -> u64 {
        self.shared.reads.load(SeqCst)
    }

    /// The stale reads since the last call.
    pub(crate) fn take_stale(&self) -> Vec<String> {
        std::mem::take(
            &mut self
                .shared
                .stale
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    fn repeat(
        &mut self,
        cluster: &Cluster,
        what: &str,
        mut attempt: impl FnMut(&Shared) -> Option<()> + Send + 'static,
    ) -> Result<()> {
        let network = HostNetwork::of(cluster.host("client"))?;
        let (shared, success) = (Arc::clone(&self.shared), Arc::new(AtomicU64::new(0)));
        self.successes.push((what.to_owned(), Arc::clone(&success)));
        self.threads.push(thread::spawn(move || {
            network.enter().expect("the client's network namespace");
            while !shared.stopped.load(SeqCst) {
                let began_us = now_us();
                if attempt(&shared).is_some() {
                    success.store(began_us, SeqCst);
                }
                thread::sleep(INTERVAL);
            }
        }));
        Ok(())
    }
}

impl Drop for Reads {
    fn drop(&mut self) {
        self.shared.stopped.store(true, SeqCst);
        for thread in self.threads.drain(..) {
            // A thread that panicked has printed why.
            let _ = thread.join();
        }
    }
}

/// The version that an API server returns; 0 if it says that the object does not exist.
fn read(api: &mut Api, lists: bool) -> Option<u64> {
    let object = if lists {
        let path = format!("{CONFIG_MAPS}?fieldSelector=metadata.name%3D{NAME}");
        call(api, "GET", &path, "")?["items"][0].clone()
    } else {
        call(api, "GET", &format!("{CONFIG_MAPS}/{NAME}"), "")?
    };
    Some(version(&object).unwrap_or(0))
}

/// `None` unless the API server gave a definite answer.
fn call(api: &mut Api, method: &str, path: &str, body: &str) -> Option<Value> {
    let answer = api.call(method, path, body, TIMEOUT).ok()?;
    [200, 404].contains(&answer.status).then_some(())?;
    serde_json::from_slice(&answer.body).ok()
}

fn version(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}
