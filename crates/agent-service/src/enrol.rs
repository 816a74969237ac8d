//! Admits joining hosts. The leader decides; other hosts forward the request to it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use khactl_agent_bundle as bundle;
use khactl_agent_pki::issue;
use khactl_agent_preflight::argument_files::JoinCheck;
use khactl_agent_state::config::is_dns_label;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::member_record::MemberRecord;
use khactl_agent_state::time;
use khactl_errors::{chain, codes};
use khactl_model::command::{AdmitHost, Command, OperationKind};
use khactl_model::rehearsal::is_rehearsal;
use khactl_model::state::{ClusterState, Key, Role};
use khactl_net as net;
use khactl_pki::JoinToken;
use khactl_plan::nodes::unfenced;
use khactl_proto::v1::{self, enrol_client::EnrolClient, enrol_server::Enrol};
use tonic::{Request, Response, Status};

const CONTEXT: &str = "admit a host";
/// The maximum clock skew that leases and certificates tolerate.
const CLOCK_SKEW_MAX_MS: u64 = 2_000;

#[derive(Debug)]
pub struct EnrolService {
    member: Arc<Member>,
}

impl EnrolService {
    pub fn new(member: Arc<Member>) -> Self {
        Self { member }
    }

    async fn decide(&self, request: &v1::AdmitRequest) -> Result<v1::AdmitResponse, AgentError> {
        let received_ms = time::wall_ms();
        let address: IpAddr = request.address.parse().map_err(|_| {
            AgentError::new(
                codes::JOIN_ADDRESS_INVALID,
                CONTEXT,
                format!("`{}` is not an IP address", request.address),
                "set advertiseAddress in /etc/khactl/khad.yaml, then run `systemctl restart khad`",
            )
        })?;
        if !is_dns_label(&request.host_name) {
            return Err(AgentError::new(
                codes::HOST_NAME_INVALID,
                CONTEXT,
                "the host's name is not a DNS label",
                "set hostName in its /etc/khactl/khad.yaml, using lowercase letters, digits and hyphens, then run `systemctl restart khad` there",
            ));
        }
        // The token comes first: without it a caller learns nothing else.
        let state = self.member.cluster.state();
        let token_valid = state.tokens.get(&request.token_id).is_some_and(|token| {
            token.role != Role::Node
                && JoinToken::verify_secret(&request.token_secret, &token.secret_hash)
        });
        if !token_valid {
            return Err(AgentError::new(
                codes::TOKEN_UNKNOWN,
                CONTEXT,
                "the token is not known to this cluster",
                "create a new token on a member with `khactl token create`",
            ));
        }
        refuse_in_rehearsal(CONTEXT, &state)?;
        // This also keeps out a host that does not support the cluster's feature level.
        if request.version != env!("CARGO_PKG_VERSION") {
            return Err(AgentError::new(
                codes::JOIN_VERSION_MISMATCH,
                CONTEXT,
                format!(
                    "the host runs khad {}, but the cluster runs {}",
                    request.version,
                    env!("CARGO_PKG_VERSION")
                ),
                "install the same version on both",
            ));
        }
        if request.clock_ms.abs_diff(received_ms) > CLOCK_SKEW_MAX_MS {
            return Err(AgentError::new(
                codes::JOIN_CLOCK_SKEW,
                CONTEXT,
                format!(
                    "the clocks differ: {} on the joining host, {} on this member",
                    time::wall_text(request.clock_ms),
                    time::wall_text(received_ms)
                ),
                "synchronize both clocks with NTP, then try again",
            ));
        }
        let key_pin = issue::key_pin(&request.csr_pem)?;
        let command = AdmitHost {
            token_id: request.token_id.clone(),
            host_name: request.host_name.clone(),
            address,
            key_pin: key_pin.clone(),
        };
        // Dry-run the command, so that an invalid join is rejected before connecting back to the host.
        let mut dry_run = ClusterState::clone(&state);
        dry_run
            .apply(&khactl_model::command::Entry {
                actor: String::new(),
                at_ms: received_ms,
                command: Command::AdmitHost(command.clone()),
            })
            .map_err(|r| AgentError::refused(CONTEXT, r))?;
        unfenced::check_name(&state, &request.host_name)
            .map_err(|r| AgentError::refused(CONTEXT, r))?;
        khactl_agent_pki::company::check_host(CONTEXT, &dry_run, &request.host_name)?;
        let back = SocketAddr::new(address, khactl_model::AGENT_PORT);
        if !state.hosts.contains_key(&request.host_name) {
            net::probe_back(back, &key_pin).await.map_err(|error| {
                AgentError::new(
                    codes::JOINER_UNREACHABLE,
                    CONTEXT,
                    format!(
                        "the joining host is not reachable at its advertised address {back}: {}",
                        chain(&error)
                    ),
                    "open port 9443 between the hosts, or correct advertiseAddress in its /etc/khactl/khad.yaml and run `systemctl restart khad` there",
                )
            })?;
        }
        if request.rehearse {
            let role = dry_run.hosts[&request.host_name].role;
            let files =
                JoinCheck::prepare(&self.member.cluster, &state, &request.host_name, role).await;
            return Ok(v1::AdmitResponse {
                cluster_name: self.member.cluster.record.cluster_name.clone(),
                spec_yaml: state.spec_yaml().unwrap_or_default().to_owned(),
                bundle_arch: bundle::own_arch(&state).await,
                files_json: serde_json::to_string(&files).expect("it has text keys alone"),
                witness: role == Role::Witness,
                members: members_except(&state, &request.host_name),
                ..Default::default()
            });
        }
        let actor = format!("host:{}", request.host_name);
        let host_id = self
            .member
            .cluster
            .propose(&actor, Command::AdmitHost(command))
            .await
            .map_err(|r| r.with_context(CONTEXT))?;
        // An earlier host of this name may have left a join in the journal.
        let is_new = !state.hosts.contains_key(&request.host_name);
        let state = self.member.cluster.state();
        if is_new
            || state
                .operation_of(OperationKind::Join, &request.host_name)
                .is_none()
        {
            self.member
                .cluster
                .propose(
                    &actor,
                    Command::StartOperation {
                        kind: OperationKind::Join,
                        host_name: request.host_name.clone(),
                    },
                )
                .await?;
        }
        let certificate_pem = issue::sign(
            &state,
            &self.member.cluster.sealing(),
            &request.host_name,
            khactl_pki::CertKind::Agent.name(),
            &request.csr_pem,
        )?;
        self.member.wakeups.leader.notify_one();
        let identity = state
            .cluster
            .clone()
            .unwrap_or_else(|| unreachable_cluster(&self.member.cluster.record));
        Ok(v1::AdmitResponse {
            cluster_id: identity.id,
            cluster_name: identity.name,
            host_id,
            certificate_pem,
            authority_pem: state.trusted_pem(Key::Agents).unwrap_or_default(),
            sealing_key: self.member.cluster.sealing().all().concat().into(),
            members: members_except(&state, &request.host_name),
            spec_yaml: state.spec_yaml().unwrap_or_default().to_owned(),
            bundle_arch: bundle::own_arch(&state).await,
            files_json: String::new(),
            witness: false,
        })
    }
}

fn members_except(state: &ClusterState, name: &str) -> Vec<v1::Member> {
    let others = state.hosts.values().filter(|host| host.name != name);
    others
        .map(|host| v1::Member {
            id: host.id,
            name: host.name.clone(),
            address: host.agent_address().to_string(),
        })
        .collect()
}

/// A node's certificate opens only the node service.
pub fn refuse_nodes(request: Request<()>) -> Result<Request<()>, Status> {
    match net::identity(&request) {
        node @ net::Identity::Node { .. } => Err(net::denied(
            &node,
            "a host that is not a node",
            "run `khactl reset` first",
        )),
        _ => Ok(request),
    }
}

/// Refuses a join, or a token for one, in a rehearsal copy.
///
/// # Errors
/// The cluster is a rehearsal copy.
pub(super) fn refuse_in_rehearsal(context: &str, state: &ClusterState) -> Result<(), AgentError> {
    if !is_rehearsal(state) {
        return Ok(());
    }
    Err(AgentError::new(
        codes::REHEARSAL_ACCEPTS_NO_JOINS,
        context,
        "the cluster is a rehearsal copy, which accepts no joins",
        "use a host of the original cluster; if that cluster is lost, restore it on a clean host without `--rehearsal`",
    ))
}

/// A fallback from the member record. It is unreachable in practice, because a state without a cluster admits no host.
fn unreachable_cluster(record: &MemberRecord) -> khactl_model::state::Cluster {
    khactl_model::state::Cluster {
        id: record.cluster_id.clone(),
        name: record.cluster_name.clone(),
        created_at_ms: 0,
    }
}

#[tonic::async_trait]
impl Enrol for EnrolService {
    async fn admit(
        &self,
        request: Request<v1::AdmitRequest>,
    ) -> Result<Response<v1::AdmitResponse>, Status> {
        // Forward at most once, to avoid a loop between two agents that each consider the other the leader.
        let forwarded = matches!(net::identity(&request), net::Identity::Host { .. });
        if let Some(leader) = self.member.cluster.leader_address()
            && !forwarded
        {
            let mut client = EnrolClient::new(self.member.cluster.peers.channel(leader));
            return client
                .admit(time::within(Duration::from_secs(30), request.into_inner()))
                .await;
        }
        Ok(Response::new(self.decide(&request.into_inner()).await?))
    }
}
