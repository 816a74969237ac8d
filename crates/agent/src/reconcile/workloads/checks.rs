//! The loops that poll the API. They keep their last result while it does not answer: other checks cover that.
//!
//! A missing key in the view means "not examined yet", so a loop publishes only conclusive results. Otherwise a new leader would
//! resolve alerts whose cause persists.

use khactl_errors::codes;
use khactl_kube::builtin::KUBEADM;
use khactl_kube::health::{self, Debounce, Rollouts};
use khactl_kube::serving::{Approver, Reserved};
use khactl_kube::{node, volumes};
use khactl_model::state::Role;
use khactl_model::status::Problem;
use std::time::Duration;

use crate::pki::api_client::api;
use crate::state::current_spec::CurrentSpec;
use crate::state::member::Member;
use crate::time;

const APPROVE_INTERVAL: Duration = Duration::from_secs(2);
const REACH_INTERVAL: Duration = Duration::from_secs(15);
/// The interval after a failed connection, so that a problem appears and clears quickly.
const REACH_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The API can filter neither claims nor volumes by their state, so each pass lists them all.
const STORAGE_INTERVAL_MS: u64 = 30_000;

/// A list of all Nodes costs the API servers more in a large cluster.
pub(super) fn survey_interval(nodes: usize) -> Duration {
    Duration::from_secs(10 + nodes as u64 / 10)
}

fn publish(member: &Member, key: &'static str, problems: Option<Vec<Problem>>) {
    if let Some(problems) = problems {
        member.workloads.leader.send_modify(|view| {
            view.problems.insert(key, problems);
        });
    }
}

/// Publishes the findings with the code `advisory` as advisories, and the others as problems.
fn publish_both(
    member: &Member,
    key: &'static str,
    findings: Option<Vec<Problem>>,
    advisory: &str,
) {
    if let Some(findings) = findings {
        let (advisories, problems) = findings
            .into_iter()
            .partition(|found| found.code == advisory);
        member.workloads.leader.send_modify(|view| {
            view.problems.insert(key, problems);
            view.advisories.insert(key, advisories);
        });
    }
}

/// Active once there is a node, or a worker token has been created. Until then khactl leaves certificate requests alone.
pub(super) async fn approve_certificates(member: &Member) {
    let (mut approver, mut current) = (Approver::default(), CurrentSpec::default());
    loop {
        time::pause(APPROVE_INTERVAL).await;
        let state = member.cluster.state();
        if !state.manifests.sets.contains_key(KUBEADM) && state.nodes.records.is_empty() {
            publish(member, "serving", Some(Vec::new()));
            continue;
        }
        let Some(spec) = current.active(&state) else {
            continue;
        };
        let Ok(api) = api(member).await else { continue };
        let reserved = || Reserved::new(&spec, &state);
        match approver.pass(&api, reserved, time::boot_ms()).await {
            Ok(names) if names.is_empty() => {}
            Ok(names) => {
                tracing::info!(requests = ?names, "kubelet serving certificates were approved");
            }
            Err(error) => tracing::debug!(%error, "certificate requests were not read"),
        }
        publish(member, "serving", approver.problems());
    }
}

pub(super) async fn survey(member: &Member) {
    let (mut debounce, mut current) = (Debounce::default(), CurrentSpec::default());
    let (mut rollouts, mut stuck) = (Rollouts::default(), Debounce::default());
    let mut unmounted = Debounce::default();
    let mut storage_due_ms = 0;
    let mut interval = survey_interval(0);
    loop {
        time::pause(interval).await;
        let Ok(api) = api(member).await else { continue };
        if let Ok(findings) = health::check_cluster(&api).await {
            publish(member, "survey", debounce.confirm(findings));
        }
        let Ok(nodes) = node::list(&api).await else {
            continue;
        };
        interval = survey_interval(nodes.len());
        publish(member, "pressure", Some(health::exhausted_nodes(&nodes)));
        if let Ok(findings) = Box::pin(volumes::waiting_pods(&api, time::now_s())).await {
            publish_both(
                member,
                "volumes",
                unmounted.confirm(findings),
                codes::POD_CLAIM_UNBOUND,
            );
        }
        let state = member.cluster.state();
        let Some(spec) = current.of(&state) else {
            continue;
        };
        let level = state.feature_level;
        if time::boot_ms() >= storage_due_ms
            && let Ok(advisories) =
                Box::pin(khactl_kube::storage::advisories(&api, &spec, level, &nodes)).await
        {
            storage_due_ms = time::boot_ms() + STORAGE_INTERVAL_MS;
            member.workloads.leader.send_modify(|view| {
                view.advisories.insert("storage", advisories);
            });
        }
        if let Ok(advisories) = health::ignored_policies(&api, &spec, level).await {
            member.workloads.leader.send_modify(|view| {
                view.advisories.insert("policies", advisories);
            });
        }
        if let Ok(findings) = health::stuck_stateful_sets(&api, &nodes).await {
            publish_both(
                member,
                "stateful-sets",
                stuck.confirm(findings),
                codes::STATEFUL_SET_WAITS,
            );
        }
        if let Err(error) = rollouts
            .pass(&api, &state.manifests, &nodes, time::now_s())
            .await
        {
            tracing::debug!(status = ?error.code(), "a workload was not read");
        }
        member.workloads.leader.send_modify(|view| {
            if let Some((problems, advisories)) = rollouts.findings() {
                view.problems.insert("rollouts", problems);
                view.advisories.insert("rollouts", advisories);
            }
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
        {
            let Ok(api) = api(member).await else { continue };
            let checked = health::check_host(&api, &host.name, health::routes_to_endpoints(&spec));
            let Ok(found) = checked.await else { continue };
            findings = found;
        }
        interval = if findings.is_empty() {
            REACH_INTERVAL
        } else {
            REACH_RETRY_INTERVAL
        };
        member
            .workloads
            .host_problems
            .send_replace(debounce.confirm(findings).unwrap_or_default());
    }
}
