//! Renders the add-ons and kubeadm's objects from the spec, and stores the sets that differ.

use std::time::Duration;

use khactl_agent_bundle::nodes::Found;
use khactl_agent_pki::api_client::api;
use khactl_agent_pki::issue;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::manifests;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::builtin::{ADDONS, Addon, Decision, Inputs, KUBEADM, kubeadm_objects, render};
use khactl_kube::manifest::unpack;
use khactl_kube::node;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::Key;
use khactl_model::status::Problem;
use khactl_plan::operation::lacking_images;
use serde_json::Value;

use super::{actor, changed, checks, revisions};

const POLL_INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn run(member: &Member) {
    let mut current = CurrentSpec::default();
    let mut rendered_from = None;
    loop {
        let seen = revisions(&member.cluster);
        let mut delay = POLL_INTERVAL;
        if let Some(spec) = current.active(&member.cluster.state()) {
            let counts = |addon: &&Addon| addon.counts_nodes && addon.is_enabled(&spec);
            let nodes = if spec.nodes.is_some() || ADDONS.iter().any(counts) {
                count_nodes(member).await
            } else {
                Some(0)
            };
            if let Some(count @ 2..) = nodes {
                delay = checks::survey_interval(count);
            }
            // A decision also changes without a new revision, as when a deleted set is pruned.
            let mut decisions = Vec::new();
            for addon in ADDONS {
                decisions.push(decide(member, addon, &spec, nodes).await);
            }
            let inputs = Some((seen, nodes.map(|count| count.min(2)), decisions.clone()));
            if rendered_from != inputs
                && Box::pin(store_all(member, &spec, nodes.unwrap_or(0), decisions)).await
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

/// `None` if the add-on has to stay as it is, because the API does not answer.
async fn decide(
    member: &Member,
    addon: &Addon,
    spec: &ClusterSpec,
    nodes: Option<usize>,
) -> Option<Decision> {
    let manifests = &member.cluster.state().manifests;
    let mut decision = Decision::default();
    if let Some(observer) = &addon.observer {
        let observed = (observer.run)(&api(member).await.ok()?, spec, manifests).await;
        decision = member.task_log.note(observer.task, observed)?;
    }
    // Without the number of Nodes, stored Pods would lose their spread, and restart.
    let waits = addon.counts_nodes && nodes.is_none() && manifests.sets.contains_key(addon.set);
    (!waits).then_some(decision)
}

/// Returns whether every set was stored as the spec describes it. `decisions` has one entry for
/// each of [`ADDONS`].
async fn store_all(
    member: &Member,
    spec: &ClusterSpec,
    nodes: usize,
    decisions: Vec<Option<Decision>>,
) -> bool {
    let (cluster, actor) = (&member.cluster, actor(&member.cluster.record));
    let (mut problems, mut advisories, mut results) = (Vec::new(), Vec::new(), Vec::new());
    let mut waits = false;
    if cluster.state().manifests.sets.contains_key(KUBEADM) {
        results.push((KUBEADM, store_kubeadm(cluster, &actor, spec).await));
    }
    // The configuration in the leader's facts may still be that of the previous spec.
    let found = Found::of(spec).await;
    for (addon, decision) in ADDONS.iter().zip(decisions) {
        let Some(decision) = decision else { continue };
        advisories.extend(decision.advisory);
        let mut inputs = Inputs {
            spec,
            nodes,
            stored: &stored_objects(cluster, addon.set),
            bundles: &found.images(),
            scope: decision.scope,
            keeps_image: false,
        };
        if addon.changes_image(inputs)
            && let Some(cause) = awaited_images(member, spec, Found(found.0.clone()))
        {
            (inputs.keeps_image, waits) = (true, true);
            advisories.push(awaits_images(addon.set, &cause));
        }
        for (name, objects) in addon.sets(inputs) {
            results.push((name, store(cluster, &actor, name, objects).await));
        }
    }
    for (name, result) in results {
        match result {
            Ok(advisory) => advisories.extend(advisory),
            Err(error) => problems.push(
                Problem::new(
                    codes::ADDON_NOT_STORED,
                    format!("the set {name} is not stored: {}", error.cause),
                )
                .about(name)
                .with_advice(error.advice),
            ),
        }
    }
    let complete = problems.is_empty() && !waits;
    member.workloads.leader.send_modify(|view| {
        view.problems.insert("builtin", problems);
        view.advisories.insert("builtin", advisories);
    });
    complete
}

fn stored_objects(cluster: &Cluster, name: &str) -> Vec<Value> {
    let state = cluster.state();
    let set = state.manifests.sets.get(name);
    let objects = set.and_then(|set| unpack(manifests::open(cluster, name, set).ok()?).ok());
    objects.unwrap_or_default()
}

fn awaits_images(name: &str, cause: &str) -> Problem {
    let text = format!(
        "{name} keeps its previous image until the nodes have their bundle's images: {cause}"
    );
    Problem::new(codes::ADDON_AWAITS_IMAGES, text).about(name)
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

/// `store` for what `kubeadm join` needs.
pub async fn store_kubeadm(
    cluster: &Cluster,
    actor: &str,
    spec: &ClusterSpec,
) -> Result<Option<Problem>, AgentError> {
    let ca_pem = cluster.state().trusted_pem(Key::Kubernetes);
    let ca_pem = ca_pem.ok_or_else(|| issue::missing_from_state("kubernetes"))?;
    store(cluster, actor, KUBEADM, kubeadm_objects(spec, &ca_pem)).await
}

/// Stores a set if it differs. Returns an advisory if a user's set declares some of its objects.
///
/// # Errors
/// The state machine rejects the set, or there is no quorum.
async fn store(
    cluster: &Cluster,
    actor: &str,
    name: &str,
    objects: Vec<Value>,
) -> Result<Option<Problem>, AgentError> {
    let rendered = render(objects, &cluster.state().manifests).map_err(|error| {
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
    Ok((!left_out.is_empty()).then(|| {
        let text = format!(
            "{name} omits objects that other sets declare: {}",
            left_out.join(", ")
        );
        Problem::new(codes::OBJECT_NOT_OWNED, text)
            .about(name)
            .with_advice("remove these objects from those sets, or disable the add-on")
    }))
}
