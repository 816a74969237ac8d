//! Gives up each of this host's roles that the assessment assigns to another host. No role waits for another.

use khactl_model::automation::Action;
use khactl_model::state::{ClusterState, Host};
use khactl_plan::health::{Handover, Health, Traffic};

use super::{hurry, step_down};
use crate::state::agent::Agent;
use crate::state::current_spec::CurrentSpec;
use crate::state::member::Member;
use crate::time;
use crate::vip::transfer::own_hand_over;

pub(super) async fn run(agent: &Agent, member: &Member) {
    let (own_id, mut spec) = (member.cluster.record.host_id, CurrentSpec::default());
    let vip = give_up(
        member,
        Action::MoveVip,
        "the VIP",
        |health, state| {
            let holds = member
                .views
                .vip
                .borrow()
                .fact
                .as_ref()
                .is_some_and(|fact| fact.holding);
            health.next_holder(state, &*spec.of(state).filter(|_| holds)?, own_id)
        },
        |to, _| async move {
            own_hand_over(&member.cluster.config, to.id, false)
                .await
                .map_err(|error| error.cause)
        },
    );
    let etcd = give_up(
        member,
        Action::MoveEtcdLeader,
        "etcd's leadership",
        |health, state| {
            health
                .next_leader(state, Traffic::Etcd, own_id)
                .filter(|_| health.etcd_leader() == Some(own_id))
        },
        |to, why| async move {
            step_down::etcd_because(agent, member, &to, Some(why.as_str()))
                .await
                .map(|()| true)
        },
    );
    let agents = give_up(
        member,
        Action::MoveAgentsLeader,
        "the agents' leadership",
        |health, state| {
            health
                .next_leader(state, Traffic::Agents, own_id)
                .filter(|_| member.cluster.raft.is_leader())
        },
        |to, _| step_down::agents(member, to.id),
    );
    tokio::join!(vip, etcd, agents);
}

/// `hand_over` gets the successor and the evidence, and returns whether this host still had the role.
async fn give_up<F: Future<Output = Result<bool, String>>>(
    member: &Member,
    action: Action,
    role: &str,
    mut wanted: impl FnMut(&Health, &ClusterState) -> Option<Handover>,
    hand_over: impl Fn(Host, String) -> F,
) {
    let mut assessment = member.health.assessment.subscribe();
    let own = &member.cluster.record.host_name;
    while assessment.changed().await.is_ok() {
        let state = member.cluster.state();
        let Some(Handover { to, why }) = wanted(&member.health.current(), &state) else {
            continue;
        };
        let Some(to) = state.host_by_id(to) else {
            continue;
        };
        let Some(permit) = member.permit(action, own, &why) else {
            continue;
        };
        hurry(member);
        let outcome = hand_over(to.clone(), why.clone()).await;
        member.automation.gate().finished(&permit, time::boot_ms());
        match outcome {
            Ok(true) => {
                tracing::warn!(to = to.name, why, "gave up {role}");
                member.acted(permit, own, format!("{own} gave up {role}"));
            }
            Ok(false) => {}
            Err(error) => tracing::warn!(to = to.name, why, error, "could not give up {role}"),
        }
    }
}
