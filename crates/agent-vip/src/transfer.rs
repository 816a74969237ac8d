//! Planned transfers of the VIP or the agents' leadership to a named host. Each returns once that host has taken over, and does not
//! report a duration.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::cluster::{Cluster, raft_error};
use khactl_agent_state::config::Config;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::{chain, codes};
use khactl_model::automation::{Mandate, VipMove};
use khactl_model::facts::VipFact;
use khactl_model::state::{ClusterState, Host, Role};
use khactl_plan::REPORT_FRESH_MS;
use khactl_plan::health::{MovableRole, Need, Succession, Traffic, successor};
use khactl_proto::v1;
use khactl_raft::Error;

use crate::client::VipClient;

pub const VIP: &str = "transfer the VIP";
pub const LEADER: &str = "transfer leadership";

/// The timeout for querying another host's khavip status.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// A hand-over takes milliseconds; at the longest lease the others need two seconds to find a new holder, should the
/// successor fail in the middle.
const VIP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a holder, because no host holds the VIP during a handover.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Covers the target's election and one more if that fails. Longer than the leader's own timeout.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// The most handovers that one transfer requests. Each resets the clients' connections.
const TRIES: u32 = 4;

/// Hands the VIP over to that host. Needs no leader.
///
/// # Errors
/// The host cannot hold the VIP, or did not acquire it.
pub async fn vip(cluster: &Cluster, host_name: &str) -> Result<v1::TransferResponse, AgentError> {
    let state = cluster.state();
    if state
        .readable_spec()
        .is_some_and(|spec| spec.vip.addresses.is_empty())
    {
        return Err(AgentError::new(
            codes::CLUSTER_HAS_NO_VIP,
            VIP,
            "this cluster has no VIP: clients use spec.endpoint",
            "take the host out of rotation at your load balancer",
        ));
    }
    let target = target(&state, host_name, VIP)?;
    if target.role == Role::Witness {
        return Err(AgentError::new(
            codes::VIP_TARGET_IS_WITNESS,
            VIP,
            format!("{host_name} is a witness: it votes and never holds the VIP"),
            "specify a control-plane host",
        ));
    }
    if !state.lease.members.contains(&target.id) {
        return Err(AgentError::new(
            codes::VIP_TARGET_NOT_MEMBER,
            VIP,
            format!("{host_name} is not a member of the lease"),
            "wait until `khactl status` shows it as a member of the lease",
        ));
    }
    // A named successor only gets a head start, so another host can win the lease. That host is then asked to hand over too.
    let mut released_by: Option<String> = None;
    let mut tries = 0..TRIES;
    let (mut holder, mut views) = await_holder(cluster, &state, HOLDER_TIMEOUT)
        .await
        .ok_or_else(no_holder)?;
    while holder.id != target.id {
        let released = released_by.is_some();
        if tries.next().is_none() {
            return Err(if released {
                not_acquired(&target)
            } else {
                keeps_moving(&holder)
            });
        }
        refuse_unfit(&target, views.get(&target.id)).map_err(|unfit| {
            if released {
                not_acquired(&target)
            } else {
                unfit
            }
        })?;
        if hand_over(cluster, &holder, target.id, true, &Mandate::Operator).await? {
            released_by.get_or_insert(holder.name);
        }
        (holder, views) = await_holder(cluster, &state, VIP_TIMEOUT)
            .await
            .ok_or_else(|| not_acquired(&target))?;
    }
    if let Some(from) = &released_by {
        tracing::info!(from, to = target.name, "the VIP was transferred");
    }
    Ok(v1::TransferResponse {
        moved: released_by.is_some(),
        from: released_by.unwrap_or(holder.name),
    })
}

fn no_holder() -> AgentError {
    AgentError::new(
        codes::VIP_TRANSFER_WITHOUT_HOLDER,
        VIP,
        "no reachable host holds the VIP",
        "`khactl status` shows why each host does not hold it",
    )
}

fn keeps_moving(holder: &Host) -> AgentError {
    AgentError::new(
        codes::VIP_TRANSFER_WITHOUT_HOLDER,
        VIP,
        format!(
            "the VIP keeps moving between hosts; {} held it last",
            holder.name
        ),
        "`khactl status` shows why hosts cannot hold the VIP; try again when it is stable",
    )
}

fn not_acquired(target: &Host) -> AgentError {
    AgentError::new(
        codes::VIP_NOT_ACQUIRED,
        VIP,
        format!(
            "the VIP was released, but {} did not acquire it",
            target.name
        ),
        "`khactl status` shows which host holds the VIP, and why the target does not",
    )
    .timed_out()
}

/// The local khavip's status.
pub async fn own_view(config: &Config) -> Option<VipFact> {
    VipClient::new(&config.vip_socket()).status().await
}

pub fn target(state: &ClusterState, host_name: &str, context: &str) -> Result<Host, AgentError> {
    state.hosts.get(host_name).cloned().ok_or_else(|| {
        AgentError::new(
            codes::HOST_NOT_FOUND,
            context,
            format!("there is no host {host_name}"),
            "`khactl status` lists the hosts",
        )
    })
}

fn refuse_unfit(target: &Host, view: Option<&VipFact>) -> Result<(), AgentError> {
    let name = &target.name;
    let Some(view) = view else {
        return Err(AgentError::new(
            codes::VIP_TARGET_UNREACHABLE,
            VIP,
            format!("khavip on {name} does not respond"),
            format!("check that {name} is up, and see `khactl logs khavip --host {name}`"),
        ));
    };
    if view.fit && view.ready {
        return Ok(());
    }
    let why = match view.reason.as_str() {
        "" if view.fit => "its khavip has just started and is still in its quiet period",
        "" => "no backend of its balancer is healthy, or its interface is down",
        reason => reason,
    };
    Err(AgentError::new(
        codes::VIP_TARGET_INELIGIBLE,
        VIP,
        format!("{name} cannot hold the VIP now: {why}"),
        format!("fix the cause; see `khactl logs khavip --host {name}` for details"),
    ))
}

/// Waits until a host holds the VIP. Returns it with the status of every member's khavip.
async fn await_holder(
    cluster: &Cluster,
    state: &ClusterState,
    timeout: Duration,
) -> Option<(Host, BTreeMap<u64, VipFact>)> {
    let deadline = khactl_sys::clock::boottime() + timeout;
    let members: Vec<Host> = state
        .lease
        .members
        .iter()
        .filter_map(|id| state.host_by_id(*id).cloned())
        .collect();
    loop {
        let views = views(cluster, &members).await;
        let holder = members
            .iter()
            .find(|host| views.get(&host.id).is_some_and(|view| view.holding));
        if let Some(holder) = holder {
            return Some((holder.clone(), views));
        }
        if khactl_sys::clock::boottime() >= deadline {
            return None;
        }
        time::pause(POLL_INTERVAL).await;
    }
}

/// The khavip status of each of these hosts that responds, by host ID.
pub async fn views(cluster: &Cluster, members: &[Host]) -> BTreeMap<u64, VipFact> {
    let queries = members
        .iter()
        .map(|host| async move { (host.id, view(cluster, host).await) });
    join_all(queries)
        .await
        .into_iter()
        .filter_map(|(id, view)| Some((id, view?)))
        .collect()
}

/// A host's khavip status. `None` if its khavip or its agent does not respond.
pub async fn view(cluster: &Cluster, host: &Host) -> Option<VipFact> {
    if host.id == cluster.record.host_id {
        return own_view(&cluster.config).await;
    }
    let answer = cluster
        .peer(host.agent_address())
        .vip_view(time::within(PEER_TIMEOUT, v1::VipViewRequest {}))
        .await
        .ok()?;
    serde_json::from_str(&answer.into_inner().json).ok()
}

/// Has the holder's khavip hand the VIP over to that host; false if it does not hold it any more. A `planned` move waits for a lull.
///
/// # Errors
/// The holder's agent, or its khavip, does not answer.
pub async fn hand_over(
    cluster: &Cluster,
    holder: &Host,
    successor_id: u64,
    planned: bool,
    mandate: &Mandate<VipMove>,
) -> Result<bool, AgentError> {
    if holder.id == cluster.record.host_id {
        return own_hand_over(&cluster.config, successor_id, planned, mandate).await;
    }
    cluster
        .peer(holder.agent_address())
        .hand_over_vip(time::within(
            VIP_TIMEOUT,
            v1::HandOverVipRequest {
                successor_id,
                planned,
            },
        ))
        .await
        .map(|answer| answer.into_inner().held)
        .map_err(|status| AgentError::from_status(VIP, &status))
}

/// Has this host's khavip hand the VIP over; true if it held it.
///
/// # Errors
/// khavip does not respond.
pub async fn own_hand_over(
    config: &Config,
    successor_id: u64,
    planned: bool,
    _: &Mandate<VipMove>,
) -> Result<bool, AgentError> {
    VipClient::new(&config.vip_socket())
        .hand_over(successor_id, planned)
        .await
        .map_err(|error| {
            AgentError::new(
                codes::VIP_HOLDER_REFUSED,
                VIP,
                chain(&error),
                "see `khactl logs khavip`",
            )
        })
}

/// Transfers the agents' leadership to the named host.
///
/// # Errors
/// The host is not eligible, or did not become the leader.
pub async fn leader(
    cluster: &Cluster,
    host_name: &str,
) -> Result<v1::TransferResponse, AgentError> {
    cluster
        .across_election(|| ask_leader(cluster, host_name))
        .await
}

async fn ask_leader(
    cluster: &Cluster,
    host_name: &str,
) -> Result<v1::TransferResponse, AgentError> {
    match cluster.leader_address() {
        None => leader_here(cluster, host_name).await,
        Some(leader) => cluster
            .peer(leader)
            .transfer_leader(time::within(
                LEADER_TIMEOUT,
                v1::TransferRequest {
                    host: host_name.to_owned(),
                },
            ))
            .await
            .map(tonic::Response::into_inner)
            .map_err(|status| AgentError::from_status(LEADER, &status)),
    }
}

/// Performs the leadership transfer on the current leader.
///
/// # Errors
/// This host is not the leader, or as for [`leader`].
pub async fn leader_here(
    cluster: &Cluster,
    host_name: &str,
) -> Result<v1::TransferResponse, AgentError> {
    let target = target(&cluster.state(), host_name, LEADER)?;
    let from = cluster.record.host_name.clone();
    if target.id == cluster.record.host_id && cluster.raft.is_leader() {
        return Ok(v1::TransferResponse { moved: false, from });
    }
    if !cluster.raft.status().borrow().is_voter(target.id) {
        return Err(AgentError::new(
            codes::LEADER_TARGET_NOT_VOTER,
            LEADER,
            format!("{host_name} is not a Raft voter"),
            "wait until `khactl status` shows it as a voter",
        ));
    }
    match cluster
        .raft
        .transfer_leader(target.id, &Mandate::Operator)
        .await
    {
        Ok(()) => Ok(v1::TransferResponse { moved: true, from }),
        Err(error @ Error::Behind { .. }) => Err(AgentError::new(
            codes::LEADER_TARGET_BEHIND,
            LEADER,
            &error,
            format!("check that {host_name} is up and reachable, then try again"),
        )),
        Err(error @ Error::Transfer { .. }) => Err(AgentError::new(
            codes::LEADER_TRANSFER_FAILED,
            LEADER,
            &error,
            "check the current leader with `khactl status`, then try again",
        )
        .timed_out()),
        Err(error) => Err(raft_error(LEADER, &error)),
    }
}

/// Transfers the leadership to a fully caught-up voter, if there is one.
pub async fn hand_leadership_over(member: &Member) {
    if let Some(next) = next_leader(member)
        && let Err(error) = member
            .cluster
            .raft
            .transfer_leader(next, &Mandate::Operator)
            .await
    {
        tracing::warn!(error = %chain(&error), "leadership was not transferred");
    }
}

/// The ID of the voter that can take over this host's leadership at once.
pub fn next_leader(member: &Member) -> Option<u64> {
    let cluster = &member.cluster;
    let status = cluster.raft.status().borrow().clone();
    if !status.is_leader {
        return None;
    }
    let own = cluster.record.host_id;
    let now_ms = time::boot_ms();
    let reports = cluster.reports().aged(now_ms);
    // Right after an election, no other host has reported yet.
    let no_reports_yet = reports.keys().all(|id| *id == own);
    let is_alive = |id: u64| {
        no_reports_yet
            || reports
                .get(&id)
                .is_some_and(|(_, age_ms)| *age_ms <= REPORT_FRESH_MS)
    };
    // The voter must be caught up, because a transfer to a lagging one can take seconds. It must also be reporting, because a dead
    // voter appears caught up while there are no writes. Ring order by ID makes successive transfers reach every voter.
    let (state, health) = (cluster.state(), member.health.current());
    let mut ready: Vec<&Host> = state.hosts.values().collect();
    ready.retain(|host| {
        status.is_voter(host.id) && status.behind(host.id) == 0 && is_alive(host.id)
    });
    ready.sort_by_key(|host| (host.id < own, host.id));
    let facts = Succession {
        reports: Some(&reports),
        ..Succession::new(&state, &health, own, Need::Any, ready)
    };
    successor(MovableRole::Leader(Traffic::Agents), &facts).map(|host| host.id)
}
