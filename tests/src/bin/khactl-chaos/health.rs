//! Whether the cluster has converged, by every agent's status.

use khactl_model::status::{ClusterStatus, Problem};
use khactl_tests::Cluster;

/// Problems that describe the machine and its load: weak fencing, a short lease, and an even number of hosts.
const OF_THE_MACHINE: [&str; 3] = ["KHA3004", "KHA3005", "KHA3103"];

/// The first reason why the cluster has not converged.
pub(crate) fn unconverged(cluster: &Cluster) -> Option<String> {
    let names = cluster.names();
    names.iter().find_map(|host| {
        let reason = match cluster.status(host) {
            Some(status) => shortfall(&status, names.len())?,
            None => "no status".to_owned(),
        };
        Some(format!("{reason} (asked on {host})"))
    })
}

/// Whether a status gives no reason for an outage.
pub(crate) fn is_green(status: &ClusterStatus) -> bool {
    let mut operations = status.operations.iter();
    first_problem(status).is_none()
        && !operations.any(|found| found.kind == "restore" && found.state == "running")
}

fn first_problem(status: &ClusterStatus) -> Option<&Problem> {
    let mut problems = status.problems.iter();
    problems.find(|found| !OF_THE_MACHINE.contains(&found.code.as_str()))
}

fn shortfall(status: &ClusterStatus, hosts: usize) -> Option<String> {
    if let Some(problem) = first_problem(status) {
        return Some(format!(
            "{} on {}: {}",
            problem.code, problem.host, problem.text
        ));
    }
    if let Some(running) = status
        .operations
        .iter()
        .find(|found| found.state == "running")
    {
        return Some(format!(
            "{} of {} is at {}",
            running.kind, running.host, running.step
        ));
    }
    if let Some(host) = status.maintenance.first() {
        return Some(format!("{host} is in maintenance"));
    }
    if let Some(nodes) = &status.nodes
        && nodes.ready.min(nodes.up_to_date) < nodes.total
    {
        return Some(format!("not every node is ready and up to date: {nodes:?}"));
    }
    if !status.waiting.is_empty() {
        return Some(format!("waiting: {}", status.waiting));
    }
    let lacking = status.hosts.iter().find(|host| {
        (&*host.state, &*host.etcd, host.lease) != ("ready", "voter", true)
            || !["voter", "leader"].contains(&&*host.raft)
    });
    if let Some(host) = lacking {
        let (state, raft, etcd) = (&host.state, &host.raft, &host.etcd);
        return Some(format!(
            "{} is {state}; Raft: {raft}; etcd: {etcd}",
            host.name
        ));
    }
    let complete =
        status.hosts.len() == hosts && status.leader.is_some() && status.vip.holder.is_some();
    (!complete).then(|| "a host, the leader or the VIP's holder is missing".to_owned())
}
