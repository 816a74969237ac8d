//! Tells the members that etcd's leadership is about to move, so that they notice the new leader at once and end the writes that the
//! move has dropped (`khactl_plan::failover::lost_writes`).

use futures::future::join_all;
use khactl_proto::v1;
use std::time::Duration;
use tokio::time::timeout;

use crate::member::Member;

/// A member that misses the announcement notices the move within a second, so a host that is down must not delay the move for long.
const TIMEOUT: Duration = Duration::from_millis(100);

/// Call this just before the member with this ID is asked to hand over. Nothing is announced if it no longer leads, because the members
/// would take that for a move that has failed.
pub async fn announce(member: &Member, leader_id: u64) {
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

/// The same for the local member. A leader also hands over by itself when it is stopped.
pub async fn announce_own(member: &Member) {
    if let Some(host) = member.cluster.host() {
        announce(member, host.etcd.member_id).await;
    }
}
