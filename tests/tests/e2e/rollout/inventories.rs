//! Invalid or risky inventories are reported before anything is changed.

use std::fs;

use khactl_tests::Hosts;
use serde_json::{Value, json};

use super::HOSTS;

/// `good` holds the variables of a working rollout.
#[track_caller]
pub(crate) fn that_cannot_work_change_nothing(hosts: &Hosts, good: &Value) {
    let inventory = hosts.inventory(&HOSTS, good);
    let output = hosts.playbook("site", &inventory, &["--check"]).ok();
    assert!(
        !output.contains("WARNING: "),
        "three hosts are fine: {output}"
    );
    let inventory = hosts.inventory(&HOSTS[..2], good);
    let output = hosts.playbook("site", &inventory, &["--check"]).ok();
    assert!(
        output.contains("WARNING: 2 hosts tolerate the loss of none"),
        "{output}"
    );
    // The others may be a cluster already.
    let inventory = hosts.inventory(&HOSTS, good);
    let refused = hosts.playbook("site", &inventory, &["--limit", "cp3"]);
    assert!(
        !refused.is_ok() && refused.stdout.contains("the run excludes cp1, cp2"),
        "{refused}"
    );
    assert!(
        !refused.stdout.contains("WARNING: "),
        "the cluster would have three hosts: {refused}"
    );
    for (changes, words) in [
        // apt would accept any version of the package.
        (
            json!({ "khactl_package": "", "khactl_package_name": "khactl" }),
            "cannot determine the khactl version",
        ),
        // This is not a number, which would otherwise show only after the first host was upgraded.
        (
            json!({ "khactl_timeout_seconds": "5m" }),
            "argument 'khactl_timeout_seconds' is of type",
        ),
    ] {
        let inventory = hosts.inventory(&HOSTS, &but(good, &changes));
        let refused = hosts.playbook("upgrade_agent", &inventory, &[]);
        assert!(
            !refused.is_ok() && refused.stdout.contains(words),
            "{words}: {refused}"
        );
    }

    let foreign = hosts.scratch().join("khactl_0.7.0_riscv64.deb");
    fs::write(&foreign, "").expect("a package for other processors");
    let refused: [(&[&str], Value, &str); 9] = [
        (
            &HOSTS[..],
            json!({ "khactl_address": "10.77.0.11" }),
            "have the same address 10.77.0.11",
        ),
        (
            &HOSTS[..],
            json!({ "khactl_vip_addresses": ["10.99.0.100/24"] }),
            "is not in the network of cp1",
        ),
        (
            &HOSTS[..],
            json!({ "khactl_package": "/nowhere.deb" }),
            "/nowhere.deb does not exist",
        ),
        (
            &HOSTS[..],
            json!({ "khactl_package": foreign }),
            "khactl_package is for riscv64",
        ),
        (
            &HOSTS[..],
            json!({ "khactl_role": "witnes" }),
            "value of khactl_role must be one of",
        ),
        // cp4 does not exist.
        (&["cp1", "cp2", "cp4"][..], json!({}), "[cp4]: UNREACHABLE!"),
        (
            &HOSTS[..],
            json!({ "khactl_bundle_digest": "0".repeat(64) }),
            "it is a different or altered bundle",
        ),
        (
            &HOSTS[..],
            json!({ "khactl_kubernetes_version": "v1.21.0" }),
            "khactl_kubernetes_version is v1.21.0",
        ),
        (
            &HOSTS[..],
            json!({ "khactl_bundle_source": "/nowhere.tar.gz" }),
            "/nowhere.tar.gz does not exist",
        ),
    ];
    for (names, changes, words) in refused {
        let inventory = hosts.inventory(names, &but(good, &changes));
        let refused = hosts.playbook("site", &inventory, &[]);
        assert!(!refused.is_ok(), "{words}: {refused}");
        assert!(refused.stdout.contains(words), "{words}: {refused}");
    }
    let ours =
        "ls -d /etc/khactl /usr/bin/khad /opt/khactl/release /run/khactl* 2>/dev/null || true";
    for host in HOSTS {
        assert_eq!(hosts.sh(host, ours).ok(), "", "changed on {host}");
    }
}

/// The same variables with some of them changed.
pub(crate) fn but(good: &Value, changes: &Value) -> Value {
    let mut all = good.clone();
    for (key, value) in changes.as_object().into_iter().flatten() {
        all[key] = value.clone();
    }
    all
}

#[test]
fn changed_variables_win_and_the_others_stay() {
    let changed = but(&json!({ "a": 1, "b": 2 }), &json!({ "b": 3, "c": 4 }));
    assert_eq!(changed, json!({ "a": 1, "b": 3, "c": 4 }));
}
