//! An administrator's kubeconfig belongs to a person, and neither a restore nor a new user of the
//! same name undoes its revocation.

use khactl_errors::codes;
use khactl_tests::{Cluster, SOON, until};

use crate::built_in::{DIRECTORY, create, put_and_await};

/// Each has an identity and a kubeconfig on the client.
const PEOPLE: [&str; 2] = ["alice", "eve"];

/// Runs a script on the client, in which `khactl` and `kubectl` use that person's credentials.
fn run_as(cluster: &Cluster, person: &str, script: &str) -> String {
    let endpoint = cluster.endpoint("cp1");
    let script = format!(
        "cd /etc/khactl; export KUBECONFIG={person}.conf KUBECACHEDIR=/run/khactl/kube
        khactl() {{ command khactl --endpoint {endpoint} --identity {person}.pem \"$@\"; }}
        {script}"
    );
    cluster.sh("client", &script)
}

fn add_user(cluster: &Cluster, person: &str) {
    let identity = cluster.sh("cp1", &format!("khactl user add {person} --role admin"));
    cluster.write("client", &format!("{person}.pem"), &identity);
}

/// Adds [`PEOPLE`].
pub(crate) fn add(cluster: &Cluster) {
    cluster.step("administrators get kubeconfigs that work at once, under their own names");
    for person in PEOPLE {
        add_user(cluster, person);
        let script =
            format!("khactl kubeconfig 2>&1 >{person}.conf; kubectl create configmap by-{person}");
        let printed = run_as(cluster, person, &script);
        let expiry = format!("the kubeconfig of khactl:admin:{person} expires at 2");
        assert!(printed.starts_with(&expiry), "{printed}");
    }
    let logged = "grep -h '\"by-alice\"' /var/log/khactl/audit/audit.log || true";
    until("the audit log names the person", SOON, || {
        let mut logs = cluster
            .names()
            .into_iter()
            .map(|it| cluster.sh(&it, logged));
        logs.any(|log| log.contains(r#""username":"khactl:admin:alice""#))
            .then_some(())
    });

    cluster.step("an identity is renewed, and its former file still works");
    let script = "cp eve.pem former.pem; khactl user renew; ! cmp -s eve.pem former.pem || exit 1
        khactl user list";
    run_as(cluster, "eve", script);
    run_as(cluster, "former", "khactl user list");
    let brief = cluster.sh("cp1", "khactl user add guest --role reader --ttl 8h");
    cluster.write("client", "guest.pem", &brief);
    let refusal = run_as(cluster, "guest", "! khactl user renew 2>&1");
    assert!(refusal.contains(codes::IDENTITY_NOT_RENEWED), "{refusal}");
    let as_root = cluster.khactl("cp1", &["user", "renew"]);
    as_root.refused_with(codes::IDENTITY_NOT_RENEWED);
}

/// Follows the manual.
pub(crate) fn alice_leaves(cluster: &Cluster) {
    let script = "khactl kubeconfig --user bob --group team --ttl 90d
        khactl user add carol --role reader";
    run_as(cluster, "alice", script);
    let audit = cluster.sh("cp1", "khactl kubeconfig --list; khactl events --audit");
    for text in ["khactl:admin:root@cp1", "kubeconfig for bob in group team"] {
        assert!(audit.contains(text), "{audit}");
    }

    let printed = cluster.follow_page("operating/security.md", "When a person leaves", &[]);
    for text in ["Kubernetes refuses", "\nbob ", "remain valid: carol"] {
        assert!(printed.contains(text), "{printed}");
    }
    assert_admins(cluster, &["eve"]);

    cluster.step("the name returns, and the former kubeconfig does not");
    add_user(cluster, "alice");
    let script = "khactl kubeconfig >new.conf; kubectl --kubeconfig new.conf get secrets";
    run_as(cluster, "alice", script);
    assert_admins(cluster, &["eve"]);
}

/// Kubernetes accepts the first kubeconfigs of exactly these people.
#[track_caller]
pub(crate) fn assert_admins(cluster: &Cluster, expected: &[&str]) {
    cluster.kubectl_until(&["get", "namespaces"], SOON);
    for person in PEOPLE {
        let answer = run_as(cluster, person, "kubectl auth can-i '*' '*' || true");
        let wanted = if expected.contains(&person) {
            "yes"
        } else {
            "no"
        };
        assert_eq!(answer.trim(), wanted, "{person}");
    }
}

#[test]
fn long_no_restore_undoes_a_revocation() {
    let cluster = &create("e2epeople", 1);
    let key = cluster.sh(
        "cp1",
        "khactl backup keygen --out /etc/khactl/age.key >/dev/null
        grep -oE -m1 'age1[0-9a-z]+' /etc/khactl/age.key",
    );
    add(cluster);
    put_and_await(cluster, "before");
    let revision = cluster.revision();
    let archive = "/etc/khactl/archive";
    let backup = format!(
        "khactl backup create --out {archive} --recipient {}",
        key.trim()
    );
    cluster.sh("cp1", &backup);
    alice_leaves(cluster);
    put_and_await(cluster, "after");
    let restore = format!("khactl backup restore {DIRECTORY} --yes --to-revision {revision}");
    let reset = "khactl reset --yes --force";

    cluster.step("a restore on a clean host returns to the time before the revocation");
    cluster.sh("cp1", &format!("{reset}; {restore}"));
    assert_admins(cluster, &["eve"]);
    assert_eq!(cluster.config_maps("after"), [""; 0]);

    cluster.step("a restore in place does too");
    let restore = format!("khactl backup restore {archive} --key /etc/khactl/age.key --yes 2>&1");
    cluster.sh("cp1", &restore);
    assert_admins(cluster, &["eve"]);

    cluster.step("a single archive does not show who has been revoked");
    let printed = cluster.sh("cp1", &format!("{reset}; {restore}"));
    assert!(printed.contains("new kubeconfigs: alice"), "{printed}");
    assert_admins(cluster, &[]);
}
