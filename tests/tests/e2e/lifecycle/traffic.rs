//! What must not notice an upgrade or a rotation: a Pod on a worker, a writer, a watcher and the VIP.

use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_lab::oracle::Oracle;
use khactl_lab::{BUSYBOX_IMAGE, VIP};
use khactl_tests::{Cluster, MayFail, SOON, Watch, Writer, until};

use super::kubectl;

pub(crate) struct Traffic<'a> {
    cluster: &'a Cluster,
    oracle: Oracle,
    pod: String,
}

fn pod(cluster: &Cluster) -> String {
    kubectl(
        cluster,
        "get pod app -o=jsonpath={.metadata.uid}/{.status.containerStatuses[0].containerID}/{.status.containerStatuses[0].restartCount}",
    )
}

impl<'a> Traffic<'a> {
    /// Joins the worker, and starts the Pod on it.
    pub(crate) fn prepare(cluster: &'a Cluster) -> Self {
        cluster.join_node("w1", &cluster.join_command("cp1"));
        let image = format!("--image={BUSYBOX_IMAGE}");
        cluster.kubectl_until(
            &[
                "run",
                "app",
                &image,
                "--",
                "-c",
                "echo started; exec sleep 86400",
            ],
            SOON,
        );
        cluster.deploy_client_pods();
        cluster.await_client_pods(&["w1"]);
        kubectl(cluster, "wait pod/app --for=condition=Ready");
        Self {
            cluster,
            oracle: Oracle::start(cluster.lab(), &[VIP.into()]).unwrap(),
            pod: pod(cluster),
        }
    }

    /// Runs `work` under the availability check for planned work, and a new writer and watcher, which use the client's present kubeconfig.
    pub(crate) fn during<T>(&self, what: &str, work: impl FnOnce() -> T) -> T {
        let cluster = self.cluster;
        let (writer, watch) = (
            Writer::start_with(cluster, &["--every-ms", "100"]),
            Watch::start(cluster, &[]),
        );
        writer.await_writes(5);
        let from_us = now_us();
        let outcome = cluster.serves_during(what, MayFail::AT_MOVES, work);
        let to_us = now_us();
        writer.await_writes(5);

        let samples = writer.samples();
        let acknowledged: Vec<_> = samples.iter().filter(|sample| sample.ok).collect();
        let names: Vec<_> = acknowledged
            .iter()
            .map(|sample| sample.name.as_str())
            .collect();
        assert!(names.len() >= 10);
        until("the watcher has seen every write", SOON, || {
            watch.missing(&names).is_empty().then_some(())
        });
        assert_eq!(writer.verify(cluster).1, [""; 0], "{what} has lost writes");

        let (from, to) = (Duration::from_micros(from_us), Duration::from_micros(to_us));
        let answers = self.oracle.answers().unwrap();
        assert!(
            answers.between(from, to).next().is_some(),
            "the oracle saw no holder"
        );
        assert!(
            answers.overlaps(from, to).is_empty(),
            "{what}: two hosts held the VIP"
        );
        assert_eq!(pod(cluster), self.pod, "{what} has restarted the Pod");
        outcome
    }

    /// The API server and the kubelet accept each other's certificates.
    pub(crate) fn assert_logs(&self) {
        assert_eq!(kubectl(self.cluster, "logs app").trim(), "started");
    }
}
