//! The one source of which hosts are silent (`khactl_plan::failover::silence`). It waits for nothing but the local khavip.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_vip::client::VipClient;
use khactl_agent_vip::transfer;
use khactl_plan::failover::silence::{Contacts, POLL_MS};

use super::machine::within;

pub async fn run(member: Arc<Member>) {
    let mut vip = VipClient::new(&member.cluster.config.vip_socket());
    while member.membership.removed().is_none() {
        let wait_ms = poll(&member, &mut vip).await.unwrap_or(POLL_MS);
        time::pause(Duration::from_millis(wait_ms)).await;
    }
    member.views.contacts.send_replace(Contacts::default());
}

/// Returns the delay until the next poll.
async fn poll(member: &Member, vip: &mut VipClient) -> Option<u64> {
    let asked_ms = time::boot_ms();
    let fact = vip.status().await?;
    let contacts = Contacts::of(&fact, asked_ms, time::boot_ms());
    let silent = contacts.silent_hosts();
    let wait_ms = contacts.next_poll_ms(&member.fences.armed());
    member.views.contacts.send_replace(contacts);
    let replace = |known: &mut _| std::mem::replace(known, silent.clone()) != silent;
    member.views.silent_hosts.send_if_modified(replace);
    // A controller that khavip has paused is resumed from the VIP loop's view.
    if !fact.stopped_components.is_empty() {
        member.wakeups.vip.notify_one();
    }
    Some(wait_ms)
}

/// The contacts of each of these members' khavips that answers in time, by host ID.
pub(super) async fn ask(
    cluster: &Cluster,
    members: Vec<u64>,
    limit_ms: u64,
) -> BTreeMap<u64, Contacts> {
    let state = &cluster.state();
    let queries = members.into_iter().map(|id| async move {
        let asked_ms = time::boot_ms();
        let fact = within(limit_ms, transfer::view(cluster, state.host_by_id(id)?)).await??;
        Some((id, Contacts::of(&fact, asked_ms, time::boot_ms())))
    });
    join_all(queries).await.into_iter().flatten().collect()
}
