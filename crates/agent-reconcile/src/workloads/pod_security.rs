//! On the leader: labels the namespaces in data from before Pod Security was enforced, as after a
//! restore or an import. It is the automatic action `label-namespaces`.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_pki::notes;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_kube::Api;
use khactl_kube::pod_security::{self, ENFORCE, Failure};
use khactl_model::automation::Action;
use khactl_plan::spec::pod_security::Labeling;

use super::actor;

/// Short, because the controller managers wait.
const INTERVAL: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// After failing for so long, the leader lets the controller managers start, and keeps trying. The
/// cause may be a webhook whose Pods need them.
const HOLD_MAX_MS: u64 = 30_000;
const NAMED_MAX: usize = 20;
const TASK: &str = "label the namespaces for Pod Security";

pub(super) async fn run(member: &Member) {
    let (mut current, mut labeled, mut failing_since_ms) = (CurrentSpec::default(), vec![], None);
    loop {
        time::tick(INTERVAL).await;
        let state = member.cluster.state();
        let Some(spec) = current.active(&state) else {
            continue;
        };
        let Some(mut note) = Labeling::due(&spec, &state) else {
            continue;
        };
        let is_awaited = Labeling::is_awaited(&spec, &state);
        drop(state);
        let Ok(api) = api(member).await else { continue };
        if api.get("/api/v1/namespaces/kube-system").await.is_err() {
            continue;
        }
        let outcome = Box::pin(settle(member, &api, note.is_enforced, &mut labeled)).await;
        note.labeled = labeled.iter().take(NAMED_MAX).cloned().collect();
        let outcome = outcome.map_err(Failure::into_api_error);
        if member.task_log.note(TASK, outcome).is_some() {
            failing_since_ms = None;
            labeled.clear();
            store(member, &note).await;
            continue;
        }
        let since_ms = *failing_since_ms.get_or_insert_with(time::boot_ms);
        if is_awaited && time::boot_ms() - since_ms >= HOLD_MAX_MS {
            note.is_enforced = false;
            store(member, &note).await;
        }
        time::pause(RETRY_PAUSE).await;
    }
}

async fn settle(
    member: &Member,
    api: &Api,
    is_enforced: bool,
    labeled: &mut Vec<String>,
) -> Result<(), Failure> {
    if pod_security::is_marked(api).await? == is_enforced {
        return Ok(());
    }
    if is_enforced {
        let mut outcome = Ok(());
        for (name, why) in pod_security::survey(api).await? {
            // The other namespaces still get their labels.
            if let Err(failure) = pod_security::exempt(api, &name, false).await {
                outcome = Err(failure);
                continue;
            }
            let message = format!("labeled the namespace {name} with {ENFORCE}=privileged");
            let evidence = format!("its data is from before Pod Security, which refuses the {why}");
            let event = Action::LabelNamespaces.event(time::wall_ms(), "", message, evidence);
            member.monitoring.record(event);
            labeled.push(name);
        }
        outcome?;
    }
    pod_security::mark(api, is_enforced).await
}

async fn store(member: &Member, note: &Labeling) {
    let cluster = &member.cluster;
    let stored = async {
        let entry = vec![notes::entry(cluster, note)?];
        cluster.propose_all(&actor(&cluster.record), entry).await?;
        cluster.barrier().await
    };
    let error = Box::pin(stored).await.err();
    let task = "record that the namespaces have their labels for Pod Security";
    member.task_log.note_own(task, error.as_ref());
}
