//! A member whose clock has run ahead after it joined.

use khactl_tests::{Cluster, LONG, until};

#[test]
fn long_a_member_with_a_wrong_clock_is_named_and_signs_valid_certificates() {
    let cluster = Cluster::up("e2eclocks", 3);
    let address = cluster.host("cp2").address().to_string();
    let skewed = || {
        let advisories = cluster.leaders_status()?.advisories.into_iter();
        Some(
            advisories
                .filter(|found| found.code == "KHA4754")
                .collect::<Vec<_>>(),
        )
    };
    cluster.restart_agent_as(
        "cp2",
        "cp2",
        &address,
        &[("KHACTL_CLOCK_OFFSET_MS", "7200000")],
    );
    let named = until("the status names the clock", LONG, || {
        skewed().filter(|all| !all.is_empty())
    });
    assert!(
        matches!(&named[..], [only] if only.host == "cp2" && only.text.contains("ahead")),
        "{named:?}"
    );

    cluster.step("the API accepts a certificate from that member");
    cluster.client_kubeconfig("cp2");
    cluster.kubectl_until(&["get", "namespaces"], LONG);

    cluster.restart_agent("cp2");
    until("the advisory ends", LONG, || skewed().filter(Vec::is_empty));
}
