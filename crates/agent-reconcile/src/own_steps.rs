//! Checks the steps of this host's init, join or recovery that can only be verified locally. The results reach the leader in the host
//! report. It is a separate task because a check may take seconds and must not delay reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use khactl_agent_bundle as bundle;
use khactl_agent_preflight::external;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_state::views::Views;
use khactl_model::command::OperationKind;
use khactl_plan::Status;
use khactl_plan::operation::{API_AT_VIP, BUNDLE, CERTIFICATES};

/// Polling is needed because no event signals that a bundle has arrived or an API server responds.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub async fn run(member: Arc<Member>) {
    let mut applied = member.cluster.raft.applied();
    loop {
        applied.borrow_and_update();
        let steps = check(&member).await;
        let idle = steps.is_empty();
        if member.views.own_steps.send_replace(steps) != *member.views.own_steps.borrow() {
            member.wakeups.host.notify_one();
        }
        if !idle {
            time::pause(CHECK_INTERVAL).await;
        } else if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Each step with what it waits for; empty while this host has no such operation.
async fn check(member: &Member) -> BTreeMap<String, Option<String>> {
    let state = member.cluster.state();
    let kinds = [
        OperationKind::Init,
        OperationKind::Join,
        OperationKind::Recover,
    ];
    let own = state.running_operations().find(|(_, known)| {
        kinds.contains(&known.kind) && known.host_name == member.cluster.record.host_name
    });
    let Some((_, operation)) = own else {
        return BTreeMap::new();
    };
    let mut steps = BTreeMap::from([(CERTIFICATES.to_owned(), certificates(&member.views).err())]);
    if operation.kind == OperationKind::Join {
        steps.insert(BUNDLE.to_owned(), bundle::missing(member).await);
    } else if let Some(spec) = state.readable_spec().filter(|_| !state.runs_etcd()) {
        steps.insert(
            API_AT_VIP.to_owned(),
            external::answers_at_vip(member, &spec).await.err(),
        );
    }
    steps
}

fn certificates(views: &Views) -> Result<(), String> {
    let view = views.host.borrow();
    match view.plan.components.iter().find(|(name, _)| *name == "pki") {
        Some((_, Status::Ready | Status::Absent)) => Ok(()),
        Some((_, status)) => {
            let failures = view.failures.iter().map(|failure| failure.text.as_str());
            Err([status.why()]
                .into_iter()
                .chain(failures)
                .collect::<Vec<_>>()
                .join("; "))
        }
        None => Err("the agent is still planning".to_owned()),
    }
}
