//! How long a Service and DNS fail after a power loss, beside the same cluster with `lostNodes: report`.

use anyhow::Result;
use khactl_tests::{Cluster, Outage, built_bundle};

use crate::row;

/// As in a new spec.
const REQUEST_LIMIT: &str =
    "    controllerManager: {extraArgs: {kube-api-qps: '200', kube-api-burst: '300'}}\n";
const MEMBERS: [&str; 3] = ["cp1", "cp2", "cp3"];

pub(crate) fn of_a_node(rounds: usize) -> Result<()> {
    let cluster = Cluster::boot_with_nodes("benchoutage", 3, 2, &built_bundle());
    let sections = REQUEST_LIMIT.to_owned() + &cluster.node_sections("controlPlane: tainted");
    cluster.form_from(&format!("{}{sections}", cluster.spec().yaml()));
    cluster.join_nodes();
    cluster.deploy_web_on(&["n1", "n2"]);
    let choose = || ("n2", "n1".to_owned());
    compare(&cluster, &sections, ("a node", 3.0), rounds, choose)
}

pub(crate) fn of_a_member(rounds: usize) -> Result<()> {
    let cluster = Cluster::boot_with_nodes("benchoutage", 3, 0, &built_bundle());
    let sections = REQUEST_LIMIT.to_owned() + &cluster.node_sections("controlPlane: schedulable");
    cluster.form_from(&format!("{}{sections}", cluster.spec().yaml()));
    cluster.await_nodes(&MEMBERS);
    cluster.deploy_web_on(&MEMBERS);
    let choose = || {
        let lost = cluster.gather_roles();
        (if lost == "cp1" { "cp2" } else { "cp1" }, lost)
    };
    let subject = ("the member with every role", 6.0);
    compare(&cluster, &sections, subject, rounds, choose)
}

/// `choose` returns the client's node, and the one to lose.
fn compare(
    cluster: &Cluster,
    sections: &str,
    (subject, goal): (&str, f64),
    rounds: usize,
    choose: impl Fn() -> (&'static str, String),
) -> Result<()> {
    // Kubernetes' own timeouts hardly vary.
    for (policy, count) in [("withdraw", rounds), ("report", 1)] {
        cluster.apply_with(&format!("{sections}  failover: {{lostNodes: {policy}}}\n"));
        let mut outages = Vec::new();
        for _ in 0..count {
            let (from, lost) = choose();
            let outage = cluster.outage_after_power_loss(from, &lost);
            cluster.step(&format!("{lost} is lost: {outage:.2?}"));
            outages.push(outage);
            cluster.host(&lost).start()?;
            cluster.await_ready(MEMBERS.len());
            cluster.await_nodes(&[&lost]);
        }
        let print = |what: &str, of: fn(&Outage) -> f64| {
            let title = format!("{what} after losing {subject}, `lostNodes: {policy}`");
            row(&title, outages.iter().map(of).collect(), goal, "s");
        };
        print("New connections fail", |it| it.service.as_secs_f64());
        print("DNS queries fail", |it| it.dns.as_secs_f64());
    }
    Ok(())
}
