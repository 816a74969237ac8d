//! Polls the holder of a component's Lease from a surviving host, in a thread with one connection and that component's credentials.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Context;
use khactl_lab::LabHost;
use khactl_lab::measure::now_us;
use khactl_tests::{Api, HostNetwork, LONG, until};
use serde_json::Value;

/// The path inside the hosts.
const DATA_DIR: &str = "/var/lib/khactl";
/// Short compared with any takeover, and a negligible load for the API.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout of one poll. The next poll reconnects.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The holders of one Lease, one after the other.
#[derive(Debug)]
pub(crate) struct Holders {
    component: String,
    seen: Arc<Mutex<Vec<(u64, String)>>>,
    stopped: Arc<AtomicBool>,
    poller: Option<JoinHandle<anyhow::Result<()>>>,
}

impl Holders {
    /// Starts polling this component's Lease from a host.
    pub(crate) fn watch(host: &LabHost, component: &str) -> anyhow::Result<Self> {
        let path = host
            .data_dir()
            .join("pki")
            .join(component)
            .join("kubeconfig");
        let kubeconfig =
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        // The files that it names, as paths on the machine.
        let data_dir = host.data_dir();
        let kubeconfig = kubeconfig.replace(DATA_DIR, &data_dir.to_string_lossy());
        let mut api = Api::new(&kubeconfig)?;
        let network = HostNetwork::of(host)?;
        let seen = Arc::new(Mutex::new(Vec::new()));
        let stopped = Arc::new(AtomicBool::new(false));
        let path =
            format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{component}");
        let (shared, end) = (Arc::clone(&seen), Arc::clone(&stopped));
        let poller = thread::spawn(move || {
            network.enter()?;
            while !end.load(Ordering::Relaxed) {
                if let Some(holder) = poll(&mut api, &path) {
                    let mut seen = shared.lock().unwrap_or_else(PoisonError::into_inner);
                    if seen.last().is_none_or(|(_, last)| *last != holder) {
                        seen.push((now_us(), holder));
                    }
                }
                thread::sleep(POLL_INTERVAL);
            }
            Ok(())
        });
        Ok(Self {
            component: component.to_owned(),
            seen,
            stopped,
            poller: Some(poller),
        })
    }

    /// Waits until the Lease has a holder, and returns it.
    #[track_caller]
    pub(crate) fn holder(&self) -> String {
        until(&format!("a {} leads", self.component), LONG, || {
            let (_, holder) = self.seen().pop()?;
            (!holder.is_empty()).then_some(holder)
        })
    }

    /// Waits for another holder. Returns when it was first seen, in microseconds since boot.
    #[track_caller]
    pub(crate) fn another_at_us(&self, before: &str) -> u64 {
        until(&format!("another {} leads", self.component), LONG, || {
            let seen = self.seen();
            let after = seen.iter().rposition(|(_, holder)| holder == before)? + 1;
            seen[after..]
                .iter()
                .find(|(_, holder)| !holder.is_empty())
                .map(|(at_us, _)| *at_us)
        })
    }

    fn seen(&self) -> Vec<(u64, String)> {
        self.seen
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

impl Drop for Holders {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        if let Some(poller) = self.poller.take() {
            // A failure of the thread has already surfaced as a timeout.
            let _ = poller.join();
        }
    }
}

/// The holder's identity, empty if there is none; `None` if the request fails.
fn poll(api: &mut Api, path: &str) -> Option<String> {
    let answer = api.call("GET", path, "", TIMEOUT).ok()?;
    let lease: Value = serde_json::from_slice(&answer.body).ok()?;
    let held = || lease["spec"]["holderIdentity"].as_str();
    (answer.status == 200).then(|| held().unwrap_or_default().to_owned())
}
