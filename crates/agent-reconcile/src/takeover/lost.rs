//! Runs the state machines that clear the Leases of a lost host (`khactl_plan::failover::takeover::lost_lease`).

use std::sync::Arc;

use futures::StreamExt as _;
use khactl_agent_state::member::Member;
use khactl_host::leader_lease::{Cleared, ReadLease};
use khactl_model::component::ComponentName;
use khactl_model::leader_lease::LeaderLease;
use khactl_model::state::Host;
use khactl_plan::failover::takeover::lost_lease::{Effect, Input, LostLease, PEER_MS};
use tokio::sync::Mutex;
use tokio_stream::wrappers::WatchStream;

use super::watched_lease::WatchedLease;
use crate::machine::{self, within};
use crate::silence;

/// The Lease's client, and its last read.
type Lease = Mutex<(WatchedLease, Option<ReadLease>)>;

pub(super) async fn run(member: Arc<Member>, component: ComponentName) {
    let contacts = WatchStream::new(member.views.contacts.subscribe());
    let facts = contacts.map(|own| Input::Hosts(own, member.fences.armed()));
    let machine = std::sync::Mutex::new(LostLease::new(component));
    let lease = Mutex::new((WatchedLease::of(component), None));
    machine::run(&member, &machine, facts, |effect| {
        execute(&member, component, &lease, effect)
    })
    .await;
}

async fn execute(
    member: &Member,
    component: ComponentName,
    lease: &Lease,
    effect: Effect,
) -> Option<Input> {
    let (cluster, (lease, last)) = (&member.cluster, &mut *lease.lock().await);
    let host = |lease: &LeaderLease| Host::name_on(lease.holder_host().unwrap_or_default());
    let outcome = match effect {
        Effect::Read(port) => lease.read(cluster, port).await.map(|read| {
            *last = read;
            Input::Lease {
                lease: last
                    .as_ref()
                    .map(|read| read.lease.clone())
                    .unwrap_or_default(),
                is_leading: cluster.raft_view().leading,
            }
        }),
        Effect::AskMembers(members) => Ok(Input::Contacts(
            silence::ask(cluster, members, PEER_MS).await,
        )),
        Effect::Confirm => match within(PEER_MS, cluster.raft.linearizable()).await {
            Some(Ok(_)) => Ok(Input::Confirmed),
            _ => Err("a majority of the agents did not respond in time".to_owned()),
        },
        Effect::Clear(resource_version, permit) => {
            let Some(read) = last else {
                return Some(Input::Failed);
            };
            let cleared = lease
                .clear_with(member, read, &resource_version, permit)
                .await;
            cleared.map(|cleared| match cleared {
                Cleared::Done => {
                    tracing::info!(%component, host = host(&read.lease), holder = read.lease.holder, "a lost host's Lease was cleared: self-fencing has stopped the holder");
                    Input::Cleared
                }
                Cleared::Conflict => Input::Failed,
            })
        }
        Effect::Leave(holder, refusal) => {
            let host = host(&last.as_ref()?.lease);
            tracing::info!(%component, host, holder, reason = %refusal, "a lost host's Lease is left to expire");
            return None;
        }
    };
    let log = |error: &String| tracing::debug!(%component, error, "a lost host's Lease was not cleared yet");
    Some(outcome.inspect_err(log).unwrap_or(Input::Failed))
}
