//! A client Pod on every node. The test enters its namespaces directly, which works while the API is down.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use khactl_lab::{BUSYBOX_IMAGE, LabHost};
use khactl_sys::clock::boottime;
use serde_json::json;

use crate::{Cluster, HostNetwork, LONG, SOON, until};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// kube-proxy picks an API server at random. With three, the chance that one gets none of these watches is below 1 in 100,000.
const WATCHES: usize = 30;
/// After this silence, client-go's HTTP/2 ping fails.
const PING_TIMEOUT: Duration = Duration::from_secs(45);
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) fn client_pod(node: &LabHost) -> Option<u32> {
    Some(node.processes_named("tail").first()?.pid)
}

impl Cluster {
    /// Creates the client Pods. They share their host's PID namespace, so the lab lists their processes.
    #[track_caller]
    pub fn deploy_client_pods(&self) {
        self.allow_privileged_pods();
        let labels = json!({"app": "client"});
        self.create(&json!({
            "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "client"},
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {
                "hostPID": true,
                "tolerations": [{"operator": "Exists"}],
                "containers": [{"name": "client", "image": BUSYBOX_IMAGE, "command": ["tail", "-f", "/dev/null"]}],
            }}},
        }));
    }

    /// Waits until these nodes run their client Pod, and so take part in the availability check.
    #[track_caller]
    pub fn await_client_pods(&self, nodes: &[&str]) {
        for node in nodes {
            until(&format!("{node} runs its client Pod"), LONG, || {
                self.client_pod(node)
            });
        }
    }

    /// The process of a node's client Pod, while it runs.
    pub fn client_pod(&self, node: &str) -> Option<u32> {
        client_pod(self.host(node))
    }

    /// Tries once to get a URL, with the network and the DNS configuration of a node's client Pod.
    pub fn get_from_pod(&self, node: &str, url: &str) -> Option<String> {
        let pid = self.client_pod(node)?.to_string();
        let answer = Command::new("timeout")
            .args(["3", "nsenter", "--target", &pid, "--net", "--mount"])
            .args(["--", "/bin/wget", "-qO-", url])
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .output()
            .ok()?;
        let text = String::from_utf8_lossy(&answer.stdout);
        answer.status.success().then(|| text.trim().to_owned())
    }

    /// Opens watches from a node's client Pod through the `kubernetes` Service, cuts the power of `lost`, and changes the watched
    /// object. Returns the time from the power cut until every watch has the change.
    #[track_caller]
    pub fn pod_watch_silence(&self, node: &str, lost: &str) -> Duration {
        let names = self.names();
        let slice = ["endpointslice/kubernetes"];
        self.await_object("every API server is behind the Service", &slice, |found| {
            found["endpoints"].as_array().map(Vec::len) == Some(names.len())
        });
        let rule = format!("--to-destination {}:", self.host(lost).address());
        until("kube-proxy uses the API server", SOON, || {
            self.sh(node, "iptables-save -t nat").find(&rule)
        });
        let name = format!("watched-{}", boottime().as_millis());
        self.put(&name);
        let pid = until("the client Pod runs", LONG, || self.client_pod(node));
        let pod = HostNetwork::of_process(pid).expect("the Pod's network");
        let service = self.api().at(SocketAddr::from(([10, 96, 0, 1], 443)));
        let path = format!("{CONFIG_MAPS}?watch=1&fieldSelector=metadata.name={name}");
        let (opened, open) = mpsc::sync_channel(WATCHES);
        // Returns when the change arrived, and whether that took a new connection.
        let watch = || {
            pod.enter().expect("entered");
            let mut first = until("a watch opens", SOON, || {
                let mut lines = service.stream(&path, PING_TIMEOUT).ok()?;
                lines.any(|line| line.contains("ADDED")).then_some(lines)
            });
            opened.send(()).expect("the test waits");
            let is_change = |line: String| line.contains("after-the-loss");
            let reconnects = !first.any(is_change);
            if reconnects {
                until("the watch has the change", SOON, || {
                    let mut lines = service.stream(&path, PING_TIMEOUT).ok()?;
                    lines.any(is_change).then_some(())
                });
            }
            (boottime(), reconnects)
        };
        thread::scope(|scope| {
            let watches = [(); WATCHES].map(|()| scope.spawn(watch));
            for _ in &watches {
                open.recv_timeout(SOON).expect("an open watch");
            }
            let lost_at = boottime();
            self.host(lost).kill().expect("a power cut");
            self.change_watched(&name);
            let seen = watches.map(|watch| watch.join().expect("a watch"));
            assert!(
                seen.iter().any(|(_, reconnected)| *reconnected),
                "no watch used {lost}"
            );
            let newest = seen.iter().map(|(at, _)| *at).max();
            newest.unwrap_or_default().saturating_sub(lost_at)
        })
    }

    fn change_watched(&self, name: &str) {
        let path = format!("{CONFIG_MAPS}/{name}");
        let body =
            json!({"metadata": {"name": name}, "data": {"written": "after-the-loss"}}).to_string();
        self.inside("client", || {
            let (mut api, deadline) = (self.api(), boottime() + SOON);
            // The pauses of `until` would count as silence.
            while !api
                .call("PUT", &path, &body, WRITE_TIMEOUT)
                .is_ok_and(|answer| answer.status == 200)
            {
                assert!(boottime() < deadline, "the API accepts no write");
                thread::sleep(Duration::from_millis(20));
            }
        });
    }
}
