//! On the leader: keeps the admission policy that refuses Services on reserved ports. It is the automatic action `correct-drift`.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_kube::admission;
use khactl_plan::failover::services::{PORT_POLICY, ReservedPorts};

/// The interval for noticing a new member or spec.
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_MS: u64 = 3_000;
const DRIFT_MS: u64 = 15_000;

pub(super) async fn run(member: &Member) {
    let (mut current, mut tried, mut due_ms) = (CurrentSpec::default(), None, 0);
    loop {
        time::tick(INTERVAL).await;
        let state = member.cluster.state();
        let addresses = state.hosts.values().map(|host| host.address);
        let spec = current.active(&state);
        let Some(wanted) = spec.map(|spec| ReservedPorts::new(&spec, addresses)) else {
            continue;
        };
        drop(state);
        if tried.as_ref() == Some(&wanted) && time::boot_ms() < due_ms {
            continue;
        }
        let Ok(api) = api(member).await else { continue };
        let outcome = match Box::pin(admission::enforce(&api, PORT_POLICY, &wanted.policy())).await
        {
            // Kubernetes before 1.30 has no admission policies.
            Err(error) if error.code() == Some(404) => Ok(()),
            outcome => outcome,
        };
        let task = "apply the admission policy for reserved ports";
        let is_applied = member.task_log.note(task, outcome).is_some();
        tried = Some(wanted);
        due_ms = time::boot_ms() + if is_applied { DRIFT_MS } else { RETRY_MS };
    }
}
