//! Writers and watches in the lab's client, each with the times of its successes.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_tests::{Cluster, Extension, HostNetwork};

use super::ms_between;

pub(super) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    writers: u32,
    /// Between the starts of one writer's requests.
    period: Duration,
    timeout: Duration,
}

impl Pace {
    /// A write begins every 40 ms, and none waits for an earlier one. This measures when writes are possible again.
    pub(super) const INDEPENDENT: Self = Self {
        writers: 5,
        period: Duration::from_millis(200),
        timeout: Duration::from_millis(190),
    };
    /// One writer that waits for each answer, until client-go would close its connection.
    pub(super) const WAITING: Self = Self {
        writers: 1,
        period: Duration::from_millis(100),
        timeout: Duration::from_secs(45),
    };
    pub(super) const SATURATING: Self = Self {
        writers: 8,
        period: Duration::ZERO,
        timeout: Duration::from_secs(30),
    };
}

/// Its threads end soon after it is dropped. Times are microseconds since boot.
pub(super) struct Traffic(Arc<Mutex<Vec<u64>>>);

/// Records a success; returns false once the `Traffic` is dropped.
fn note(times: &Weak<Mutex<Vec<u64>>>) -> bool {
    times
        .upgrade()
        .map(|times| Traffic(times).times().push(now_us()))
        .is_some()
}

impl Traffic {
    /// Each writer updates a ConfigMap of its own, and reconnects after a failure.
    pub(super) fn writes(cluster: &Cluster, name: &str, server: SocketAddr, pace: Pace) -> Self {
        let times = Arc::default();
        for writer in 0..pace.writers {
            let (times, mut api) = (Arc::downgrade(&times), cluster.api().at(server));
            let network = HostNetwork::of(cluster.lab().client()).expect("the client is on");
            let name = format!("{name}-{writer}");
            thread::spawn(move || {
                network.enter().expect("entered");
                thread::sleep(pace.period * writer / pace.writers);
                while times.strong_count() > 0 {
                    let began_us = now_us();
                    let body = serde_json::json!({"metadata": {"name": name}, "data": {"at": began_us.to_string()}}).to_string();
                    match api
                        .call("PUT", &format!("{CONFIG_MAPS}/{name}"), &body, pace.timeout)
                        .map(|answer| answer.status)
                    {
                        Ok(200) if !note(&times) => return,
                        Ok(404) => drop(api.call("POST", CONFIG_MAPS, &body, pace.timeout)),
                        _ => {}
                    }
                    thread::sleep(
                        pace.period
                            .saturating_sub(Duration::from_micros(now_us() - began_us)),
                    );
                }
            });
        }
        Self(times)
    }

    /// One client that waits for each answer of a webhook or an aggregated API.
    pub(super) fn calls(cluster: &Cluster, extension: Extension, server: SocketAddr) -> Self {
        let times = Arc::default();
        let (weak, mut api) = (Arc::downgrade(&times), cluster.api().at(server));
        let network = HostNetwork::of(cluster.lab().client()).expect("the client is on");
        thread::spawn(move || {
            network.enter().expect("entered");
            while weak.strong_count() > 0 {
                if extension.works(&mut api) {
                    note(&weak);
                }
                thread::sleep(Pace::WAITING.period);
            }
        });
        Self(times)
    }

    /// An unmodified `kubectl get --watch-only`, restarted whenever it exits.
    pub(super) fn watch(cluster: &Cluster, server: SocketAddr) -> Self {
        let times = Arc::default();
        let (weak, client) = (Arc::downgrade(&times), cluster.lab().client().clone());
        thread::spawn(move || {
            while weak.strong_count() > 0 {
                let Ok(mut kubectl) = client.exec("kubectl") else {
                    return;
                };
                kubectl.args([
                    "--kubeconfig=/etc/khactl/kubeconfig",
                    "--cache-dir=/run/khactl/kube",
                    &format!("--server=https://{server}"),
                ]);
                kubectl
                    .args(["get", "configmaps", "--watch-only", "-o", "name"])
                    .stdout(Stdio::piped())
                    .stderr(Stdio::null());
                let Ok(mut child) = kubectl.spawn() else {
                    return;
                };
                let lines = child
                    .stdout
                    .take()
                    .into_iter()
                    .flat_map(|pipe| BufReader::new(pipe).lines().map_while(Result::ok));
                lines.take_while(|_| note(&weak)).for_each(drop);
                let _ended = (child.kill(), child.wait());
            }
        });
        Self(times)
    }

    fn times(&self) -> MutexGuard<'_, Vec<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn count(&self) -> usize {
        self.times().len()
    }

    /// Whether it has had a few successes after that time.
    pub(super) fn flows_after(&self, from_us: u64) -> bool {
        self.times()
            .iter()
            .rev()
            .nth(10)
            .is_some_and(|at_us| *at_us > from_us)
    }

    /// The longest time between two successes, the second of which came after `from_us`.
    pub(super) fn longest_gap_ms(&self, from_us: u64) -> f64 {
        let times = self.times();
        let gaps = times.windows(2).filter(|pair| pair[1] > from_us);
        gaps.map(|pair| ms_between(pair[0], pair[1]))
            .fold(0.0, f64::max)
    }
}
