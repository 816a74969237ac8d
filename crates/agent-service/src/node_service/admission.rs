//! Admits a node that has a token.

use std::net::IpAddr;

use khactl_agent_bundle as bundle;
use khactl_agent_nodes as nodes;
use khactl_agent_operation::pools;
use khactl_agent_pki::api_client::api;
use khactl_agent_pki::issue;
use khactl_agent_state::config::is_dns_label;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::managed_node::ManagedNode;
use khactl_kube::{ApiError, node};
use khactl_model::command::Command;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{ClusterState, PoolCommand, RecordCommand, Role};
use khactl_pki::{JoinToken, node_agent_profile};
use khactl_plan::nodes::{Assignment, Common, address_fault, unfenced};
use khactl_proto::v1;

const CONTEXT: &str = "admit a node";

pub(super) async fn admit(
    member: &Member,
    spec: &ClusterSpec,
    request: &v1::EnrolNodeRequest,
    source: Option<IpAddr>,
) -> Result<v1::NodeIdentity, AgentError> {
    let (cluster, name) = (&member.cluster, &request.name);
    let state = cluster.state();
    // The token comes first: without it a caller learns nothing else.
    let token = state
        .tokens
        .get(&request.token_id)
        .filter(|token| {
            token.role == Role::Node
                && JoinToken::verify_secret(&request.token_secret, &token.secret_hash)
        })
        .ok_or_else(|| {
            AgentError::new(
                codes::TOKEN_UNKNOWN,
                CONTEXT,
                "the token is not a node token of this cluster",
                "create a new token on a member with `khactl token create --role node`",
            )
        })?;
    let address = validate(spec, &state, request)?;
    let key_pin = issue::key_pin(&request.csr_pem)?;
    let is_new = state
        .check_node_admission(&token.id, name, address, &key_pin, time::wall_ms())
        .map_err(|r| AgentError::refused(CONTEXT, r))?;
    unfenced::check_name(&state, name).map_err(|r| AgentError::refused(CONTEXT, r))?;
    let pool = state
        .pool_after_join(&token.id, name, &key_pin)
        .map_err(|r| AgentError::refused(CONTEXT, r))?;
    check_bundle(spec, pool, &request.arch).await?;
    if token.host_name.is_none()
        && !state.nodes.records.contains_key(name)
        && !state.nodes.removed.contains(name)
    {
        refuse_foreign_node(member, name, &key_pin).await?;
    }
    let known = state.node_with_key(name, &key_pin);
    if known.is_none_or(|node| node.address != address) {
        refuse_foreign_address(member, name, address, source).await?;
    }
    let mut certificate_pem = String::new();
    if !request.dry_run {
        if is_new {
            let command = admission(request, address, key_pin, pool.is_some());
            let admitted = cluster.propose(&format!("node:{name}"), command).await;
            admitted.map_err(|error| error.with_context(CONTEXT))?;
            // The node's next call may come to this member.
            cluster.barrier().await?;
        }
        certificate_pem =
            issue::sign_for_node(cluster, &node_agent_profile(name), &request.csr_pem)?;
    }
    let configs = bundle::nodes::Found::of(spec).await.configs(spec);
    let state = cluster.state();
    let common = Common::new(spec, &state, configs);
    let own = Assignment::new(spec, &state, name, address).in_pool(pool);
    let desired_json = nodes::json(&common.desired(&own));
    Ok(v1::NodeIdentity {
        certificate_pem,
        desired_json,
    })
}

fn admission(
    request: &v1::EnrolNodeRequest,
    address: IpAddr,
    key_pin: String,
    has_pool: bool,
) -> Command {
    let (token_id, name) = (request.token_id.clone(), request.name.clone());
    if has_pool {
        Command::from(PoolCommand::Admit {
            token_id,
            name,
            address,
            key_pin,
            arch: request.arch.clone(),
        })
    } else {
        Command::from(RecordCommand::Admit {
            token_id,
            name,
            address,
            key_pin,
        })
    }
}

fn validate(
    spec: &ClusterSpec,
    state: &ClusterState,
    request: &v1::EnrolNodeRequest,
) -> Result<IpAddr, AgentError> {
    if !is_dns_label(&request.name) {
        return Err(AgentError::new(
            codes::HOST_NAME_INVALID,
            CONTEXT,
            "the node's name is not a DNS label",
            "set hostName in its /etc/khactl/khad.yaml, using lowercase letters, digits and hyphens",
        ));
    }
    let invalid = |fault: &str| {
        AgentError::new(
            codes::JOIN_ADDRESS_INVALID,
            CONTEXT,
            format!("`{}` {fault}", request.address),
            "set advertiseAddress to another address of the node in its /etc/khactl/khad.yaml",
        )
    };
    let address: IpAddr = request
        .address
        .parse()
        .map_err(|_| invalid("is not an IP address"))?;
    address_fault(spec, state, address).map_or(Ok(address), |fault| Err(invalid(fault)))
}

/// Refuses a node that cannot run the bundle of its pool.
async fn check_bundle(
    spec: &ClusterSpec,
    pool: Option<&str>,
    arch: &str,
) -> Result<(), AgentError> {
    let directory = pools::require(CONTEXT, spec, pool)?.bundle_for(pool);
    let manifest = bundle::nodes::require(CONTEXT, directory).await?;
    if manifest.arch == arch {
        return Ok(());
    }
    let owner = pool.map_or_else(String::new, |pool| format!(" of pool {pool}"));
    Err(AgentError::new(
        codes::BUNDLE_WRONG_ARCHITECTURE,
        CONTEXT,
        format!(
            "the node bundle{owner} is for {}, but the node is {arch}",
            manifest.arch
        ),
        "use a token of a pool whose bundle is for the node's architecture (docs/operating/pools.md)",
    ))
}

/// A kubelet's certificate for the name of an existing Node would read the Secrets of that Node's Pods.
async fn refuse_foreign_node(member: &Member, name: &str, key_pin: &str) -> Result<(), AgentError> {
    let api = api(member).await?;
    match ManagedNode::find(&api, name).await {
        Ok(Some(node)) if node.key_pin() != key_pin => Err(AgentError::new(
            codes::HOST_NAME_TAKEN,
            CONTEXT,
            format!("the cluster already has a Node named {name}"),
            format!(
                "set another hostName in the node's /etc/khactl/khad.yaml; if that Node is this machine, use a token from \
                 `khactl token create --role node --host {name}`"
            ),
        )),
        Ok(_) => Ok(()),
        Err(error) => Err(unchecked("name", &error)),
    }
}

fn unchecked(what: &str, error: &ApiError) -> AgentError {
    let cause = format!("the node's {what} cannot be checked: {}", error.summary());
    nodes::unavailable(CONTEXT, &cause)
}

/// The recorded address is certified for the node's kubelet, and may send to the pod network.
async fn refuse_foreign_address(
    member: &Member,
    name: &str,
    address: IpAddr,
    source: Option<IpAddr>,
) -> Result<(), AgentError> {
    if source != Some(address) {
        let from = source.map_or_else(|| "another address".to_owned(), |source| source.to_string());
        return Err(AgentError::new(
            codes::JOIN_ADDRESS_INVALID,
            CONTEXT,
            format!(
                "the node asks for the address {address}, but its connection comes from {from}"
            ),
            "join through a member's own address, without a proxy or NAT, and set advertiseAddress in the node's \
             /etc/khactl/khad.yaml to the address from which it reaches the members",
        ));
    }
    let listed = node::list(&api(member).await?).await;
    let nodes = listed.map_err(|error| unchecked("address", &error))?;
    // The records decide for the nodes that khactl runs, so that one of those cannot block an address with a false claim.
    let state = member.cluster.state();
    let is_recorded = |other: &str| {
        state.nodes.records.contains_key(other) || state.nodes.removed.contains(other)
    };
    let mut others = nodes
        .iter()
        .filter(|other| other.name() != name && !is_recorded(other.name()));
    match others.find(|other| other.has_address(address)) {
        Some(other) => Err(AgentError::new(
            codes::HOST_ADDRESS_TAKEN,
            CONTEXT,
            format!(
                "{address} is already the address of the Node {}",
                other.name()
            ),
            format!(
                "if that Node is gone, run `kubectl delete node {}`; otherwise give this machine another address",
                other.name()
            ),
        )),
        None => Ok(()),
    }
}
