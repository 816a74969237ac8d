//! One host alone is a cluster; two are one with a loud warning.

use khactl_tests::{Cluster, SOON, until};

pub(crate) fn one_host_is_a_cluster(cluster: &Cluster) {
    let init = cluster.init("cp1").ok();
    assert!(init.contains("init: done: "), "{init}");
    cluster.client_kubeconfig("cp1");
    cluster.await_ready(1);
    cluster.put("alone");
    assert_eq!(
        warns_of_even_size(cluster),
        Some(false),
        "one host is no even number"
    );
}

pub(crate) fn a_second_host_is_warned_about(cluster: &Cluster) {
    let token = cluster.token("cp1", &[]);
    let join = cluster.join("cp2", "cp1", &token).ok();
    assert!(
        join.lines()
            .any(|line| line.starts_with("join: ") && line.contains(": warning: 2 hosts")),
        "no warning in:\n{join}"
    );
    cluster.await_ready(2);
    until("the status warns of two hosts", SOON, || {
        warns_of_even_size(cluster).filter(|warned| *warned)
    });
    cluster.put("together");
    cluster.assert_there(&["alone", "together"]);
}

fn warns_of_even_size(cluster: &Cluster) -> Option<bool> {
    let status = cluster.leaders_status()?;
    Some(status.problems.iter().any(|p| p.code == "KHA3103"))
}
