//! One NetworkPolicy blocks connections to the Pods, and a second one allows them again.

use std::net::{IpAddr, SocketAddr};

use futures::future::try_join_all;
use khactl_errors::codes;
use serde_json::json;

use super::{ADDON, NAME};
use crate::check::pods::{self, APP, GET, PORT, nodes_of};
use crate::check::{Fault, Outcome, Pod, Session, retry, shell};

const CLIENT: &str = "client";
const BLOCKED: &str = "blocked";

/// The policies stay, so no later check can connect to `servers`.
pub(super) async fn policies(session: &Session, servers: &[Pod]) -> Outcome {
    let daemon_set = format!("/apis/apps/v1/namespaces/kube-system/daemonsets/{NAME}");
    let enabled = match &session.cluster.spec {
        Some(spec) => ADDON.is_enabled(spec),
        None => !session.lacks(&daemon_set).await,
    };
    if !enabled {
        return Outcome::skipped("spec.addons.networkPolicy is not enabled");
    }
    let detail = format!(
        "a NetworkPolicy blocks and allows connections on {}",
        nodes_of(servers)
    );
    Outcome::of([block_and_allow(session, servers).await], detail)
}

/// The client is a Pod of its own, because no policy applies to a Pod's connections to itself.
async fn block_and_allow(session: &Session, servers: &[Pod]) -> Result<(), Fault> {
    let node = servers[0].node.as_str();
    let mut object = pods::object(session, CLIENT, &[node]);
    object["metadata"]["labels"]["app"] = CLIENT.into();
    let client = &pods::run(session, node, object).await?;
    let from_client = json!([{"from": [{"podSelector": {"matchLabels": {"app": CLIENT}}}]}]);
    for (name, ingress, allowed) in [("deny", json!([]), false), ("allow", from_client, true)] {
        let spec = json!({"podSelector": {"matchLabels": {"app": APP}}, "ingress": ingress});
        let policy = json!({"metadata": {"name": name}, "spec": spec});
        let created = session
            .create_in("/apis/networking.k8s.io/v1", "networkpolicies", &policy)
            .await;
        created.map_err(|error| fault(format!("the policy cannot be created: {error}")))?;
        let mut trials = Vec::new();
        for server in servers {
            for &address in &server.addresses {
                let attempt = move || connect(session, client, server, address, allowed);
                trials.push(retry(session.timeout, attempt));
            }
        }
        try_join_all(trials).await?;
    }
    Ok(())
}

async fn connect(
    session: &Session,
    from: &Pod,
    to: &Pod,
    address: IpAddr,
    allowed: bool,
) -> Result<(), Fault> {
    let server = SocketAddr::new(address, PORT);
    let script = format!("timeout 3 {GET} http://{server}/name || echo {BLOCKED}");
    verdict(to, allowed, &shell(session, from, &script).await?)
}

fn verdict(to: &Pod, allowed: bool, output: &str) -> Result<(), Fault> {
    let cause = match (allowed, output.contains(&to.name)) {
        (true, true) => return Ok(()),
        (false, false) if output.contains(BLOCKED) => return Ok(()),
        (true, false) => "fails although a policy allows it",
        (false, _) => "is not blocked although a policy denies it",
    };
    Err(fault(format!(
        "a connection to a Pod on {} {cause}",
        to.node
    )))
}

fn fault(cause: String) -> Fault {
    let advice = format!("see `khactl status` and `kubectl -n kube-system logs -l k8s-app={NAME}`");
    Fault::new(codes::CHECK_POLICY_FAILED, cause, &advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_output_proves_neither_result() {
        let to = Pod {
            name: "web-1".into(),
            node: "n2".into(),
            addresses: Vec::new(),
        };
        let passes =
            |output: &str| [true, false].map(|allowed| verdict(&to, allowed, output).is_ok());
        assert_eq!(passes("web-1\n"), [true, false]);
        assert_eq!(passes("Terminated\nblocked\n"), [false, true]);
        assert_eq!(passes(""), [false, false]);
    }
}
