//! The Pods resolve a Service's name.

use khactl_errors::codes;

use super::ADDON;
use crate::check::pods::{APP, cluster_ip, try_each};
use crate::check::{Fault, Outcome, Pod, Session, shell};

const DNS_SERVICE: &str = "/api/v1/namespaces/kube-system/services/kube-dns";

/// Resolves the name of the Service that the `service` check has created.
pub(super) async fn dns(session: &Session, clients: &[Pod]) -> Outcome {
    if !session.has(&ADDON) && session.lacks(DNS_SERVICE).await {
        return Outcome::skipped("the cluster has no Service kube-dns");
    }
    try_each(session, clients, "a Service's name resolves", resolve).await
}

async fn resolve(session: &Session, from: &Pod) -> Result<(), Fault> {
    let expected = cluster_ip(session).await?.to_string();
    // The first search domain is the namespace's.
    let script = format!("set -- $(grep ^search /etc/resolv.conf); timeout 6 nslookup {APP}.$2.");
    let output = shell(session, from, &script).await?;
    if output.split_whitespace().any(|word| word == expected) {
        return Ok(());
    }
    let answer = output.trim().lines().next_back().unwrap_or("no answer");
    let (node, answer) = (&from.node, answer.trim_start_matches([';', '*', ' ']));
    let cause = format!("a Pod on {node} cannot resolve a Service's name: {answer}");
    let mut advisories = session.cluster.status.advisories.iter();
    if let Some(found) = advisories.find(|found| found.code == codes::NODE_HOST_RESOLVER) {
        let cause = format!("{cause}; on {}, {}", found.host, found.text);
        return Err(Fault::new(codes::CHECK_DNS_FAILED, cause, &found.advice));
    }
    Err(Fault::new(
        codes::CHECK_DNS_FAILED,
        cause,
        "check that the DNS Pods are ready with \
         `kubectl -n kube-system get pods -l k8s-app=kube-dns`, and read their logs",
    ))
}
