//! Makes this host a node: with a token, or at the request of the local khad.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use khactl_errors::codes;
use khactl_host::network;
use khactl_model::nodes::{Desired, NODE_TOKEN_PREFIX, NodeReport};
use khactl_pki::JoinToken;
use khactl_proto::v1::finding::Level;
use khactl_proto::v1::node_service_client::NodeServiceClient;
use khactl_proto::v1::progress::State;
use khactl_proto::v1::{EnrolNodeRequest, JoinClusterRequest, Progress};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;

use crate::credentials::{self, AGENT_CA, AGENT_CERT, AGENT_KEY};
use crate::error::{self, Context, NodeError, Result};
use crate::link::call;
use crate::state::{MEMBERSHIP, Membership, Node, RESETTING, parse_desired};
use crate::{preflight, runtime};

const CONTEXT: &str = "join as a node";

/// A download's progress is reported every five seconds.
const POLLS_PER_REPORT: u32 = 50;

pub(crate) type Steps = mpsc::Sender<std::result::Result<Progress, Status>>;

/// The join continues if its client is gone.
pub(crate) async fn show(steps: &Steps, step: &str, state: State, text: &str) {
    let progress = Progress {
        step: step.to_owned(),
        state: state.into(),
        text: text.to_owned(),
        resumed: false,
        advanced: false,
    };
    let _ = steps.send(Ok(progress)).await;
}

pub(crate) async fn join(
    node: &Arc<Node>,
    request: &JoinClusterRequest,
    steps: &Steps,
) -> Result<()> {
    let text = request.token.trim();
    let token = JoinToken::parse(text.strip_prefix(NODE_TOKEN_PREFIX).unwrap_or(text)).map_err(
        |error| {
            NodeError::new(
                codes::TOKEN_MALFORMED,
                CONTEXT,
                error,
                "copy the whole token as `khactl token create` printed it",
            )
        },
    )?;
    if node.config.is_member()? {
        let advice = "set spec.nodes.controlPlane to run Pods here, or run `khactl leave` and `khactl reset` first";
        return Err(NodeError::new(
            codes::ALREADY_MEMBER,
            CONTEXT,
            "this host is a control-plane host",
            advice,
        ));
    }
    {
        let mut tasks = node.tasks.lock().await;
        // The same command again only follows the start, because its token may be used up.
        let repeated = node.current().token_id.as_deref() == Some(token.id());
        if !repeated || tasks.is_empty() || is_removed(node) {
            Box::pin(enrol(node, &mut tasks, &request.endpoint, &token, steps)).await?;
        }
    }
    show(steps, "node", State::Started, "").await;
    let (mut shown, mut fetched) = (String::new(), String::new());
    node.transfers.borrow().since(&mut fetched);
    for poll in (0..POLLS_PER_REPORT)
        .cycle()
        .take_while(|_| !steps.is_closed())
    {
        let progress = (poll == 0).then(|| node.transfers.borrow().since(&mut fetched));
        if let Some(text) = progress.flatten() {
            let line = Progress {
                step: "node".to_owned(),
                state: State::Waiting.into(),
                text,
                resumed: false,
                advanced: true,
            };
            let _ = steps.send(Ok(line)).await;
        }
        let (report, Membership { name, desired, .. }) = (node.local_report(), node.current());
        if name.is_empty() || desired.is_removed() {
            return Err(NodeError::new(
                codes::NODE_HOST_JOINED,
                CONTEXT,
                "this node was removed or reset meanwhile",
                "run `khactl reset`, then join again",
            ));
        }
        let connected = node.contact.borrow().channel.is_some();
        if report.healthy && connected && !report.config_id.is_empty() {
            show(steps, "node", State::Finished, "").await;
            show(
                steps,
                "done",
                State::Done,
                &format!(
                    "{name} has joined as a node; see `khactl node list` on a control-plane host"
                ),
            )
            .await;
            break;
        }
        let text = awaited(&report);
        if text != shown {
            show(steps, "node", State::Waiting, &text).await;
            shown = text;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn is_removed(node: &Node) -> bool {
    node.current().desired.is_removed() || node.contact.borrow().refused
}

fn awaited(report: &NodeReport) -> String {
    match report.problems.first() {
        Some(problem) => format!(
            "{} ({}); try: {}",
            problem.text, problem.code, problem.advice
        ),
        None if report.fetched_id.is_empty() => "fetching the node bundle".to_owned(),
        None => "waiting for the kubelet and the network".to_owned(),
    }
}

async fn enrol(
    node: &Arc<Node>,
    tasks: &mut JoinSet<()>,
    endpoint: &str,
    token: &JoinToken,
    steps: &Steps,
) -> Result<()> {
    show(steps, "check", State::Started, "").await;
    let (name, configured) = node.config.identity()?;
    let key = credentials::key_or_new(node)?;
    let pin = *token.pin().bytes();
    let address = own_address(node, configured, endpoint).await?;
    let channel = match khactl_net::connect_pinned_from(Some(address), endpoint, pin).await {
        Ok(channel) => channel,
        // The member then explains that it does not see this address, unless it has recorded it.
        Err(_) => khactl_net::connect_pinned(endpoint, pin)
            .await
            .map_err(|cause| error::dial_failed(&cause))?,
    };
    let mut client = NodeServiceClient::new(channel);
    let mut request = EnrolNodeRequest {
        token_id: token.id().to_owned(),
        token_secret: token.secret().to_vec().into(),
        name: name.clone(),
        address: address.to_string(),
        csr_pem: key.request(&name).context(CONTEXT)?,
        arch: khactl_bundle::host_arch().to_owned(),
        dry_run: true,
    };
    let offered = parse_desired(&call(client.enrol(request.clone())).await?.desired_json)?;
    check_available(node, &name, &offered)?;
    let findings = preflight::run(&node.config, Some(&offered)).await;
    preflight::refuse_blocking(&findings)?;
    for found in findings
        .iter()
        .filter(|found| found.level() == Level::Warning)
    {
        let text = format!("{} ({}); {}", found.finding, found.code, found.cure);
        show(steps, "check", State::Warning, &text).await;
    }
    show(steps, "check", State::Finished, "").await;

    show(steps, "enrol", State::Started, "").await;
    // Stored first, so that a join whose answer is lost can be repeated with the recorded key.
    node.write(AGENT_KEY, &key.pem()).await?;
    request.dry_run = false;
    let identity = call(client.enrol(request)).await?;
    let membership = Membership {
        name,
        token_id: Some(token.id().to_owned()),
        desired: parse_desired(&identity.desired_json)?,
    };
    install(node, tasks, membership, Some(&identity.certificate_pem)).await?;
    show(steps, "enrol", State::Finished, "").await;
    Ok(())
}

/// The configured address, the one that a node which has joined still has, or the one from which this host reaches `endpoint`.
async fn own_address(node: &Node, configured: Option<IpAddr>, endpoint: &str) -> Result<IpAddr> {
    let interfaces = network::interfaces().context(CONTEXT)?;
    let recorded = node.current().desired.address;
    let mut address =
        configured.or(recorded.filter(|own| network::interface_of(&interfaces, *own).is_some()));
    if address.is_none() {
        let resolved = tokio::net::lookup_host(endpoint)
            .await
            .into_iter()
            .flatten();
        let sources = resolved.filter_map(|server| network::source_address(server.ip()));
        address = sources
            .filter(|source| !source.is_loopback())
            .min_by_key(IpAddr::is_ipv6)
            .or_else(network::default_address);
    }
    let cause = match address {
        Some(address) if network::interface_of(&interfaces, address).is_some() => {
            return Ok(address);
        }
        Some(address) => format!("this host does not have the address {address}"),
        None => format!("this host has no route to {endpoint} that would show its address"),
    };
    Err(NodeError::new(
        codes::ADDRESS_NOT_ON_HOST,
        CONTEXT,
        cause,
        "set advertiseAddress in /etc/khactl/khad.yaml to an address of this host",
    ))
}

pub(crate) async fn attach(node: &Arc<Node>, name: String, desired: Desired) -> Result<()> {
    if name.is_empty() {
        return Err(error::failed(CONTEXT, "the request has no name"));
    }
    let mut tasks = node.tasks.lock().await;
    check_available(node, &name, &desired)?;
    credentials::key(node)?;
    install(
        node,
        &mut tasks,
        Membership {
            name,
            token_id: None,
            desired,
        },
        None,
    )
    .await
}

/// A node may join again only as itself, because it keeps its Pods.
fn check_available(node: &Node, name: &str, desired: &Desired) -> Result<()> {
    let known = node.current();
    let cause = if node.config.data(RESETTING).exists() {
        "an earlier reset of this node is incomplete".to_owned()
    } else if !node.config.data(MEMBERSHIP).exists() {
        return Ok(());
    } else if known.name.is_empty() {
        "this node's state is unreadable".to_owned()
    } else if known.desired.trust.cluster_id != desired.trust.cluster_id {
        "this host is a node of another cluster".to_owned()
    } else if known.name == name {
        return Ok(());
    } else {
        format!("this host has already joined as {}", known.name)
    };
    Err(NodeError::new(
        codes::NODE_HOST_JOINED,
        CONTEXT,
        cause,
        "run `khactl reset` first; on a control-plane host, stop khanode and run `khanode reset --force` instead",
    ))
}

async fn install(
    node: &Arc<Node>,
    tasks: &mut JoinSet<()>,
    membership: Membership,
    certificate: Option<&str>,
) -> Result<()> {
    let config = &node.config;
    let marker = format!(
        "{}\n{}\n",
        config.socket().display(),
        config.data_dir.display()
    );
    node.write_at(config.marker(), marker.as_bytes(), 0o644)
        .await?;
    node.halt(tasks).await;
    // A host that was no node has no Pods that could have moved.
    if node.current().name.is_empty() {
        crate::consent::record(node).await;
    }
    let stored = async {
        if let Some(pem) = certificate {
            node.write(AGENT_CERT, pem).await?;
        }
        node.write(AGENT_CA, &membership.desired.trust.agent_ca_pem)
            .await?;
        node.store_membership(membership).await
    }
    .await;
    // After a failure, a node that had joined before continues with its previous state.
    if !node.current().name.is_empty() {
        runtime::start(node, tasks).await?;
    }
    stored
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[tokio::test]
    async fn a_node_joins_again_only_as_itself() {
        let root = tempfile::tempdir().unwrap();
        let node = Node::new(Config::below(root.path()));
        let (own, mut other) = (Desired::default(), Desired::default());
        other.trust.cluster_id = "other".into();
        check_available(&node, "n1", &other).unwrap();
        node.store_membership(Membership {
            name: "n1".into(),
            ..Membership::default()
        })
        .await
        .unwrap();
        check_available(&node, "n1", &own).unwrap();
        assert!(check_available(&node, "n2", &own).is_err());
        assert!(check_available(&node, "n1", &other).is_err());
        node.write(RESETTING, "").await.unwrap();
        assert!(check_available(&node, "n1", &own).is_err());
    }

    #[tokio::test]
    async fn a_node_keeps_its_recorded_address_while_it_has_it() {
        let root = tempfile::tempdir().unwrap();
        let node = Node::new(Config::below(root.path()));
        let (present, gone) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([192, 0, 2, 9]));
        for recorded in [present, gone] {
            let mut membership = Membership {
                name: "n1".into(),
                ..Membership::default()
            };
            membership.desired.address = Some(recorded);
            node.store_membership(membership).await.unwrap();
            let chosen = own_address(&node, None, "192.0.2.1:9443").await.ok();
            assert_eq!(chosen == Some(recorded), recorded == present);
        }
        assert!(
            own_address(&node, Some(gone), "192.0.2.1:9443")
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn a_bad_token_and_a_member_are_refused_before_any_change() {
        let root = tempfile::tempdir().unwrap();
        let node = Node::new(Config::below(root.path()));
        node.config.put("var/lib/khactl/state/member.json", "{}");
        let valid = JoinToken::new(&[1; 24], khactl_pki::Pin::new([2; 32])).text();
        let (steps, _receiver) = mpsc::channel(8);
        for (token, code) in [
            ("short", codes::TOKEN_MALFORMED),
            (valid.as_str(), codes::ALREADY_MEMBER),
        ] {
            let request = JoinClusterRequest {
                endpoint: String::new(),
                token: format!("{NODE_TOKEN_PREFIX}{token}"),
            };
            assert_eq!(join(&node, &request, &steps).await.unwrap_err().code, code);
        }
        assert!(!node.config.data_dir.exists());
    }
}
