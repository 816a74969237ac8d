//! Lists the Node objects on the leader, records their pod ranges, labels and taints them, and deletes those of removed hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_pki::notes;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_status::nodes::view;
use khactl_kube::managed_node::{ManagedNode, Marks};
use khactl_kube::{Api, ApiError, removed_nodes};
use khactl_model::automation::{Action, Permit, kind};
use khactl_model::nodes::NodeObject;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{ClusterState, RecordCommand};
use khactl_plan::monitoring::nodes::{NETWORK_DOWN_TAINT, NodesView};
use khactl_plan::nodes::unfenced::{self, is_unfenced};
use khactl_plan::nodes::{
    RemovedNodes, deletes_object, has_kubelet, is_settled, labels, members_run_kubelets,
    needs_fresh_objects, pod_range_changes, taints,
};

use super::{POLL_INTERVAL, actor, propose};
use crate::workloads::drains::list_pods as list_names;

/// The objects count as unknown once the API has not answered for this long.
const UNKNOWN_AFTER_MS: u64 = 30_000;
const WORKERS_INTERVAL_MS: u64 = 30_000;
/// Writes that take longer continue in the next pass, so that the list stays fresh.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn run(member: &Member) {
    let (mut current, mut removable) = (CurrentSpec::default(), BTreeSet::new());
    let (mut revision, mut count, mut tried_ms) = (None, 0, 0);
    let (mut pending, mut failing_since_ms) = (false, None);
    loop {
        time::tick(POLL_INTERVAL).await;
        let (state, now_ms) = (member.cluster.state(), time::boot_ms());
        let Some(spec) = current.active(&state) else {
            continue;
        };
        let newest = state.specs.last().map(|stored| stored.revision);
        if revision != newest {
            (revision, pending) = (newest, true);
            removable.extend(marks_of_all_revisions(&state));
        }
        let is_urgent =
            pending || needs_fresh_objects(&spec, &state, &member.nodes.borrow(), now_ms);
        drop(state);
        if !is_urgent && spec.nodes.is_none() {
            publish(member, None);
            // A worker may join under the name of a former node.
            if now_ms >= tried_ms + WORKERS_INTERVAL_MS {
                tried_ms = now_ms;
                if let Ok(api) = api(member).await {
                    bar_removed(member, &api, &spec, &[]).await;
                }
            }
            continue;
        }
        // A list costs more in a large cluster.
        let interval_ms = (900 + 10 * count) * if is_urgent { 1 } else { 10 };
        if now_ms < tried_ms + interval_ms {
            continue;
        }
        (tried_ms, pending) = (now_ms, true);
        let Ok(api) = api(member).await else { continue };
        let listed = ManagedNode::list(&api).await;
        let Some(nodes) = member.task_log.note("list the Nodes", listed) else {
            if now_ms >= *failing_since_ms.get_or_insert(now_ms) + UNKNOWN_AFTER_MS {
                publish(member, None);
            }
            continue;
        };
        (count, failing_since_ms) = (nodes.len() as u64, None);
        let barred = bar_removed(member, &api, &spec, &nodes).await;
        let changed = update_records(member, &spec, &nodes, &barred).await;
        let writes = update_objects(member, &api, &spec, &nodes, &removable, &barred);
        pending = !tokio::time::timeout(WRITE_TIMEOUT, writes)
            .await
            .unwrap_or(false)
            || changed;
    }
}

fn publish(member: &Member, objects: Option<BTreeMap<String, NodeObject>>) {
    member
        .nodes
        .send_if_modified(|facts| std::mem::replace(&mut facts.objects, objects) != facts.objects);
}

fn marks(spec: &ClusterSpec, is_member: bool) -> Marks {
    Marks {
        labels: labels(spec, is_member),
        taints: taints(spec, is_member),
    }
}

fn marks_of_all_revisions(state: &ClusterState) -> Vec<String> {
    let specs = state.specs.iter().filter_map(|stored| stored.yaml.parsed());
    let mut ids = vec![NETWORK_DOWN_TAINT.to_owned()];
    for spec in specs {
        let pools = spec.pool_names().map(Some).chain([None]);
        for own in pools.filter_map(|pool| spec.for_pool(pool)) {
            ids.extend(marks(&own, true).ids());
        }
    }
    ids
}

/// Keeps the kubelets of removed hosts out. Returns the removed hosts that need not wait for that any longer.
async fn bar_removed(
    member: &Member,
    api: &Api,
    spec: &ClusterSpec,
    nodes: &[ManagedNode],
) -> BTreeSet<String> {
    let state = member.cluster.state();
    let (removed, records) = (
        state.nodes.removed.clone(),
        state.nodes.records.keys().cloned().collect::<BTreeSet<_>>(),
    );
    let is_own = |name: &&str| match nodes.iter().find(|node| node.name() == *name) {
        None if members_run_kubelets(spec) => true,
        node => deletes_object(&state, name, node.map_or("", ManagedNode::key_pin)),
    };
    let unsettled = removed.iter().filter(|name| !is_settled(&state, name));
    let own = unsettled.map(String::as_str).filter(is_own).collect();
    let unfenced: Vec<_> = unfenced::names(&state).cloned().collect();
    let copy = state.note::<RemovedNodes>().names;
    let generation = RemovedNodes::generation(&state);
    drop(state);
    let is_recorded = |name: &str| records.contains(name);
    let now_s = time::now_s();
    let updated = removed_nodes::update(api, &own, &unfenced, copy, is_recorded, now_s).await;
    let status = updated.as_ref().err().and_then(ApiError::code);
    // Kubernetes before 1.30 has no admission policies.
    let names = if status == Some(404) {
        None
    } else {
        let task = "update the admission policy for removed nodes";
        member.task_log.note(task, updated)
    };
    if let Some(names) = names {
        let error = keep_copy(member, &RemovedNodes { generation, names })
            .await
            .err();
        let task = "copy the list of removed nodes";
        member.task_log.note_own(task, error.as_ref());
        return removed;
    }
    // A cluster's own rules may forbid this policy, which must not keep the Node.
    if matches!(status, Some(400 | 403 | 404 | 422)) {
        tracing::warn!(
            ?status,
            "the admission policy for removed nodes was refused; their kubelets can register again"
        );
        return removed;
    }
    BTreeSet::new()
}

async fn keep_copy(member: &Member, list: &RemovedNodes) -> Result<(), AgentError> {
    let (cluster, state) = (&member.cluster, member.cluster.state());
    let copy: RemovedNodes = state.note();
    let is_same = copy == *list || (copy.names.is_empty() && list.names.is_empty());
    // Otherwise the list may come from other data than its generation says.
    let is_current =
        list.generation == RemovedNodes::generation(&state) && !state.restore_stops_api();
    if is_current && !is_same {
        cluster
            .propose_here(&actor(member), notes::entry(cluster, list)?)
            .await?;
    }
    Ok(())
}

/// Returns whether there was anything to change.
async fn update_records(
    member: &Member,
    spec: &ClusterSpec,
    nodes: &[ManagedNode],
    barred: &BTreeSet<String>,
) -> bool {
    let objects: BTreeMap<_, _> = nodes
        .iter()
        .map(|node| (node.name().to_owned(), node.facts()))
        .collect();
    let state = member.cluster.state();
    let mut commands = pod_range_changes(spec, &state, &objects);
    for name in state.nodes.removed.intersection(barred) {
        let node = nodes.iter().find(|node| node.name() == name);
        if !is_unfenced(&state, name)
            && !node.is_some_and(|node| deletes_object(&state, name, node.key_pin()))
        {
            commands.push(RecordCommand::ObjectDeleted { name: name.clone() });
        }
    }
    let changed = !commands.is_empty();
    for command in commands {
        propose(member, command).await;
    }
    // After the proposals, so that the status never shows a new range as unrecorded.
    publish(member, Some(objects));
    changed
}

async fn delete(
    member: &Member,
    api: &Api,
    node: &ManagedNode,
    permit: Permit<kind::CleanRemovedHost>,
) -> Result<(), ApiError> {
    node.delete(api, &permit).await?;
    let mut message = format!("deleted the Node {}", node.name());
    if !node.finalizers().is_empty() {
        message += " and cleared its finalizers: ";
        message += &list_names(node.finalizers());
    }
    // A webhook can put the finalizers back, and the Node is then deleted in every pass.
    let created_ms = node.facts().created_at_s.saturating_mul(1_000);
    let is_known = member
        .monitoring
        .events
        .borrow()
        .iter()
        .any(|event| event.message == message && event.at_ms >= created_ms);
    if !is_known {
        member.acted(permit, node.name(), message);
    }
    Ok(())
}

/// Returns whether every write succeeded.
async fn update_objects(
    member: &Member,
    api: &Api,
    spec: &ClusterSpec,
    nodes: &[ManagedNode],
    removable: &BTreeSet<String>,
    barred: &BTreeSet<String>,
) -> bool {
    let mut complete = true;
    let removed: RemovedNodes = member.cluster.state().note();
    let network_down = view(spec, &member.cluster.state(), &member.nodes.borrow()).network_down();
    for node in nodes {
        let (state, name) = (member.cluster.state(), node.name());
        if is_unfenced(&state, name) {
            continue;
        }
        let (verb, outcome) = if (barred.contains(name)
            && deletes_object(&state, name, node.key_pin()))
            || removed.has_returned(&state, name, &node.facts())
        {
            let evidence = "the host has been removed from the cluster";
            let Some(permit) = member.permit(kind::CleanRemovedHost, name, evidence) else {
                continue;
            };
            ("delete", delete(member, api, node, permit).await)
        } else if has_kubelet(spec, &state, name)
                // A node whose pool the spec lacks keeps its labels and taints.
                && let Some(own) = spec.for_pool(state.pool_of(name))
        {
            let mut wanted = marks(&own, state.hosts.contains_key(name));
            if network_down.contains(name) {
                wanted.taints.push(NETWORK_DOWN_TAINT.to_owned());
            }
            let record = &state.nodes.records[name];
            let marked = node.mark(api, &record.key_pin, &wanted, removable).await;
            if marked.is_ok()
                && network_down.contains(name)
                && !NodesView::has_network_taint(&node.facts())
            {
                let message = format!("tainted {name} with {NETWORK_DOWN_TAINT}");
                let evidence = "most paths of its pod network carry no packets".to_owned();
                member.monitoring.record(Action::TaintNode.event(
                    time::wall_ms(),
                    name,
                    message,
                    evidence,
                ));
            }
            let updated = if spec
                .effective_pod_cidr()
                .ranges()
                .any(|range| range.address().is_ipv4() != record.address.is_ipv4())
            {
                marked.and(node.record_second_address(api, record.address).await)
            } else {
                marked
            };
            ("label and taint", updated)
        } else {
            continue;
        };
        let task = format!("{verb} the Node {name}");
        complete &= member.task_log.note(&task, outcome).is_some();
    }
    complete
}
