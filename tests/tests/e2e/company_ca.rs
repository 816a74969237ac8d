//! A cluster on a company's intermediate CA, with a kubeadm worker and a managed node. cp2 stays idle until the restore.

use khactl_lab::{LabOptions, VIP};
use khactl_tests::{Cluster, LONG, Outcome, SPEC, built_bundle, node_lab, until};

use crate::lifecycle::rotation::{kubelet_gets_new_certificates, kubelet_trusts_both};

const FUNCTIONS: &str = include_str!("company_ca.sh");
const PERMITTED: &str = "DNS:{localhost,kubernetes,kubernetes.default,kubernetes.default.svc,cluster.local,cp1,cp2,w1,n1} \
    IP:{10,127}.0.0.0/255.0.0.0 IP:::1/ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff IP:fd00::/ff00::";
const SERVING: &str =
    "  servingCertificates: {names: [w1, n1], addresses: [10.77.0.0/24, 'fd00::/8']}\n";
const INSTALL: &str = "certs rotate-ca kubernetes --yes --certificate";

/// The cluster, and the company's files in a directory that every host sees.
pub(crate) struct Company {
    pub(crate) cluster: Cluster,
    files: tempfile::TempDir,
}

#[test]
fn long_a_company_ca_survives_joins_a_rotation_and_a_restore() {
    let bundle = built_bundle();
    let options = LabOptions {
        workers: 1,
        ..node_lab(2, 1, &bundle)
    };
    let company = Company::new(Cluster::boot_lab("companyca", &bundle, options));
    let cluster = &company.cluster;
    let nodes = cluster.lab().node_bundle_inside().expect("a node bundle");
    let sections = format!(
        "  nodes: {{bundle: {}, network: none, controlPlane: none}}\n{SERVING}",
        nodes.display()
    );
    let spec = cluster.spec().yaml() + &sections;

    cluster.step("init takes an RSA key and an unordered chain");
    cluster.write("cp1", SPEC, &spec);
    company.sh("cp1", "company");
    let init = |key| {
        company.khactl(
            "cp1",
            &format!("init -f {SPEC} --ca-certificate first.pem --ca-key {key}"),
        )
    };
    init("sibling.key").refused_with("KHA2716");
    init("first.key").ok();
    cluster.await_problem("KHA3309");
    cluster.await_status("the missing name constraints are reported", |status| {
        status
            .advisories
            .iter()
            .any(|found| found.code == "KHA3310")
    });
    cluster.sh("w1", &cluster.join_command("cp1"));
    cluster.sh("n1", &cluster.node_join_command());
    company.assert_trust("cp1", "first");

    company.request_second();
    company.rotate();
    let excluded = format!(
        "{}    apiServer: {{extraSans: [mail.example]}}\n{sections}",
        cluster.spec().yaml()
    );
    cluster.write("cp1", SPEC, &excluded);
    company
        .khactl("cp1", &format!("config apply -f {SPEC}"))
        .refused_with("KHA2717");

    cluster.step("a clean host restores the cluster with its chain");
    cluster.put("kept");
    company.khactl("cp1", "certs csr kubernetes").ok();
    company
        .khactl("cp1", "backup create --unencrypted --out $PWD/archive")
        .ok();
    cluster.host("cp1").kill().expect("a power cut");
    company
        .khactl("cp2", "backup restore $PWD/archive --yes")
        .ok();
    cluster.await_ready(1);
    cluster.assert_there(&["kept"]);
    company.assert_trust("cp2", "second");

    cluster.step("the pending key that the lost host has had is discarded");
    company
        .khactl("cp2", "certs csr kubernetes")
        .refused_with("KHA2712");
    company.await_no_operation();
    company.khactl("cp2", "certs rotate-ca sealing-key").ok();
    company
        .khactl("cp2", &format!("{INSTALL} first.pem"))
        .refused_with("KHA2718");

    cluster.step("name constraints do not make the backup unusable");
    company.khactl("cp2", "reset --yes --force").ok();
    cluster.write("cp2", SPEC, &excluded);
    let restore = format!("backup restore $PWD/archive --yes -f {SPEC}");
    company.khactl("cp2", &restore).refused_with("KHA2717");
    company
        .khactl("cp2", &format!("{restore} --self-signed"))
        .ok();
    cluster.client_kubeconfig("cp2");
    cluster.assert_there(&["kept"]);
}

#[test]
fn long_an_expired_intermediate_is_replaced_in_a_cluster_and_in_its_backup() {
    let bundle = built_bundle();
    let company = Company::new(Cluster::boot_lab(
        "expiredca",
        &bundle,
        node_lab(2, 0, &bundle),
    ));
    let cluster = &company.cluster;
    let run = |host: &str, line: &str| {
        company.khactl(host, line).ok();
    };
    let await_api = |host: &str| {
        cluster.await_ready(1);
        cluster.client_kubeconfig(host);
    };
    cluster.write("cp1", SPEC, &cluster.spec().yaml());
    company.sh("cp1", "company; expiring first 90");
    run(
        "cp1",
        &format!("init -f {SPEC} --ca-certificate first.pem --ca-key first.key"),
    );
    await_api("cp1");
    cluster.put("kept");
    run("cp1", "backup create --unencrypted --out $PWD/archive");
    until("the intermediate expires", LONG, || {
        let answer = company.sh("cp1", "openssl x509 -in first.crt -checkend 0 || true");
        answer.contains("will expire").then_some(())
    });

    cluster.step("the running cluster gets a new intermediate");
    company.sh(
        "cp1",
        "khactl certs csr kubernetes >second.csr; intermediate second 700",
    );
    run("cp1", &format!("{INSTALL} second.pem"));
    await_api("cp1");
    let chain = company.sh("cp1", "cat second.crt issuing.crt root.crt");
    cluster.await_object(
        "the controller manager publishes the new chain",
        &["configmap/kube-root-ca.crt"],
        |found| found["data"]["ca.crt"].as_str().map(str::trim) == Some(chain.as_str()),
    );
    cluster.assert_there(&["kept"]);

    cluster.step("the backup with the expired intermediate is restored");
    cluster.host("cp1").kill().expect("a power cut");
    run("cp2", "backup restore $PWD/archive --yes");
    await_api("cp2");
    cluster.assert_there(&["kept"]);
}

impl Company {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            files: tempfile::tempdir().expect("a directory"),
        }
    }

    fn run(&self, host: &str, script: &str) -> Outcome {
        let script = format!("cd {}\n{FUNCTIONS}\n{script}", self.files.path().display());
        self.cluster
            .run(host, "bash", &["-eo", "pipefail", "-c", &script])
    }

    #[track_caller]
    pub(crate) fn sh(&self, host: &str, script: &str) -> String {
        self.run(host, script).ok().trim().to_owned()
    }

    pub(crate) fn khactl(&self, host: &str, line: &str) -> Outcome {
        self.run(host, &format!("khactl -o json {line}"))
    }

    fn await_no_operation(&self) {
        self.cluster.await_ready(1);
        self.cluster.await_status("no operation runs", |status| {
            status
                .operations
                .iter()
                .all(|found| found.state != "running")
        });
    }

    fn request_second(&self) {
        self.cluster
            .step("a request survives refusals and a new sealing key");
        self.await_no_operation();
        for name in ["kubernetes", "all"] {
            self.khactl("cp1", &format!("certs rotate-ca {name} --yes"))
                .refused_with("KHA2719");
        }
        self.sh(
            "cp1",
            "khactl certs csr kubernetes >second.csr; intermediate second 700 DNS:example.com",
        );
        for (file, code, part) in [
            ("issuing.crt", "KHA2716", "matches the key"),
            ("second.crt", "KHA2716", "CN=issuing"),
            ("second.pem", "KHA2717", "kubernetes.default.svc"),
        ] {
            let refusal = self
                .khactl("cp1", &format!("{INSTALL} {file}"))
                .refused_with(code);
            assert!(refusal.wrong.contains(part), "{}", refusal.wrong);
        }
        let keys = self.cluster.await_leaders_status().keys;
        assert!(keys.iter().all(|key| key.state == "active"));
        self.khactl("cp1", "certs rotate-ca sealing-key").ok();
        self.sh("cp1", &format!("khactl certs csr kubernetes | cmp - second.csr; intermediate second 700 {PERMITTED}"));
    }

    fn rotate(&self) {
        let cluster = &self.cluster;
        cluster.step("the CA is rotated to an ECDSA intermediate with name constraints");
        self.await_no_operation();
        self.sh("cp1", "cp admin.pem former.pem");
        // The second command only follows the rotation.
        for _ in 0..2 {
            self.khactl("cp1", &format!("{INSTALL} second.pem")).ok();
        }
        kubelet_trusts_both(cluster);
        self.assert_clients("sibling.pem");
        self.khactl("cp1", "certs continue").ok();
        // This kubeconfig is from before the rotation.
        cluster.put("switched");
        kubelet_gets_new_certificates(cluster);
        self.khactl("cp1", "certs continue --drop").ok();
        self.sh(
            "w1",
            "cp second.crt /etc/kubernetes/pki/ca.crt; systemctl restart kubelet",
        );
        self.assert_trust("cp1", "second");
        self.assert_clients("former.pem");
        cluster.await_status("both warnings end", |status| {
            let mut all = status.problems.iter().chain(&status.advisories);
            all.all(|found| found.code != "KHA3309" && found.code != "KHA3310")
        });
    }

    fn assert_trust(&self, member: &str, intermediate: &str) {
        let cluster = &self.cluster;
        cluster.client_kubeconfig(member);
        self.sh(
            member,
            &format!("admin admin.pem; cat {intermediate}.crt issuing.crt root.crt >active.pem"),
        );
        self.assert_clients("sibling.pem");
        self.sh("client", &format!("verify_with_root https://{VIP}:6443"));
        let alone = self.sh("client", &format!("base64 -w0 {intermediate}.crt"));
        cluster.await_object(
            "cluster-info holds the intermediate alone",
            &["-n", "kube-public", "configmap/cluster-info"],
            |found| {
                let text = found["data"]["kubeconfig"].as_str().unwrap_or_default();
                text.split(['"', ' ', '\n']).any(|word| word == alone)
            },
        );
        let chain = self.sh("client", "cat active.pem");
        cluster.await_object(
            "Pods get the chain",
            &["configmap/kube-root-ca.crt"],
            |found| found["data"]["ca.crt"].as_str().map(str::trim) == Some(chain.as_str()),
        );
    }

    /// The API server and both kubelets accept the administrator, and do not authenticate `refused`.
    fn assert_clients(&self, refused: &str) {
        let kubelet =
            |node: &str| format!("https://{}:10250/pods", self.cluster.host(node).address());
        for url in [
            format!("https://{VIP}:6443/api"),
            kubelet("w1"),
            kubelet("n1"),
        ] {
            for (client, expected) in [("admin.pem", "200"), (refused, "401")] {
                until(
                    &format!("{url} answers {client} with {expected}"),
                    LONG,
                    || {
                        (self.sh("client", &format!("code {client} {url}")) == expected)
                            .then_some(())
                    },
                );
            }
        }
    }
}
