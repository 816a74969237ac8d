//! Keeps kubeadm's own `cluster-info` and `kubeadm-config` current. The cluster state does not record every import, so the objects
//! themselves show whether this is needed. Also publishes the pod range for a network plug-in.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_kube::builtin::{KUBEADM, imported, pod_range};
use khactl_model::state::Key;
use khactl_model::status::Problem;

use super::{changed, revisions};

const DRIFT_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(member: &Member) {
    let mut current = CurrentSpec::default();
    loop {
        let seen = revisions(&member.cluster);
        let mut delay = RETRY_INTERVAL;
        if let Some(problems) = update(member, &mut current).await {
            delay = DRIFT_INTERVAL;
            member.workloads.leader.send_modify(|view| {
                view.problems.insert("imported", problems);
            });
        }
        let _ = tokio::time::timeout(delay, changed(&member.cluster, seen)).await;
    }
}

/// `None` after a temporary failure.
pub async fn update(member: &Member, current: &mut CurrentSpec) -> Option<Vec<Problem>> {
    let api = api(member).await.ok()?;
    let state = member.cluster.state();
    let spec = current.active(&state)?;
    let ca_pem = state.trusted_pem(Key::Kubernetes)?;
    // The set of a worker token has that object.
    if !state.manifests.sets.contains_key(KUBEADM) {
        let published = pod_range::publish(&api, &spec).await;
        member.task_log.note("publish the pod range", published)?;
    }
    let updated = imported::update(&api, &spec, &ca_pem, &state.manifests).await;
    member.task_log.note("update kubeadm's ConfigMaps", updated)
}
