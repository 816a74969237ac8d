//! Renders the add-ons and kubeadm's objects from the spec, and stores them as sets when they differ.

use khactl_errors::codes;
use khactl_kube::builtin::registration::{self, Decision, Observed};
use khactl_kube::builtin::{
    COREDNS, Inputs, KUBE_PROXY, KUBEADM, LOCAL_STORAGE, METRICS_API, METRICS_SERVER,
    NETWORK_POLICY, network_policy, render, stored,
};
use khactl_kube::manifest::unpack;
use khactl_kube::{node, storage};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::Key;
use khactl_model::status::Problem;
use khactl_plan::operation::lacking_images;
use std::time::Duration;

use super::{actor, changed, checks, revisions};
use crate::bundle::nodes::Found;
use crate::error::AgentError;
use crate::pki::api_client::api;
use crate::pki::issue;
use crate::state::cluster::Cluster;
use crate::state::current_spec::CurrentSpec;
use crate::state::manifests;
use crate::state::member::Member;
use crate::time;

const POLL_INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn run(member: &Member) {
    let mut current = CurrentSpec::default();
    let mut rendered_from = None;
    loop {
        let seen = revisions(&member.cluster);
        let mut delay = POLL_INTERVAL;
        if let Some(spec) = current.active(&member.cluster.state()) {
            let has_dns = spec
                .addons
                .coredns
                .as_ref()
                .is_some_and(|addon| addon.enabled);
            let watches_metrics = registration::needs_observation(&spec);
            let metrics = if watches_metrics {
                observe_metrics(member).await
            } else {
                Some(Observed::default())
            };
            let nodes = if has_dns || watches_metrics {
                count_nodes(member).await
            } else {
                Some(0)
            };
            if let Some(count @ 2..) = nodes {
                delay = checks::survey_interval(count);
            }
            // The decision also changes without a new revision: when a deleted set is pruned, or the feature level rises.
            let decision = metrics.filter(|_| nodes.is_some()).map(|observed| {
                let state = member.cluster.state();
                registration::decide(&spec, &state.manifests, observed, state.feature_level)
            });
            let other_default = Box::pin(has_other_default(member, &spec)).await;
            let inputs = Some((
                seen,
                nodes.map(|count| count.min(2)),
                decision.clone(),
                other_default,
            ));
            if rendered_from != inputs
                && store_all(member, &spec, nodes, decision, other_default).await
            {
                rendered_from = inputs;
            }
        }
        let _ = tokio::time::timeout(delay, changed(&member.cluster, seen)).await;
    }
}

/// `None` while the API does not answer.
async fn count_nodes(member: &Member) -> Option<usize> {
    let listed = node::list(&api(member).await.ok()?).await;
    let nodes = member
        .task_log
        .note("count the Nodes for the add-ons", listed)?;
    Some(nodes.iter().filter(|node| node.counts_for_spread()).count())
}

/// `None` while the API does not answer.
async fn observe_metrics(member: &Member) -> Option<Observed> {
    let observed = registration::observe(&api(member).await.ok()?).await;
    member
        .task_log
        .note("read the state of metrics-server", observed)
}

/// Whether local storage has to leave the default to another class. `None` while the API does not answer.
async fn has_other_default(member: &Member, spec: &ClusterSpec) -> Option<bool> {
    if !spec.addons.has_local_storage() {
        return Some(false);
    }
    let listed = storage::classes(&api(member).await.ok()?).await;
    let classes = member.task_log.note("list the StorageClasses", listed)?;
    Some(storage::has_other_default(&classes))
}

/// Returns whether every set was stored as the spec describes it.
async fn store_all(
    member: &Member,
    spec: &ClusterSpec,
    nodes: Option<usize>,
    decision: Option<Decision>,
    other_default: Option<bool>,
) -> bool {
    let (mut problems, mut advisories) = (Vec::new(), Vec::new());
    let mut waits = false;
    let mut names = vec![KUBEADM, KUBE_PROXY, COREDNS, NETWORK_POLICY];
    // While the API does not answer, local storage and metrics-server stay as they are.
    names.extend(other_default.map(|_| LOCAL_STORAGE));
    if let Some(decision) = &decision {
        names.extend([METRICS_API, METRICS_SERVER]);
        advisories.extend(decision.advisory.clone());
    }
    for name in names {
        let exists = member.cluster.state().manifests.sets.contains_key(name);
        // Without the number of Nodes a stored CoreDNS would lose its spread, and restart.
        if (name == KUBEADM && !exists) || (name == COREDNS && exists && nodes.is_none()) {
            continue;
        }
        let (mut spec, waiting) = adjust(member, name, spec).await;
        if decision.as_ref().is_some_and(|found| found.withholds(name)) {
            spec.addons.metrics_server = None;
        }
        if let Some(addon) = &mut spec.addons.local_storage {
            addon.default_class &= other_default == Some(false);
        }
        waits |= waiting.is_some();
        advisories.extend(waiting);
        match store(
            &member.cluster,
            &actor(&member.cluster.record),
            name,
            &spec,
            nodes.unwrap_or(0),
        )
        .await
        {
            Ok(advisory) => advisories.extend(advisory),
            Err(error) => problems.push(Problem {
                code: codes::ADDON_NOT_STORED.to_owned(),
                host: String::new(),
                subject: name.to_owned(),
                text: format!("the set {name} is not stored: {}", error.cause),
                advice: error.advice,
            }),
        }
    }
    let complete = problems.is_empty() && !waits;
    member.workloads.leader.send_modify(|view| {
        view.problems.insert("builtin", problems);
        view.advisories.insert("builtin", advisories);
    });
    complete
}

/// The spec to render a set from, and an advisory if that keeps the set's present image.
async fn adjust(member: &Member, name: &str, spec: &ClusterSpec) -> (ClusterSpec, Option<Problem>) {
    let bytes = {
        let state = member.cluster.state();
        let set = state.manifests.sets.get(name);
        set.and_then(|set| manifests::open(&member.cluster, name, set).ok())
    };
    let objects = bytes
        .and_then(|bytes| unpack(bytes).ok())
        .unwrap_or_default();
    let (mut adjusted, mut advisory) = (spec.clone(), None);
    // The configuration in the leader's facts may still be that of the previous spec.
    let found = Found::of(spec).await;
    if name == NETWORK_POLICY {
        network_policy::keep_release(&mut adjusted, &objects, &found.images());
    }
    if stored::changes_image(name, &adjusted, &objects)
        && let Some(cause) = awaited_images(member, spec, found)
    {
        stored::keep_image(name, &mut adjusted, &objects);
        advisory = Some(Problem {
            code: codes::ADDON_AWAITS_IMAGES.to_owned(),
            host: String::new(),
            subject: name.to_owned(),
            text: format!(
                "{name} keeps its previous image until the nodes have their bundle's images: {cause}"
            ),
            advice: "it continues by itself; `khactl maintenance begin HOST` skips a node"
                .to_owned(),
        });
    }
    if name == COREDNS {
        stored::keep_corefile(&mut adjusted, &objects);
    }
    if name == KUBE_PROXY {
        stored::pin_proxy_mode(&mut adjusted, &objects);
    }
    (adjusted, advisory)
}

/// Why the nodes may lack the images of the spec's node bundle.
fn awaited_images(member: &Member, spec: &ClusterSpec, mut found: Found) -> Option<String> {
    if !spec
        .nodes
        .as_ref()?
        .bundles()
        .all(|directory| found.0.contains_key(directory))
    {
        return Some("the leader does not have the node bundle yet".to_owned());
    }
    found
        .0
        .retain(|_, (_, manifest)| manifest.images().next().is_some());
    let configs = found.configs(spec);
    let (state, facts) = (member.cluster.state(), member.nodes.borrow());
    lacking_images(spec, &state, &facts, &configs, time::boot_ms())
}

/// Renders one set and stores it if it differs. Returns an advisory if a user's set declares some of its objects.
///
/// # Errors
/// The state machine rejects the set, or there is no quorum.
pub(crate) async fn store(
    cluster: &Cluster,
    actor: &str,
    name: &str,
    spec: &ClusterSpec,
    nodes: usize,
) -> Result<Option<Problem>, AgentError> {
    let state = cluster.state();
    let ca_pem = &state
        .trusted_pem(Key::Kubernetes)
        .ok_or_else(|| issue::missing_from_state("kubernetes"))?;
    let rendered = render(
        name,
        &Inputs {
            spec,
            ca_pem,
            nodes,
        },
        &state.manifests,
    )
    .map_err(|error| {
        AgentError::new(
            codes::SET_OBJECTS_UNREADABLE,
            "render an add-on",
            error,
            "correct spec.addons",
        )
    })?;
    manifests::store(
        cluster,
        actor,
        name,
        rendered.package,
        false,
        None,
        issue::entropy()?,
    )
    .await?;
    let left_out = rendered.left_out.iter();
    let left_out: Vec<_> = left_out
        .map(|(object, set)| format!("{object} (set {set})"))
        .collect();
    Ok((!left_out.is_empty()).then(|| Problem {
        code: codes::OBJECT_NOT_OWNED.to_owned(),
        host: String::new(),
        subject: name.to_owned(),
        text: format!(
            "{name} omits objects that other sets declare: {}",
            left_out.join(", ")
        ),
        advice: "remove these objects from those sets, or disable the add-on".to_owned(),
    }))
}
