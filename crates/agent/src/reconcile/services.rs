//! Services of type `LoadBalancer` at the VIP (docs/operating/services.md). The decisions are in `khactl_plan::failover::services`.
//!
//! ```text
//! API ──watches──▶ feed ──┬──▶ host: this member's khavip, so that it has the backends before it holds the VIP
//!                         └──▶ publish, on the leader: the Services' status and Events
//! ```

mod feed;
mod host;
mod publish;

use khactl_model::spec::ValidSpec;
use std::sync::Arc;
use std::time::Duration;

use crate::state::agent::Agent;
use crate::state::current_spec::CurrentSpec;
use crate::state::member::Member;
use crate::time;
use feed::Feed;

/// The interval for noticing a new spec, leader or khavip, and for retries.
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn spawn(agent: &Agent, member: &Arc<Member>) {
    let member = Arc::clone(member);
    agent
        .tasks
        .spawn_until_stop("Services at the VIP", async move {
            let feed = Feed::default();
            tokio::select! {
                () = Box::pin(follow_while_enabled(&member, &feed)) => {}
                () = Box::pin(host::run(&member, &feed)) => {}
                () = Box::pin(publish::run(&member, &feed)) => {}
            }
        });
}

/// The active spec, if it lists ports for Services.
fn enabled(member: &Member, current: &mut CurrentSpec) -> Option<Arc<ValidSpec>> {
    let spec = current.of(&member.cluster.state())?;
    (!spec.vip.service_ports.is_empty() && member.membership.removed().is_none()).then_some(spec)
}

async fn follow_while_enabled(member: &Member, feed: &Feed) {
    let mut current = CurrentSpec::default();
    loop {
        while enabled(member, &mut current).is_none() {
            time::tick(INTERVAL).await;
        }
        let disabled = async {
            while enabled(member, &mut current).is_some() {
                time::tick(INTERVAL).await;
            }
        };
        tokio::select! {
            () = feed.follow(member) => {}
            () = disabled => {}
        }
        feed.clear();
    }
}
