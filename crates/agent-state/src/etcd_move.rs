//! Moves etcd's leadership while the members hold their writes
//! (`khactl_plan::failover::write_hold`). If they cannot, the move is only announced, so that they
//! end the writes that it drops (`khactl_plan::failover::lost_writes`).

use futures::future::{join, join_all};
use khactl_host::HostError;
use khactl_host::etcd::EtcdClient;
use khactl_model::automation::{EtcdMove, Mandate};
use khactl_model::state::{Host, Role};
use khactl_plan::failover::write_hold::{
    DRAIN_MS, HOLD_MS, Input, Move, READ_MS_MAX, REST_MS, heir, may_ask, may_hold, members,
};
use khactl_proto::v1::{self, HoldAnswer, HoldStep};
use std::time::Duration;
use tokio::time::timeout;

use crate::member::Member;
use crate::{etcd_client, time};

/// A member that misses the announcement notices the move within a second, so a host that is down
/// must not delay the move for long.
const TIMEOUT: Duration = Duration::from_millis(100);
/// For the leader's status, and then for the members' agreement. No write waits yet.
const PREPARE_MS: u64 = 700;
/// For how long new attempts at a hold begin.
const ATTEMPTS_MS: u64 = 7_000;
const RETRY_MS: u64 = 150;
/// After this time, a leader that is being stopped is left to hand over by itself.
const BEFORE_STOP_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The longest that [`before_stop`] takes: the attempts, the last one's steps, and the handover.
pub const BEFORE_STOP_MAX: Duration =
    Duration::from_millis(ATTEMPTS_MS + 2 * PREPARE_MS + DRAIN_MS)
        .saturating_add(BEFORE_STOP_TIMEOUT)
        .saturating_add(TIMEOUT);

/// Has the etcd member `leader_id`, which `client` calls, hand over to the member `successor_id`.
///
/// # Errors
/// The transfer has failed.
pub async fn transfer(
    member: &Member,
    client: &EtcdClient,
    leader_id: u64,
    successor_id: u64,
    mandate: &Mandate<EtcdMove>,
) -> Result<(), HostError> {
    let transfer = client.move_leader(successor_id, mandate);
    if let Some(planned) = Box::pin(hold_all(member, client)).await {
        return Box::pin(confirm(member, planned, transfer)).await;
    }
    announce(member, leader_id).await;
    transfer.await
}

/// Call this before the local member is stopped. A leader then hands over by itself, but at a time
/// that no hold could be fitted to.
pub async fn before_stop(member: &Member) {
    let Some(own) = member.cluster.host() else {
        return;
    };
    if Box::pin(hand_over(member, &own)).await.is_none() {
        announce(member, own.etcd.member_id).await;
    }
}

/// `None` unless this host's member has led, and has handed over.
async fn hand_over(member: &Member, own: &Host) -> Option<()> {
    let (cluster, health) = (&member.cluster, member.health.current());
    let successor_id = heir(&cluster.state(), &health, own.id)?.etcd.member_id;
    let client = etcd_client::own(cluster, "move etcd's leadership", BEFORE_STOP_TIMEOUT).ok()?;
    let planned = hold_all(member, &client).await?;
    // The move is part of the stop, which has been permitted already.
    let transfer = client.move_leader(successor_id, &Mandate::Operator);
    let moved = confirm(member, planned, transfer).await;
    moved
        .inspect_err(|error| tracing::warn!(%error, "etcd did not hand over before its stop"))
        .ok()
}

/// Returns the move once every member holds its writes. A planned move is not urgent, so it waits
/// for a busy member: without a complete hold, it would fail writes.
async fn hold_all(member: &Member, client: &EtcdClient) -> Option<Move> {
    let until_ms = time::boot_ms() + ATTEMPTS_MS;
    while time::boot_ms() < until_ms {
        let limit = Duration::from_millis(PREPARE_MS);
        let Ok(planned) = timeout(limit, next_move(member, client)).await else {
            // The leader is busy too.
            continue;
        };
        let planned = planned?;
        let wait_ms = match ask_all(member, planned, HoldStep::Prepare, PREPARE_MS).await {
            HoldAnswer::Refuses => return None,
            HoldAnswer::Busy => RETRY_MS,
            HoldAnswer::Agrees => match ask_all(member, planned, HoldStep::Hold, DRAIN_MS).await {
                HoldAnswer::Agrees => return Some(planned),
                // The holds expire, and nothing has been dropped.
                HoldAnswer::Busy | HoldAnswer::Refuses => HOLD_MS + REST_MS + RETRY_MS,
            },
        };
        time::pause(Duration::from_millis(wait_ms)).await;
    }
    None
}

/// `None` unless `client` calls the leader, and a hold is possible.
async fn next_move(member: &Member, client: &EtcdClient) -> Option<Move> {
    if !may_ask(&member.cluster.state(), &member.health.current()) {
        return None;
    }
    let status = client.status().await.ok()?;
    let (term, leader) = (status.term, status.leader);
    (leader == status.member_id).then_some(Move { term, leader })
}

async fn confirm<T>(member: &Member, planned: Move, transfer: impl Future<Output = T>) -> T {
    let confirmed = ask_all(member, planned, HoldStep::Confirm, HOLD_MS);
    join(confirmed, transfer).await.1
}

/// The least favorable of the members' answers. One that does not come in time counts as busy.
async fn ask_all(member: &Member, planned: Move, step: HoldStep, limit_ms: u64) -> HoldAnswer {
    let state = member.cluster.state();
    let request = v1::HoldWritesRequest {
        step: step.into(),
        term: planned.term,
        leader_id: planned.leader,
    };
    let mut calls = Vec::new();
    for host in members(&state) {
        // A witness has no API server, and may be distant.
        if step == HoldStep::Prepare || host.role != Role::Witness {
            let limit = Duration::from_millis(limit_ms);
            calls.push(timeout(limit, ask(member, host, request)));
        }
    }
    let answers = join_all(calls).await.into_iter();
    let worst = answers.map(|it| it.unwrap_or(HoldAnswer::Busy)).min();
    let answer = worst.unwrap_or(HoldAnswer::Refuses);
    if answer != HoldAnswer::Agrees {
        tracing::info!(?step, ?answer, "not every member holds its writes");
    }
    answer
}

async fn ask(member: &Member, host: &Host, request: v1::HoldWritesRequest) -> HoldAnswer {
    if host.id == member.cluster.record.host_id {
        return take_step(member, request).await;
    }
    let mut peer = member.cluster.peer(host.agent_address());
    let answer = peer.hold_writes(request).await;
    answer.map_or(HoldAnswer::Refuses, |it| it.get_ref().answer())
}

/// This member's part in one step of a hold.
pub async fn take_step(member: &Member, request: v1::HoldWritesRequest) -> HoldAnswer {
    let (term, leader, hold) = (request.term, request.leader_id, &member.incidents.hold);
    let planned = Move { term, leader };
    let answer = match request.step() {
        HoldStep::Unspecified => None,
        HoldStep::Prepare => prepare(member, planned).await,
        HoldStep::Hold => {
            let mut drained = hold.drained.subscribe();
            hold.requests.send_replace(Some(Input::Requested(planned)));
            let answered = timeout(Duration::from_millis(HOLD_MS), drained.changed()).await;
            (answered.is_ok() && *drained.borrow() == Some(term)).then_some(HoldAnswer::Agrees)
        }
        HoldStep::Confirm => {
            member.incidents.etcd_move.send_replace(term);
            hold.requests.send_replace(Some(Input::Confirmed(planned)));
            Some(HoldAnswer::Agrees)
        }
    };
    answer.unwrap_or(HoldAnswer::Refuses)
}

/// Opens the connection that the hold needs. `None` if this member cannot hold.
async fn prepare(member: &Member, planned: Move) -> Option<HoldAnswer> {
    // The mover's limit ends first, so that a slow member counts as busy.
    let (cluster, limit) = (&member.cluster, Duration::from_millis(2 * PREPARE_MS));
    if !may_hold(&cluster.state(), &member.health.current()) {
        return None;
    }
    let client = etcd_client::own(cluster, "hold writes", limit).ok()?;
    if client.status().await.ok()?.leader != planned.leader {
        return None;
    }
    if cluster.host()?.role == Role::Witness {
        return Some(HoldAnswer::Agrees);
    }
    let began_ms = time::boot_ms();
    let term = client.confirmed_term().await.ok()?;
    if time::boot_ms() > began_ms + READ_MS_MAX {
        return Some(HoldAnswer::Busy);
    }
    member.incidents.hold.client.send_replace(Some(client));
    (term == planned.term).then_some(HoldAnswer::Agrees)
}

/// Lets the members notice the new leader at once. Nothing is announced if the member with this ID
/// no longer leads, because the others would take that for a move that has failed.
async fn announce(member: &Member, leader_id: u64) {
    let (cluster, state) = (&member.cluster, member.cluster.state());
    // The last poll can be a second old.
    let mut views = member.views.etcd.subscribe();
    member.wakeups.etcd.notify_one();
    let _late = timeout(TIMEOUT, views.changed()).await;
    let status = views.borrow().status.clone();
    let Some(term) = status.filter(|it| it.leader == leader_id).map(|it| it.term) else {
        return;
    };
    member.incidents.etcd_move.send_replace(term);
    let others = state.hosts.values();
    let calls = others
        .filter(|host| host.id != cluster.record.host_id)
        .map(|host| cluster.peer(host.agent_address()))
        .map(|mut peer| async move {
            let request = v1::AnnounceEtcdMoveRequest { term };
            drop(peer.announce_etcd_move(request).await);
        });
    let _late = timeout(TIMEOUT, join_all(calls)).await;
}
