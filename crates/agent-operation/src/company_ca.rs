//! `khactl certs csr`, `certs rotate-ca --certificate` and `init --ca-certificate`.

use khactl_agent_backup::blocking;
use khactl_agent_pki::company::{self, PENDING, Pending};
use khactl_agent_pki::issue;
use khactl_agent_preflight as preflight;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time::now_s;
use khactl_errors::codes;
use khactl_model::command::{Command, KeyCommand, OperationKind};
use khactl_model::spec::{Mode, ValidSpec};
use khactl_model::state::{ClusterState, Key, SealedSecret};
use khactl_pki::{Ca, CaRequest, CertFacts, Chain};
use khactl_proto::v1;

use super::follow::{Follower, propose_and_follow};
use super::progress::Progress;
use super::{ProgressSender, expired_ca, rotate};

pub const REQUEST: &str = "create a signing request";
pub const INSTALL: &str = "install the Kubernetes CA";

/// Catches up with the log, and refuses a cluster that cannot have a company CA.
async fn require_support(cluster: &Cluster, context: &str) -> Result<(), AgentError> {
    cluster.barrier_for(context).await?;
    if !cluster.state().runs_etcd() {
        return Err(external_mode(context));
    }
    Ok(())
}

fn external_mode(context: &str) -> AgentError {
    AgentError::new(
        codes::KEY_NOT_FOUND,
        context,
        "khactl has no Kubernetes CA in external mode",
        "configure the CA with the tool that runs the control plane",
    )
}

/// Returns the pending signing request, after creating it if necessary.
pub async fn request(
    cluster: &Cluster,
    actor: &str,
    request: v1::RequestCaRequest,
) -> Result<v1::RequestCaResponse, AgentError> {
    require_support(cluster, REQUEST).await?;
    let state = cluster.state();
    rotate::refuse_exposed_sealing_key(REQUEST, &state)?;
    let pending = match Pending::of(&state)
        .filter(|pending| !request.new_key && !pending.is_used(&state))
    {
        Some(pending) if request.rsa && !pending.rsa => {
            return Err(AgentError::new(
                codes::CA_REQUEST_MISSING,
                REQUEST,
                "the pending request has an ECDSA key",
                "add `--new-key` to replace it; a certificate for the old key can then no longer be installed",
            ));
        }
        Some(pending) => pending,
        None => create_key(cluster, actor, request.rsa).await?,
    };
    let spec = issue::spec_of(&state)?;
    Ok(v1::RequestCaResponse {
        request_pem: pending.request_pem,
        names: company::api_names(&spec, &state)
            .iter()
            .map(ToString::to_string)
            .collect(),
    })
}

async fn create_key(cluster: &Cluster, actor: &str, rsa: bool) -> Result<Pending, AgentError> {
    let name = cluster.record.cluster_name.clone();
    let made = blocking(move || CaRequest::generate(&name, rsa)).await;
    let made = made.map_err(|error| issue::pki_error(REQUEST, &error))?;
    // The first rotation could miss this secret, and the second deletes it.
    let rotating = cluster.state().rotating();
    if rotating.contains(&Key::Sealing) || rotating.contains(&Key::Kubernetes) {
        return Err(AgentError::new(
            codes::ROTATION_WRONG_PHASE,
            REQUEST,
            "the sealing key or the Kubernetes CA is being rotated",
            "complete that rotation first; `khactl status` shows its next step",
        ));
    }
    let pending = Pending {
        pin: made.pin.to_hex(),
        rsa,
        request_pem: made.request_pem,
    };
    let secret = SealedSecret {
        public_pem: serde_json::to_string(&pending).expect("it has only serializable fields"),
        ..issue::seal(
            &cluster.sealing(),
            &cluster.record.cluster_id,
            PENDING,
            made.key_pem.as_bytes(),
        )?
    };
    cluster
        .propose(actor, Command::SetSecret(secret))
        .await
        .map_err(|r| r.with_context(REQUEST))?;
    Ok(pending)
}

/// Rotates the Kubernetes CA to the pending key with this chain, or follows that rotation.
pub async fn install(
    member: &Member,
    actor: &str,
    request: &v1::InstallCaRequest,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let (cluster, progress, keys) = (&member.cluster, Progress::new(sender), [Key::Kubernetes]);
    require_support(cluster, INSTALL).await?;
    let state = cluster.state();
    let expiry = expired_ca::expiry(&state, Key::Kubernetes);
    if expiry.is_none() && is_newest(&state, &request.chain_pem) {
        let running = state.running(OperationKind::Rotate);
        let Some((id, _)) = running.filter(|(_, record)| record.keys() == keys) else {
            progress.done("this certificate is already installed").await;
            return Ok(());
        };
        let outcome = Follower::new(member, &progress, id, true)
            .per_host_steps()
            .await;
        return rotate::report_outcome(cluster, outcome, &keys, &progress).await;
    }
    if Pending::of(&state).is_none_or(|pending| pending.is_used(&state)) {
        return Err(AgentError::new(
            codes::CA_REQUEST_MISSING,
            INSTALL,
            "the cluster has no key that awaits a certificate",
            "run `khactl certs csr kubernetes`, and have that request signed; nothing was changed",
        ));
    }
    let spec = issue::spec_of(&state)?;
    let secret = issue::secret(&state, &cluster.sealing(), PENDING)?;
    let names = company::api_names(&spec, &state);
    let (ca, warnings) = company::accept(
        INSTALL,
        &request.chain_pem,
        &String::from_utf8_lossy(&secret),
        &names,
    )?;
    let confirmed = request.accept_interruption;
    if expiry.is_some() {
        rotate::refuse_exposed_sealing_key(INSTALL, &state)?;
    } else {
        rotate::check(member, &state, &spec, &keys, confirmed).await?;
    }
    for warning in warnings {
        progress.warn("check", &warning).await;
    }
    let text = "do not copy the kubelets' ca.crt from a kubeconfig or a Pod: those include the root, so the kubelets would accept \
                every client of the company (docs/operating/certificates.md)";
    progress.warn("check", text).await;
    let sealed = SealedSecret {
        public_pem: ca.certificate_pem().to_owned(),
        ..issue::seal(
            &cluster.sealing(),
            &cluster.record.cluster_id,
            Key::Kubernetes.name(),
            &secret,
        )?
    };
    if let Some(expiry) = expiry {
        return expired_ca::replace(cluster, actor, sealed, &expiry, confirmed, &progress).await;
    }
    let next = vec![sealed];
    let outcome = propose_and_follow(
        member,
        INSTALL,
        actor,
        vec![Command::Keys(KeyCommand::Begin { next })],
        &progress,
    )
    .await;
    rotate::report_outcome(cluster, outcome, &keys, &progress).await
}

/// Whether this is the chain of the next CA or, without one, of the active CA.
fn is_newest(state: &ClusterState, chain_pem: &str) -> bool {
    let newest = state
        .next_key(Key::Kubernetes)
        .cloned()
        .or_else(|| state.active_key(Key::Kubernetes));
    newest.is_some_and(|ca| {
        CertFacts::from_pem(&ca.public_pem).is_ok_and(|facts| {
            Chain::validate(chain_pem, facts.pin, now_s()) == Ok(Chain::stored(&ca.public_pem))
        })
    })
}

/// Validates the CA of a new cluster.
pub(super) async fn for_init(
    agent: &Agent,
    spec: &ValidSpec,
    (chain_pem, key_pem): (&str, &str),
    progress: &Progress<'_>,
) -> Result<Ca, AgentError> {
    if spec.control_plane.mode == Mode::External {
        return Err(external_mode(INSTALL));
    }
    let host = (
        agent.config.host_name.as_str(),
        preflight::own_address(agent, INSTALL)?,
    );
    let (ca, warnings) = company::accept(
        INSTALL,
        chain_pem,
        key_pem,
        &company::host_names(spec, host),
    )?;
    for warning in warnings {
        progress.warn("check", &warning).await;
    }
    Ok(ca)
}
