//! Requests from inside the Pods: to each other, and to a Service.

use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use khactl_errors::codes;
use khactl_kube::check::pods::{
    APP, GET, LARGE_BYTES, PORT, cluster_ip, nodes_of, service_fault, try_each,
};
use khactl_kube::check::{Fault, Outcome, Pod, Session, retry, shell};
use serde_json::json;

/// A Service picks a Pod at random, so one request proves little.
const SERVICE_REQUESTS: usize = 8;

/// The Pods form a ring, in which each of `clients` downloads from the next, in every IP family.
pub(super) async fn network(session: &Session, clients: &[Pod], pods: &[Pod]) -> Outcome {
    if pods.len() < 2 {
        return Outcome::skipped("Pods run on only one node");
    }
    let mut trials = Vec::new();
    for (from, to) in pods.iter().zip(pods.iter().cycle().skip(1)) {
        if clients.iter().any(|client| client.name == from.name) {
            for &address in &to.addresses {
                let attempt = move || transfer(session, from, to, address);
                trials.push(retry(session.timeout, attempt));
            }
        }
    }
    let (size, nodes) = (LARGE_BYTES >> 20, nodes_of(clients));
    let detail = format!("{size} MiB arrive over TCP from another node on {nodes}");
    Outcome::of(join_all(trials).await, detail)
}

async fn transfer(session: &Session, from: &Pod, to: &Pod, address: IpAddr) -> Result<(), Fault> {
    let server = SocketAddr::new(address, PORT);
    // A restricted Pod cannot ping. The other Pod runs no DNS server, so a refused query shows that UDP reaches it.
    let script = format!(
        "if timeout 3 {GET} http://{server}/name; then timeout 15 {GET} http://{server}/large | wc -c; \
         else timeout 3 nslookup check.invalid. {address} 2>&1 | grep -q refused && echo udp; fi"
    );
    diagnose_transfer(&from.node, to, &shell(session, from, &script).await?)
}

fn diagnose_transfer(from: &str, to: &Pod, output: &str) -> Result<(), Fault> {
    let has = |wanted: &str| output.lines().any(|line| line.trim() == wanted);
    if has(&LARGE_BYTES.to_string()) {
        return Ok(());
    }
    let (code, cause, advice) = if has(&to.name) {
        (
            codes::CHECK_TRANSFER_STALLED,
            "a small response arrives, but a large one stalls",
            "compare the Pods' MTU with the path's in `khactl network`; if it fits, turn off segmentation offload on the hosts",
        )
    } else if has("udp") {
        (
            codes::CHECK_TCP_DROPPED,
            "UDP passes, but TCP does not",
            "look for a firewall rule or a policy that drops forwarded TCP; otherwise turn off checksum offload on the tunnel's device, \
             as in `ethtool -K kha-vxlan tx off`",
        )
    } else {
        (
            codes::CHECK_PODS_UNREACHABLE,
            "neither TCP nor UDP passes",
            "`khactl status` tells a blocked VXLAN port (8472/udp by default) from a firewall that drops forwarded packets; with another \
             network plug-in, allow what that needs",
        )
    };
    let cause = format!("from a Pod on {from} to one on {}, {cause}", to.node);
    Err(Fault::new(code, cause, advice))
}

pub(super) async fn service(session: &Session, clients: &[Pod], pods: &[Pod]) -> Outcome {
    let spec = json!({"selector": {"app": APP}, "ports": [{"port": PORT}]});
    let object = json!({"metadata": {"name": APP}, "spec": spec});
    if let Err(error) = session.create("services", &object).await {
        return service_fault(format!("the Service cannot be created: {error}")).into();
    }
    let call = |session, from| call_service(session, from, pods);
    try_each(session, clients, "a cluster IP answers", call).await
}

/// Every request must be answered, and one of them from another node if there is one.
async fn call_service(session: &Session, from: &Pod, pods: &[Pod]) -> Result<(), Fault> {
    let server = SocketAddr::new(cluster_ip(session).await?, PORT);
    let script = format!(
        "for i in $(seq {SERVICE_REQUESTS}); do timeout 3 {GET} http://{server}/name || break; done"
    );
    let output = shell(session, from, &script).await?;
    let answers: Vec<_> = output.lines().filter(|it| it.starts_with(APP)).collect();
    let cause = if answers.len() < SERVICE_REQUESTS {
        format!("no answer to request {}", answers.len() + 1)
    } else if pods.len() > 1 && answers.iter().all(|name| *name == from.name) {
        "answers only from itself".to_owned()
    } else {
        return Ok(());
    };
    let cause = format!("at {server}, a Pod on {} got {cause}", from.node);
    Err(service_fault(cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_transfer_is_explained_by_what_still_passes() {
        let to = Pod {
            name: "web-1".into(),
            node: "n2".into(),
            addresses: Vec::new(),
        };
        for (output, code) in [
            ("web-1\n4194304\n", None),
            ("web-1\nTerminated\n1024\n", Some("KHA4816")),
            ("Terminated\nudp\n", Some("KHA4815")),
            ("Terminated\n", Some("KHA4814")),
        ] {
            let fault = diagnose_transfer("n1", &to, output).err();
            assert_eq!(fault.map(|fault| fault.code), code, "{output}");
        }
    }
}
