//! Creates, lists and revokes join tokens for the `Admin` service.

use khactl_agent_operation::{pools, worker_token};
use khactl_agent_pki::issue;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::member_record::MemberRecord;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::command::{AddToken, Command};
use khactl_model::nodes::NODE_TOKEN_PREFIX;
use khactl_model::state::{NODES_MAX, PoolCommand, Role};
use khactl_pki::JoinToken;
use khactl_proto::v1;

pub(super) const CREATE: &str = "create a token";
pub(super) const REVOKE: &str = "revoke a token";
/// One week, to limit the exposure from a forgotten token.
const TTL_MAX_MS: u64 = 7 * 24 * 3600 * 1000;
/// The maximum number of members that one token may admit.
const USES_MAX: usize = 16;

pub(super) async fn create(
    member: &Member,
    actor: &str,
    request: v1::CreateTokenRequest,
) -> Result<v1::CreateTokenResponse, AgentError> {
    create_in(member, actor, request, None).await
}

/// With a `pool`, the token admits nodes into it.
pub(super) async fn create_in(
    member: &Member,
    actor: &str,
    request: v1::CreateTokenRequest,
    pool: Option<String>,
) -> Result<v1::CreateTokenResponse, AgentError> {
    if pool.is_some() && request.role != Role::Node.as_str() {
        return Err(AgentError::new(
            codes::POOL_NOT_FOR_HOST,
            CREATE,
            "only a node token can have a pool",
            "add `--role node`, or leave out `--pool`",
        ));
    }
    super::enrol::refuse_in_rehearsal(CREATE, &member.cluster.state())?;
    if request.ttl_ms == 0 || request.ttl_ms > TTL_MAX_MS {
        return Err(AgentError::new(
            codes::TOKEN_TTL_INVALID,
            CREATE,
            format!("a TTL of {} ms is out of range", request.ttl_ms),
            "set `--ttl` to between 1s and 168h",
        ));
    }
    if request.role == worker_token::ROLE {
        return worker_token::create(member, actor, &request).await;
    }
    let role = if request.role.is_empty() {
        Some(Role::ControlPlane)
    } else {
        Role::parse(&request.role)
    };
    let Some(role) = role else {
        return Err(AgentError::new(
            codes::TOKEN_ROLE_UNKNOWN,
            CREATE,
            format!("there is no role `{}`", request.role),
            "use control-plane, witness, node or worker",
        ));
    };
    let (uses_max, prefix) = if role == Role::Node {
        member.cluster.barrier().await?;
        let spec = member.cluster.state().readable_spec();
        let spec = spec.ok_or_else(|| khactl_agent_nodes::disabled(CREATE))?;
        pools::require(CREATE, &spec, pool.as_deref())?;
        (NODES_MAX, NODE_TOKEN_PREFIX)
    } else {
        (USES_MAX, "")
    };
    let state = member.cluster.state();
    if request.uses == 0 || request.uses as usize > uses_max {
        return Err(AgentError::new(
            codes::TOKEN_USES_INVALID,
            CREATE,
            format!("{} uses is out of range", request.uses),
            format!("set `--uses` to between 1 and {uses_max}"),
        ));
    }
    let token = JoinToken::new(&issue::entropy()?, issue::agent_pin(&state)?);
    let expires_at_ms =
        time::wall_ms().saturating_add(i64::try_from(request.ttl_ms).unwrap_or(i64::MAX));
    let record = AddToken {
        id: token.id().to_owned(),
        secret_hash: token.secret_hash().to_vec(),
        role,
        host_name: (!request.host_name.is_empty()).then_some(request.host_name),
        expires_at_ms,
        uses: request.uses,
    };
    member
        .cluster
        .propose(actor, add_command(record, pool))
        .await
        .map_err(|r| r.with_context(CREATE))?;
    let text = format!("{prefix}{}", token.text().as_str());
    Ok(v1::CreateTokenResponse {
        id: token.id().to_owned(),
        join_command: join_command(&member.cluster.record, &text),
        token: text,
        discovery_kubeconfig: String::new(),
        warnings: Vec::new(),
        expires_at_ms,
    })
}

fn add_command(token: AddToken, pool: Option<String>) -> Command {
    let Some(pool) = pool else {
        return Command::AddToken(token);
    };
    Command::from(PoolCommand::AddToken {
        id: token.id,
        secret_hash: token.secret_hash,
        host_name: token.host_name,
        expires_at_ms: token.expires_at_ms,
        uses: token.uses,
        pool,
    })
}

pub(super) async fn list(member: &Member) -> Result<v1::ListTokensResponse, AgentError> {
    member.cluster.barrier().await?;
    let state = member.cluster.state();
    let tokens = state
        .tokens
        .values()
        .cloned()
        .map(|token| v1::Token {
            pool: state
                .pool_of_token(&token.id)
                .unwrap_or_default()
                .to_owned(),
            id: token.id,
            role: token.role.as_str().to_owned(),
            host_name: token.host_name.unwrap_or_default(),
            expires_at_ms: token.expires_at_ms,
            uses_left: token.uses_left,
            revoked: token.revoked,
            reusable: false,
            used_by: token.used_by.into_iter().map(|(name, _)| name).collect(),
        })
        .collect();
    let mut list = v1::ListTokensResponse {
        tokens,
        warnings: Vec::new(),
    };
    worker_token::add_to_list(member, &mut list).await;
    Ok(list)
}

pub(super) async fn revoke(member: &Member, actor: &str, id: String) -> Result<(), AgentError> {
    if !worker_token::revoke(member, actor, &id).await? {
        member
            .cluster
            .propose(actor, Command::DropToken { id })
            .await
            .map_err(|r| r.with_context(REVOKE))?;
    }
    Ok(())
}

fn join_command(record: &MemberRecord, token: &str) -> String {
    let agent = std::net::SocketAddr::new(record.address, khactl_model::AGENT_PORT);
    let quote = if agent.is_ipv6() { "'" } else { "" };
    format!("khactl join {quote}{agent}{quote} --token {token}")
}
