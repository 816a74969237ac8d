//! A webhook and a metrics API that a Pod serves, and the autoscaler that depends on the latter.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use khactl_tests::{Cluster, LONG, SOON, binaries_dir, until};
use serde_json::Value;

use super::{LATE, apply, list};

const API_SERVICE: &str = "v1beta1.external.metrics.k8s.io";

/// The Pod runs the test's own binary from the node's file system. The APIService's Service is created later.
const EXTENSION: &str = "
apiVersion: v1
kind: Pod
metadata: {name: extension, namespace: default, labels: {app: extension}}
spec:
  nodeName: NODE_NAME
  volumes: [{name: host, hostPath: {path: /}}]
  containers:
  - name: extension
    image: localhost/busybox:lab
    command: [chroot, /host, /opt/khactl/bin/khactl-extension, /etc/khactl/tls.crt, /etc/khactl/tls.key]
    volumeMounts: [{name: host, mountPath: /host, readOnly: true}]
---
apiVersion: v1
kind: Service
metadata: {name: webhook, namespace: default}
spec: {selector: {app: extension}, ports: [{port: 443, targetPort: 8443}]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: extension}
webhooks:
- name: admit.lab.example
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 3
  rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [resourcequotas]}]
  clientConfig: {caBundle: CA_BUNDLE, service: {namespace: default, name: webhook, path: /admit}}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.external.metrics.k8s.io}
spec:
  group: external.metrics.k8s.io
  version: v1beta1
  groupPriorityMinimum: 100
  versionPriority: 100
  caBundle: CA_BUNDLE
  service: {namespace: default, name: metrics}
";

/// The queue's length is 30, so the autoscaler wants three replicas.
const AUTOSCALED: &str = "
apiVersion: v1
kind: Service
metadata: {name: metrics, namespace: default}
spec: {selector: {app: extension}, ports: [{port: 443, targetPort: 8443}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: consumer, namespace: default, labels: {tier: backend}}
spec:
  replicas: 1
  selector: {matchLabels: {app: consumer}}
  template:
    metadata: {labels: {app: consumer}}
    spec:
      containers: [{name: consumer, image: 'localhost/pause:lab'}]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: consumer, namespace: default}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: consumer}
  maxReplicas: 5
  metrics: [{type: External, external: {metric: {name: queue_length}, target: {type: AverageValue, averageValue: '10'}}}]
";

pub(crate) fn deploy(cluster: &Cluster, node: &str) {
    let binary = binaries_dir().join("khactl-extension");
    assert!(binary.is_file(), "{} is not built", binary.display());
    let create = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=extension \
        -addext subjectAltName=DNS:webhook.default.svc,DNS:metrics.default.svc \
        -keyout /etc/khactl/tls.key -out /etc/khactl/tls.crt";
    cluster
        .run(node, "openssl", &create.split(' ').collect::<Vec<_>>())
        .ok();
    let certificate =
        fs::read(cluster.host(node).etc_dir().join("tls.crt")).expect("a certificate");
    cluster.allow_privileged_pods();
    apply(
        cluster,
        "extension",
        &EXTENSION
            .replace("NODE_NAME", node)
            .replace("CA_BUNDLE", &STANDARD.encode(certificate)),
    );
}

/// The leader's findings about nodes, webhooks and aggregated APIs: the first only as an advisory.
fn findings(cluster: &Cluster) -> Option<[bool; 3]> {
    let status = cluster.status_json(&cluster.leader())?;
    let reports = |section: &str, words: [&str; 2]| {
        let mut entries = list(&status[section]).iter().map(Value::to_string);
        entries.any(|entry| words.iter().all(|word| entry.contains(word)))
    };
    Some([
        reports("advisories", [LATE, "KHA3210"]),
        reports("problems", [LATE, "KHA3202"]),
        reports("problems", [API_SERVICE, "KHA3200"]),
    ])
}

pub(crate) fn status_reports_what_is_unreachable(cluster: &Cluster) {
    until(
        "status reports the host that is no node, its webhook and the APIService",
        SOON,
        || (findings(cluster)? == [true; 3]).then_some(()),
    );
    cluster.step("status reports what the API servers cannot reach");
}

pub(crate) fn status_becomes_clear(cluster: &Cluster) {
    // A single scheduling delay is reported as KHA3005 for longer than `SOON`.
    until("status reports no problem", LONG, || {
        let healthy = cluster.leaders_status()?.problems.is_empty();
        (healthy && findings(cluster)? == [false; 3]).then_some(())
    });
    cluster.step("status is clear");
}

pub(crate) fn webhook_works_through_every_api_server(cluster: &Cluster) {
    for host in cluster.lab().hosts() {
        let server = format!("--server=https://{}:6443", host.address());
        let create = [&server, "create", "quota", "probe", "--dry-run=server"];
        let warning = format!("called from {}", host.address());
        until(&format!("{} calls the webhook", host.name()), SOON, || {
            let outcome = cluster.kubectl(&create);
            (outcome.is_ok() && outcome.stderr.contains(&warning)).then_some(())
        });
    }
    cluster.step("every API server calls the webhook");
}

pub(crate) fn autoscaler_scales_from_the_metrics_api(cluster: &Cluster) {
    apply(cluster, "autoscaled", AUTOSCALED);
    cluster.await_object(
        "three replicas are ready",
        &["deployment/consumer"],
        |deployment| deployment["status"]["readyReplicas"] == 3,
    );
    cluster.step("the autoscaler has scaled the Deployment from one replica to three");
}

/// A manual change to the autoscaled Deployment.
pub(crate) struct Drift {
    /// Changes with the replicas, even if the autoscaler restores them, and not with a label.
    generation: Value,
}

impl Drift {
    pub(crate) fn cause(cluster: &Cluster) -> Self {
        let generation = cluster.object(&["deployment/consumer"])["metadata"]["generation"].take();
        cluster
            .kubectl(&[
                "label",
                "--overwrite",
                "deployment/consumer",
                "tier=drifted",
            ])
            .ok();
        Self { generation }
    }

    pub(crate) fn await_repair_that_keeps_the_replicas(self, cluster: &Cluster) {
        let deployment = cluster.await_object(
            "the label is restored",
            &["deployment/consumer"],
            |deployment| deployment["metadata"]["labels"]["tier"] == "backend",
        );
        assert_eq!(deployment["spec"]["replicas"], 3);
        assert_eq!(deployment["metadata"]["generation"], self.generation);
        cluster.step("drift is repaired, and the autoscaler's replicas are untouched");
    }
}
