//! Closes this host's own connections from the VIP once another host holds it.
//!
//! A client on the holder connects from the VIP to the VIP, so no reset from the next holder can reach it. While no other host holds the
//! VIP, the connections stay open, because they work again if it returns.

use khactl_model::automation::Action;
use std::sync::Arc;

use crate::state::agent::Agent;
use crate::state::member::Member;

pub(crate) fn spawn(agent: &Agent, member: &Arc<Member>) {
    let member = Arc::clone(member);
    agent
        .tasks
        .spawn_until_stop("close the connections from the VIP", async move {
            run(&member).await;
        });
}

async fn run(member: &Member) {
    let mut views = member.views.vip.subscribe();
    // The VIP may have moved while khad was down.
    let mut may_have_connections = true;
    while views.changed().await.is_ok() {
        let fact = views
            .borrow()
            .fact
            .as_ref()
            .map(|it| (it.holding, it.holder));
        match fact {
            Some((true, _)) => may_have_connections = true,
            Some((false, Some(holder))) if may_have_connections => {
                may_have_connections = !close_all(member, holder).await;
            }
            _ => {}
        }
    }
}

/// Returns false if it is too early, because this host still has one of the addresses.
async fn close_all(member: &Member, holder_id: u64) -> bool {
    let (state, own) = (member.cluster.state(), &member.cluster.record);
    let holder = state
        .host_by_id(holder_id)
        .filter(|it| it.id != own.host_id);
    let (Some(holder), Some(spec)) = (holder, state.readable_spec()) else {
        return false;
    };
    let evidence = format!("{} holds the VIP", holder.name);
    for vip in &spec.vip.addresses {
        let vip = vip.address();
        let Some(permit) = member.permit(Action::CloseVipConnections, &own.host_name, &evidence)
        else {
            return false;
        };
        match khactl_host::network::close_orphans_of(vip).await {
            Ok(None) => return false,
            Ok(Some(0)) => {}
            Ok(Some(closed)) => {
                let message = format!("{} closed {closed} connections from {vip}", own.host_name);
                member.acted(permit, &own.host_name, message);
            }
            Err(error) => {
                tracing::warn!(%vip, %error, "cannot close this host's connections from the VIP; their programs wait for their own timeouts");
            }
        }
    }
    true
}
