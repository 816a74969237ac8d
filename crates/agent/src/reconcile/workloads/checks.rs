//! The loops that poll the API. They report nothing while it does not answer: other checks cover that.

use khactl_kube::builtin::KUBEADM;
use khactl_kube::health::{self, Debounce};
use khactl_kube::node;
use khactl_kube::serving::{Approver, Reserved};
use khactl_model::state::Role;
use std::time::Duration;

use crate::pki::api_client::api;
use crate::state::current_spec::CurrentSpec;
use crate::state::member::Member;
use crate::time;

const APPROVE_INTERVAL: Duration = Duration::from_secs(2);
const REACH_INTERVAL: Duration = Duration::from_secs(15);
/// The interval after a failed connection, so that a problem appears and clears quickly.
const REACH_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A list of all Nodes costs the API servers more in a large cluster.
pub(super) fn survey_interval(nodes: usize) -> Duration {
    Duration::from_secs(10 + nodes as u64 / 10)
}

/// Active once the first worker token has been created. Until then khactl leaves certificate requests alone.
pub(super) async fn approve_certificates(member: &Member) {
    let (mut approver, mut current) = (Approver::default(), CurrentSpec::default());
    loop {
        time::pause(APPROVE_INTERVAL).await;
        let state = member.cluster.state();
        let spec = current
            .active(&state)
            .filter(|_| state.manifests.sets.contains_key(KUBEADM));
        let Some(spec) = spec else { continue };
        let Ok(api) = api(member).await else { continue };
        let reserved = || Reserved::new(&spec, &state);
        match approver.pass(&api, reserved, time::boot_ms()).await {
            Ok(names) if names.is_empty() => {}
            Ok(names) => {
                tracing::info!(requests = ?names, "kubelet serving certificates were approved");
            }
            Err(error) => tracing::debug!(%error, "certificate requests were not read"),
        }
        member.workloads.leader.send_modify(|view| {
            view.problems.insert("serving", approver.problems());
        });
    }
}

pub(super) async fn survey(member: &Member) {
    let (mut debounce, mut current) = (Debounce::default(), CurrentSpec::default());
    let mut interval = survey_interval(0);
    loop {
        time::pause(interval).await;
        let Ok(api) = api(member).await else { continue };
        let findings = health::check_cluster(&api).await.unwrap_or_default();
        let nodes = node::list(&api).await.unwrap_or_default();
        interval = survey_interval(nodes.len());
        let state = member.cluster.state();
        let Some(spec) = current.of(&state) else {
            continue;
        };
        member.workloads.leader.send_modify(|view| {
            view.problems.insert("survey", debounce.confirm(findings));
            view.advisories.insert(
                "survey",
                health::hosts_without_node(&spec, state.hosts.values(), &nodes),
            );
        });
    }
}

/// Runs on every host with an API server.
pub(super) async fn reach_services(member: &Member) {
    let (mut debounce, mut current) = (Debounce::default(), CurrentSpec::default());
    let mut interval = REACH_INTERVAL;
    loop {
        time::pause(interval).await;
        let state = member.cluster.state();
        let host = member
            .cluster
            .host()
            .filter(|host| host.role == Role::ControlPlane && host.removal.is_none());
        let mut findings = Vec::new();
        if let Some(host) = host.filter(|_| state.runs_etcd())
            && let Some((_, spec)) = current.on_host(&state, host.id)
            && let Ok(api) = api(member).await
        {
            let checked = health::check_host(&api, &host.name, health::routes_to_endpoints(&spec));
            findings = checked.await.unwrap_or_default();
        }
        interval = if findings.is_empty() {
            REACH_INTERVAL
        } else {
            REACH_RETRY_INTERVAL
        };
        member
            .workloads
            .host_problems
            .send_replace(debounce.confirm(findings));
    }
}
