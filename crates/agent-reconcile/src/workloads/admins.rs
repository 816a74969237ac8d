//! On the leader: keeps one binding for each administrator. It is the automatic action
//! `correct-drift`.

use std::time::Duration;

use khactl_agent_pki::admins;
use khactl_agent_pki::api_client::api;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_model::state::PEOPLE_LEVEL;

/// The interval for noticing a grant or a revocation, and for retrying.
const INTERVAL: Duration = Duration::from_millis(500);
const DRIFT_MS: u64 = 5_000;

pub(super) async fn run(member: &Member) {
    let (mut synced, mut due_ms) = (None, 0);
    loop {
        time::tick(INTERVAL).await;
        let state = member.cluster.state();
        let groups = Some(state.people.groups());
        if state.feature_level < PEOPLE_LEVEL || (synced == groups && time::boot_ms() < due_ms) {
            continue;
        }
        drop(state);
        let Ok(api) = api(member).await else { continue };
        let outcome = Box::pin(admins::sync(&member.cluster, &api)).await;
        let task = "update the administrators' bindings";
        synced = member.task_log.note(task, outcome).and(groups);
        due_ms = time::boot_ms() + DRIFT_MS;
    }
}
