//! Worker tokens. They are Secrets in Kubernetes, not part of the cluster state.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_pki::issue::{self, missing_from_state, spec_of};
use khactl_agent_reconcile::workloads::{builtin, imported};
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_status::workloads;
use khactl_errors::codes;
use khactl_kube::builtin::{ANONYMOUS_RULE, KUBEADM};
use khactl_kube::health;
use khactl_kube::reconcile::absent_rules;
use khactl_kube::token::{self, WorkerToken};
use khactl_model::command::OperationKind;
use khactl_model::manifests::{ObjectRef, ObjectState, ObjectStatus, SetStatus};
use khactl_model::state::Key;
use khactl_pki::{CaName, CertFacts};
use khactl_proto::v1;

use super::manifests::require_api;

/// The role's name in requests and lists.
pub const ROLE: &str = "worker";
const CREATE: &str = "create a worker token";
const DISCOVERY_FILE: &str = "/etc/kubernetes/discovery.conf";
/// For the leader to apply kubeadm's objects.
const APPLY_MS: u64 = 45_000;
/// For the controller manager to sign `cluster-info`.
const SIGN_MS: u64 = 10_000;
const POLL: Duration = Duration::from_millis(100);
/// The other tokens must stay listable while the API is down.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates a token, and returns once its join command works.
///
/// # Errors
/// The request has a limit that worker tokens cannot enforce, or the API rejects the token or kubeadm's objects.
pub async fn create(
    member: &Member,
    actor: &str,
    request: &v1::CreateTokenRequest,
) -> Result<v1::CreateTokenResponse, AgentError> {
    if request.uses != 0 || !request.host_name.is_empty() {
        return Err(AgentError::new(
            codes::WORKER_TOKEN_LIMITED,
            CREATE,
            "a worker token is a Kubernetes Secret, which any host can use any number of times until it expires",
            "omit --uses and --host; use a short --ttl, or revoke the token after the join",
        ));
    }
    require_api(&member.cluster, CREATE, "a worker token").await?;
    let state = member.cluster.state();
    let spec = spec_of(&state)?;
    let ca = state.authorities.get(CaName::Kubernetes.as_str());
    let ca = ca.and_then(|ca| CertFacts::from_pem(&ca.certificate_pem).ok());
    let pin = ca
        .ok_or_else(|| missing_from_state("kubernetes"))?
        .pin
        .to_hex();
    let stored = builtin::store_kubeadm(&member.cluster, actor, &spec).await;
    stored.map_err(|r| r.with_context(CREATE))?;
    let objects = await_objects(member).await?;
    // The leader's loop may lag behind a rotation that has just ended.
    let outdated = imported::update(member, &mut CurrentSpec::default()).await;
    let ca_pem = state
        .trusted_pem(Key::Kubernetes)
        .ok_or_else(|| missing_from_state("kubernetes"))?;

    let api = api(member).await?;
    let token = WorkerToken::new(issue::entropy()?, issue::entropy()?);
    let expires_at_ms = time::wall_ms().saturating_add_unsigned(request.ttl_ms) / 1000 * 1000;
    token
        .create(&api, expires_at_ms, actor)
        .await
        .map_err(|error| api_error(CREATE, &error))?;
    tracing::info!(
        actor,
        id = token.id(),
        expires_at_ms,
        "a worker token was created"
    );

    let advisories = workloads::kept(KUBEADM, &objects)
        .into_iter()
        .chain(outdated.unwrap_or_default())
        .chain(health::node_restriction_dropped(&spec));
    let mut warnings: Vec<String> = advisories
        .map(|found| format!("{} ({}); {}", found.text, found.code, found.advice))
        .collect();
    let (anonymous, needed): (Vec<_>, Vec<_>) =
        absent_rules(&objects).partition(|rule| rule.name == ANONYMOUS_RULE);
    warnings.extend(lacking_rules(&needed));
    let deadline = time::boot_ms() + SIGN_MS.min(request.ttl_ms);
    while !token.is_usable(&api).await {
        if time::boot_ms() >= deadline {
            warnings.push("kube-controller-manager has not signed cluster-info with this token yet; `kubeadm join` waits until it has".to_owned());
            break;
        }
        time::pause(POLL).await;
    }
    let join_command = if spec.control_plane.rejects_anonymous() || !anonymous.is_empty() {
        warnings.push(format!(
            "anonymous users cannot read cluster-info in this cluster; put the field \
             discovery_kubeconfig of `khactl -o json token create --role worker` into \
             {DISCOVERY_FILE} on the node first"
        ));
        format!(
            "kubeadm join --discovery-file {DISCOVERY_FILE} --tls-bootstrap-token {}",
            token.text()
        )
    } else {
        token.join_command(&spec.api_endpoint(), &pin)
    };
    Ok(v1::CreateTokenResponse {
        id: token.id().to_owned(),
        token: token.text(),
        join_command,
        discovery_kubeconfig: token.discovery_kubeconfig(&spec.api_endpoint(), &ca_pem),
        expires_at_ms,
        warnings,
    })
}

/// A warning about rules that a worker needs, and that khactl does not create.
fn lacking_rules(rules: &[&ObjectRef]) -> Option<String> {
    let names: Vec<_> = rules.iter().map(ToString::to_string).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the imported cluster lacks {}; unless your own rules grant the same, a worker cannot \
             join or renew its certificate. To create them, see \
             docs/getting-started/migration.md#access-rules-for-workers",
            names.join(", ")
        )
    })
}

/// Waits until kubeadm's objects are applied, and returns their states.
async fn await_objects(member: &Member) -> Result<Vec<ObjectStatus>, AgentError> {
    let deadline = time::boot_ms() + APPLY_MS;
    loop {
        let listed = workloads::list(member, KUBEADM).await;
        let sets = listed
            .map(|answer| serde_json::from_str::<Vec<SetStatus>>(&answer.json).unwrap_or_default());
        let (why, is_final) = match sets.as_deref() {
            Ok([set]) => {
                let find = |state| set.objects.iter().find(|object| object.state == state);
                let Some(open) = find(ObjectState::Failed).or(find(ObjectState::Pending)) else {
                    return Ok(set.objects.clone());
                };
                (
                    format!(
                        "{} is {}: {}",
                        open.object,
                        open.state.as_str(),
                        open.detail
                    ),
                    open.state == ObjectState::Failed,
                )
            }
            Ok(_) => ("the leader's response cannot be read".to_owned(), true),
            Err(error) => (error.cause.clone(), false),
        };
        if is_final || time::boot_ms() >= deadline {
            return Err(AgentError::new(
                codes::JOIN_OBJECTS_NOT_APPLIED,
                CREATE,
                format!(
                    "the objects that `kubeadm join` needs are not applied: {}",
                    why.trim_end_matches(": ")
                ),
                format!(
                    "see `khactl status` and `khactl manifests list {KUBEADM}`, then run the command again"
                ),
            ));
        }
        time::pause(POLL).await;
    }
}

/// Adds the worker tokens to a list, or a warning if the API does not answer.
pub async fn add_to_list(member: &Member, list: &mut v1::ListTokensResponse) {
    if !member.cluster.state().runs_etcd() {
        return;
    }
    let read = async {
        let api = api(member).await.map_err(|error| error.cause)?;
        token::list(&api).await.map_err(|error| error.to_string())
    };
    let read = tokio::time::timeout(LIST_TIMEOUT, read).await;
    match read.unwrap_or_else(|_| Err("the API does not respond".to_owned())) {
        Ok(tokens) => list
            .tokens
            .extend(tokens.into_iter().map(|token| v1::Token {
                id: token.id,
                role: ROLE.to_owned(),
                expires_at_ms: token.expires_at_ms.unwrap_or(i64::MAX),
                reusable: true,
                ..v1::Token::default()
            })),
        Err(why) => list
            .warnings
            .push(format!("worker tokens are not listed: {why}")),
    }
}

/// Deletes a worker token; false if the id is not that of one.
///
/// # Errors
/// The API does not answer.
pub async fn revoke(member: &Member, actor: &str, id: &str) -> Result<bool, AgentError> {
    let context = "revoke a token";
    // A join token that was just created on another host must not be looked for in the API.
    let _ = member.cluster.barrier().await;
    let state = member.cluster.state();
    if state.tokens.contains_key(id) || !state.runs_etcd() || !token::is_id(id) {
        return Ok(false);
    }
    let revoked = token::revoke(&api(member).await?, id)
        .await
        // Operators may revoke, and a denial can quote an admission policy.
        .map_err(|error| match error.code() {
            Some(code) => api_error(
                context,
                &format!("the API server answers with HTTP status {code}"),
            ),
            None => api_error(context, &error),
        })?;
    if revoked {
        tracing::info!(actor, id, "a worker token was revoked");
        // A restore checks the tokens only until it begins.
        let _ = member.cluster.barrier().await;
        if member
            .cluster
            .state()
            .running(OperationKind::Restore)
            .is_some()
        {
            return Err(AgentError::new(
                codes::WORKER_TOKEN_FAILED,
                context,
                "the token is deleted, but a restore is running and may bring it back",
                "check `khactl token list` after the restore, and revoke the token again if it is listed",
            ));
        }
    }
    Ok(revoked)
}

fn api_error(context: &str, error: &impl std::fmt::Display) -> AgentError {
    let advice =
        "worker tokens are stored in Kubernetes; see `khactl status`, then run the command again";
    AgentError::new(codes::WORKER_TOKEN_FAILED, context, error, advice)
}
