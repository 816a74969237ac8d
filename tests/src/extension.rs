//! A webhook and an aggregated API with two replicas, to which the API servers keep their connections.

use std::fs;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use khactl_lab::{BUSYBOX_IMAGE, CLIENT};
use serde_json::json;

use crate::{Api, Cluster, SOON, until};

/// client-go closes a connection that has been silent for this long.
const WAITING_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Debug, Clone, Copy)]
pub enum Extension {
    Webhook,
    AggregatedApi,
}

impl Extension {
    /// Sends one request that needs this extension, and waits for the answer.
    pub fn works(self, api: &mut Api) -> bool {
        let answer = match self {
            Self::Webhook => {
                let path = "/api/v1/namespaces/default/resourcequotas?dryRun=All";
                api.call(
                    "POST",
                    path,
                    r#"{"metadata": {"name": "probe"}}"#,
                    WAITING_TIMEOUT,
                )
            }
            Self::AggregatedApi => api.call(
                "GET",
                "/apis/external.metrics.k8s.io/v1beta1",
                "",
                WAITING_TIMEOUT,
            ),
        };
        answer.is_ok_and(|answer| answer.status < 300)
    }
}

impl Cluster {
    /// Starts the replicas anew, so that every API server has its connections to the one on `first`.
    /// They run a copy of `binary`, because a release build does not include `khactl-extension`.
    #[track_caller]
    pub fn deploy_extension_on(&self, binary: &Path, first: &str, second: &str) {
        assert!(binary.is_file(), "{} is not built", binary.display());
        let file = |host: &str, name: &str| self.host(host).etc_dir().join(name);
        if !file(CLIENT, "tls.crt").exists() {
            self.sh(
                CLIENT,
                "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=extension \
                 -addext subjectAltName=DNS:extension.default.svc -keyout /etc/khactl/tls.key -out /etc/khactl/tls.crt",
            );
            self.register_extension(
                &STANDARD.encode(fs::read(file(CLIENT, "tls.crt")).expect("a certificate")),
            );
        }
        self.allow_privileged_pods();
        self.kubectl_until(&["delete", "pods", "--selector=app=extension"], SOON);
        for node in [first, second] {
            for name in ["tls.crt", "tls.key"] {
                fs::copy(file(CLIENT, name), file(node, name)).expect("a copy");
            }
            // A replica on a lost host may still run its copy.
            if !file(node, "extension").exists() {
                fs::copy(binary, file(node, "extension")).expect("a copy");
            }
            let name = format!("extension-{node}");
            self.create(&json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "extension"}},
                "spec": {
                    "nodeName": node, "terminationGracePeriodSeconds": 1,
                    "volumes": [{"name": "host", "hostPath": {"path": "/"}}],
                    "containers": [{
                        "name": "extension", "image": BUSYBOX_IMAGE,
                        "command": ["chroot", "/host", "/etc/khactl/extension", "/etc/khactl/tls.crt", "/etc/khactl/tls.key"],
                        "volumeMounts": [{"name": "host", "mountPath": "/host", "readOnly": true}],
                    }],
                },
            }));
            self.kubectl_until(&["wait", "pod", &name, "--for=condition=Ready"], SOON);
            self.await_extension();
        }
    }

    /// Waits until both extensions work through every API server.
    #[track_caller]
    fn await_extension(&self) {
        for host in self.lab().hosts() {
            let mut api = self.api().at((host.address(), 6443).into());
            self.inside(CLIENT, || {
                until("the extension works", SOON, || {
                    (Extension::Webhook.works(&mut api) && Extension::AggregatedApi.works(&mut api))
                        .then_some(())
                });
            });
        }
    }

    #[track_caller]
    fn register_extension(&self, ca: &str) {
        self.create(&json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "extension"},
            "spec": {"selector": {"app": "extension"}, "ports": [{"port": 443, "targetPort": 8443}]},
        }));
        self.create(&json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "extension"},
            "webhooks": [{
                "name": "admit.lab.example", "admissionReviewVersions": ["v1"], "sideEffects": "None",
                "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["resourcequotas"]}],
                "clientConfig": {"caBundle": ca, "service": {"namespace": "default", "name": "extension", "path": "/admit"}},
            }],
        }));
        self.create(&json!({
            "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": "v1beta1.external.metrics.k8s.io"},
            "spec": {
                "group": "external.metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
                "caBundle": ca, "service": {"namespace": "default", "name": "extension"},
            },
        }));
    }
}
