//! What someone who may edit one namespace, or a kubelet, cannot do to the others.

use khactl_lab::{BUSYBOX_IMAGE, VIP};
use khactl_tests::{Cluster, LONG, Outcome, SOON, page_blocks, until};
use serde_json::{Value, json};

use super::kubectl;

const POLICY: &str = "khactl-reserved-ports";
const FILE: &str = "/etc/khactl/other.json";
pub(super) const FINALIZER: &str = "example.org/keep";

fn service(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

fn external(address: &str, port: u16, protocol: &str) -> Value {
    json!({"selector": {"app": "none"}, "externalIPs": [address], "ports": [{"port": port, "protocol": protocol}]})
}

fn try_create(cluster: &Cluster, object: &Value) -> Outcome {
    cluster.write("client", FILE, &object.to_string());
    cluster.kubectl(&["create", "--dry-run=server", "--validate=false", "-f", FILE])
}

fn patch(cluster: &Cluster, object: &str, changes: &Value) -> Outcome {
    let changes = changes.to_string();
    let words: Vec<_> = object.split(' ').collect();
    cluster.kubectl(&[&["patch"], &words[..], &["--type=merge", "-p", &changes]].concat())
}

#[track_caller]
fn assert_refused(outcome: &Outcome, is_refused: bool) {
    let by_policy = outcome.stderr.contains("the control plane needs port");
    assert!(
        outcome.is_ok() != is_refused && by_policy == is_refused,
        "{outcome}"
    );
}

pub(super) fn services_cannot_take_reserved_ports(cluster: &Cluster, member: &str) {
    let (member, vip) = (cluster.host(member).address().to_string(), VIP.to_string());
    until("the policy has the member", SOON, || {
        let outcome = try_create(cluster, &service("a", &external(&member, 6443, "TCP")));
        outcome.stderr.find(POLICY)
    });
    let (padded, mapped) = (member.replace(".0.", ".000."), format!("::ffff:{member}"));
    for (address, port, protocol, is_refused) in [
        (&member, 2380, "TCP", true),
        (&member, 9443, "UDP", true),
        (&padded, 9443, "TCP", true),
        (&mapped, 10_250, "TCP", true),
        (&vip, 6443, "TCP", true),
        (&member, 443, "TCP", false),
        (&vip, 8443, "TCP", false),
        (&"192.0.2.1".to_owned(), 6443, "TCP", false),
    ] {
        let outcome = try_create(cluster, &service("a", &external(address, port, protocol)));
        // Newer releases reject these two notations themselves.
        if ![&padded, &mapped].contains(&address) || !outcome.stderr.contains("Invalid value") {
            assert_refused(&outcome, is_refused);
        }
    }
    let mut balanced = external("192.0.2.1", 9443, "TCP");
    balanced["type"] = "LoadBalancer".into();
    cluster.create(&service("balanced", &balanced));
    let moved = json!({"spec": {"externalIPs": [member]}});
    assert_refused(
        &patch(cluster, "service/balanced --dry-run=server", &moved),
        true,
    );
    for (mode, is_refused) in [("VIP", true), ("Proxy", false)] {
        let status =
            json!({"status": {"loadBalancer": {"ingress": [{"ip": member, "ipMode": mode}]}}});
        let object = "service/balanced --subresource=status --dry-run=server";
        assert_refused(&patch(cluster, object, &status), is_refused);
    }
    kubectl(cluster, "delete service/balanced --ignore-not-found");
    cluster.step("Services on reserved ports are refused");
}

/// Gives a Node and a Service values that the API accepts, and that a strict reader refuses. The Node also gets a finalizer.
pub(super) fn create_odd_objects(cluster: &Cluster, node: &str) {
    let far = json!({"type": "Retired", "status": "False", "lastTransitionTime": "9999-12-31T23:59:59-10:00"});
    let status = json!({"status": {"conditions": [far]}}).to_string();
    let object = format!("node/{node}");
    // After the date, the API rejects an ordinary patch of this Node.
    let finalizers = json!({"metadata": {"finalizers": [FINALIZER]}}).to_string();
    cluster.kubectl_until(&["patch", &object, "--type=merge", "-p", &finalizers], SOON);
    cluster.kubectl_until(
        &["patch", &object, "--subresource=status", "-p", &status],
        SOON,
    );

    let name = json!({"type": "ExternalName", "externalName": "example.org", "ports": [{"port": 80, "nodePort": -1}]});
    cluster.create(&service("odd", &name));
    let deep = (0..200).fold(json!({}), |inner, _| json!({"f:a": inner}));
    let entry = json!({"manager": "odd", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": deep});
    patch(
        cluster,
        "service/odd",
        &json!({"metadata": {"managedFields": [entry]}}),
    )
    .ok();
    let stored = kubectl(cluster, "get service/odd -o=json --show-managed-fields");
    assert!(
        stored.matches("f:a").count() >= 200 && stored.contains(r#""nodePort": -1"#),
        "{stored}"
    );
    cluster.step("a Node and a Service have odd values");
}

/// Creates a Service that the policy would refuse, as in a cluster that had it before.
fn create_unchecked(cluster: &Cluster, object: &Value) {
    let binding = format!("validatingadmissionpolicybinding/{POLICY}");
    let set = |action: &str| {
        patch(
            cluster,
            &binding,
            &json!({"spec": {"validationActions": [action]}}),
        )
    };
    set("Audit").ok();
    cluster.create(object);
    set("Deny");
}

pub(super) fn an_existing_service_is_named_and_can_be_changed(cluster: &Cluster, member: &str) {
    let address = cluster.host(member).address().to_string();
    let mut object = service("console", &external(&address, 9440, "TCP"));
    object["metadata"]["finalizers"] = json!([FINALIZER]);
    create_unchecked(cluster, &object);
    cluster.await_problem_about("KHA4710", "Service default/console");
    let other_port = json!({"spec": {"ports": [{"port": 2379}]}});
    until("the policy applies again", SOON, || {
        patch(cluster, "service/console --dry-run=server", &other_port)
            .stderr
            .find(POLICY)
    });
    patch(
        cluster,
        "service/console",
        &json!({"spec": {"selector": {"app": "other"}}}),
    )
    .ok();
    kubectl(cluster, "delete service/console --wait=false");
    patch(
        cluster,
        "service/console",
        &json!({"metadata": {"finalizers": null}}),
    )
    .ok();
    cluster.await_no_problem("KHA4710");
}

/// Follows the manual, in a cluster whose only member is cp1.
pub(super) fn workloads_that_block_the_api_are_deleted(cluster: &Cluster) {
    let address = cluster.host("cp1").address().to_string();
    let blocks = page_blocks(
        "docs/recovering/troubleshooting.md",
        "A workload blocks the API",
    );
    let [bypass, delete, undo] = &blocks[..] else {
        panic!("{blocks:?}");
    };
    let is_ready = || cluster.kubectl(&["get", "--raw", "/readyz"]).is_ok();
    cluster.allow_privileged_pods();
    for kind in ["Pod", "Service"] {
        if kind == "Pod" {
            cluster.create(&json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "blocker"},
                "spec": {"nodeName": "cp1", "terminationGracePeriodSeconds": 1, "containers": [{
                    "name": "web", "image": BUSYBOX_IMAGE, "command": ["httpd", "-f"], "ports": [{"containerPort": 80, "hostPort": 6443}],
                }]},
            }));
        } else {
            create_unchecked(
                cluster,
                &service("blocker", &external(&address, 6443, "TCP")),
            );
        }
        until("the API is blocked", LONG, || (!is_ready()).then_some(()));
        cluster.await_problem_about("KHA4710", &format!("{kind} default/blocker"));

        cluster.sh("cp1", &bypass.script);
        let delete = delete
            .script
            .replace("NAMESPACE", "default")
            .replace("NAME", "blocker");
        let delete = delete.replace("service", &kind.to_lowercase());
        let delete = format!("KUBECACHEDIR=/run/khactl/cache {delete}");
        until("the manual's command deletes it", LONG, || {
            let outcome = cluster.run("cp1", "sh", &["-c", &delete]);
            (outcome.is_ok() || outcome.stderr.contains("NotFound")).then_some(())
        });
        until("its rules are gone", LONG, || {
            let rules = cluster.sh("cp1", "iptables-save");
            let remains =
                rules.contains("default/blocker") || rules.contains("--dport 6443 -j DNAT");
            (!remains).then_some(())
        });
        cluster.sh("cp1", &undo.script);
        cluster.await_no_problem("KHA4710");
        cluster.await_ready(1);
        cluster.put(&format!("after-the-{}", kind.to_lowercase()));
        cluster.step(&format!(
            "a {kind} that blocked the API was named and deleted"
        ));
    }
}

/// A site's own policy forbids deleting Nodes.
pub(super) fn a_deletion_that_keeps_failing_is_reported(cluster: &Cluster, node: &str) {
    let (version, metadata) = (
        "admissionregistration.k8s.io/v1",
        json!({"name": "keep-nodes"}),
    );
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["nodes"]});
    cluster.create(&json!({
        "apiVersion": version, "kind": "ValidatingAdmissionPolicy", "metadata": metadata,
        "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false", "message": "wombat\u{1b}[2J"}]},
    }));
    cluster.create(&json!({
        "apiVersion": version, "kind": "ValidatingAdmissionPolicyBinding", "metadata": metadata,
        "spec": {"policyName": "keep-nodes", "validationActions": ["Deny"]},
    }));
    until("the policy applies", SOON, || {
        cluster
            .kubectl(&["delete", "node", node, "--dry-run=server"])
            .stderr
            .find("wombat")
    });
    let printed = cluster.sh("cp1", &format!("khactl remove {node} --force --yes 2>&1"));
    assert!(
        printed.contains("is still pending") && printed.contains(FINALIZER),
        "{printed}"
    );
    cluster.await_problem_about("KHA4712", &format!("delete the Node {node}"));
    let page = cluster.sh("cp1", "khactl status");
    assert!(
        page.contains("wombat\\u001b[2J") && !page.contains('\x1b'),
        "{page}"
    );

    kubectl(
        cluster,
        "delete validatingadmissionpolicybinding/keep-nodes",
    );
    until("the Node is deleted", SOON, || {
        cluster
            .kubectl(&["get", "node", node])
            .stderr
            .find("NotFound")
    });
    cluster.await_no_problem("KHA4712");
    until("an event names the finalizer", SOON, || {
        cluster.sh("cp1", "khactl events").find(FINALIZER)
    });
    let problems = cluster.await_leaders_status().problems;
    assert!(
        problems.iter().all(|found| found.code != "KHA4711"),
        "{problems:?}"
    );
    cluster.step("a failing deletion was reported, and the Node is gone in spite of its finalizer");
}

/// cp2 is idle. The archive has a token that was revoked after it was taken.
pub(super) fn a_restore_on_a_clean_host_lists_the_valid_tokens(cluster: &Cluster) {
    let scratch = tempfile::tempdir().expect("a directory");
    let archive = scratch.path().join("archive").display().to_string();
    let token = cluster.token("cp1", &["--role", "worker"]);
    let (id, _) = token.split_once('.').expect("a worker token");
    cluster.sh(
        "cp1",
        &format!("khactl backup create --unencrypted --out {archive}; khactl token revoke {id}"),
    );
    cluster.host("cp1").kill().expect("a power cut");
    let printed = cluster.sh(
        "cp2",
        &format!("khactl backup restore {archive} --yes 2>&1"),
    );
    assert!(
        printed.contains(&format!("{id} (worker)")) && printed.contains("own permissions"),
        "{printed}"
    );
}
