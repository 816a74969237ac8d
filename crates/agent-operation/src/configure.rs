//! Reads, compares and applies revisions of a running cluster's spec.

use khactl_agent_backup::contents;
use khactl_agent_bundle as bundle;
use khactl_agent_pki::api_client::api;
use khactl_agent_preflight::{
    flags, health_check, parse_spec, rollout, spec_error, spec_files, spec_warnings, vip_change,
};
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::features;
use khactl_agent_state::member::Member;
use khactl_agent_state::member_record::MemberRecord;
use khactl_errors::codes;
use khactl_host::bundle::DigestCache;
use khactl_kube::managed_node::ManagedNode;
use khactl_model::command::Command;
use khactl_model::rehearsal::is_rehearsal;
use khactl_model::spec::{BalanceMethod, SecuritySpec, ValidSpec};
use khactl_model::state::{ClusterState, SAFE_DEFAULTS_LEVEL};
use khactl_plan::nodes::adds_builtin_network;
use khactl_plan::nodes::pools::{DRAINS_NO_NODE, drain_note};
use khactl_plan::spec::addresses::vip_notes;
use khactl_plan::spec::features::spec_requirement;
use khactl_plan::{
    SpecChange, allow_node_changes, changes_arguments, refuse_two_leaders,
    refuse_weights_of_unknown_hosts, spec_changes,
};
use khactl_proto::v1;
use khactl_proto::v1::apply_config_request::Mode;

const CONTEXT: &str = "change the cluster's spec";

/// Returns the retained revisions, after a quorum read.
///
/// # Errors
/// No quorum answered.
pub async fn read(cluster: &Cluster) -> Result<v1::ReadConfigResponse, AgentError> {
    cluster.barrier().await?;
    let state = cluster.state();
    let revisions = state
        .specs
        .iter()
        .cloned()
        .map(|spec| v1::SpecRevision {
            revision: spec.revision,
            yaml: spec.yaml.to_string(),
            actor: spec.actor,
            at_ms: spec.at_ms,
        })
        .collect();
    Ok(v1::ReadConfigResponse { revisions })
}

/// Validates a spec and, in apply mode, commits it to the Raft log, from which every host applies it.
///
/// # Errors
/// The spec is invalid, changes an immutable field, or conflicts with a concurrent change.
pub async fn apply(
    member: &Member,
    actor: &str,
    request: &v1::ApplyConfigRequest,
    digests: &DigestCache,
) -> Result<v1::ApplyConfigResponse, AgentError> {
    let parse = |state: &ClusterState| {
        parse_spec(&request.spec_yaml, Some(state))
            .map_err(|problems| spec_error(&problems, &request.file, CONTEXT))
    };
    // Errors in the file are reported without a quorum too, but a missing prefix must come from the current state.
    parse(&member.cluster.state())?;
    member.cluster.barrier().await?;
    let state = member.cluster.state();
    let mut next = parse(&state)?;
    let (revision, present) = active_spec(&state)?;
    let expected = request.based_on.max(request.expected_revision);
    if expected != 0 && expected != revision {
        return Err(AgentError::new(
            codes::SPEC_REVISION_CHANGED,
            CONTEXT,
            format!("revision {revision} is active, but the spec is based on revision {expected}"),
            "review the changes with `khactl config history` and `khactl config diff -f`",
        ));
    }
    let is_rollback = request.based_on != 0;
    if !is_rollback {
        next = next.with_defaults_of(&present);
        if state.feature_level >= SAFE_DEFAULTS_LEVEL && !is_rehearsal(&state) {
            next = next.with_defaults_for_new_nodes(&present);
        }
    }
    let encrypts = state.manages_encryption();
    let kept_on = encrypts && !next.security.encrypts();
    if encrypts {
        contents::refuse_second_encryption(CONTEXT, &next)?;
        let security = SecuritySpec {
            encrypt_secrets: Some(true),
            ..next.security
        };
        next = next.with_security(security);
    }
    let rehearsal_note = keep_rehearsal(&member.cluster.record, &state, &mut next);
    let file_notes;
    (next, file_notes) = khactl_agent_nodes::node_files::for_change(
        CONTEXT,
        &member.cluster,
        &state,
        next,
        is_rollback,
    )?;
    let mut changes = spec_changes(&present, &next);
    refuse_weights_of_unknown_hosts(&mut changes, |host| state.hosts.contains_key(host));
    if state.nodes.records.is_empty() && state.nodes.next_bundle.is_none() {
        allow_node_changes(&mut changes);
    }
    let mode = request.mode();
    let restarts = changes_arguments(&changes);
    let mut notes = notes(&state, &next, restarts);
    let warnings = spec_warnings(&next, &request.file);
    notes.extend(warnings.iter().map(|text| format!("warning: {text}")));
    notes.extend(rehearsal_note);
    notes.extend(file_notes);
    notes.extend(vip_notes(&present, &next));
    notes.extend((!encrypts && next.security.encrypts()).then(|| {
"turning encryption on restarts each API server three times, which interrupts the API if there is only one; `khactl \
 encryption status` shows the progress".to_owned()
}));
    notes.extend(kept_on.then(|| {
        "spec.security.encryptSecrets stays true: encryption cannot be turned off".to_owned()
    }));
    let drain = drain_note(&state, &present, &next).filter(|_| !state.nodes.records.is_empty());
    let drains_nodes = drain.as_ref().is_some_and(|note| note != DRAINS_NO_NODE);
    notes.extend(drain);
    notes.extend(workload_notes(&present, &next));
    if mode != Mode::Compare {
        refuse(&changes)?;
        let required = spec_requirement(&next.to_yaml());
        features::require(&member.cluster, CONTEXT, Some(required)).await?;
        khactl_agent_pki::company::check_change(CONTEXT, &state, &present, &next)?;
        // Hosts that a rollout has not reached yet still run with older arguments.
        for running in state.older_specs_in_use() {
            refuse(&refuse_two_leaders(&running, &next))?;
        }
        spec_files::refuse_faults(
            CONTEXT,
            &member.cluster.config,
            Some(&member.cluster),
            &next,
        )?;
        spec_files::refuse_overrides(
            CONTEXT,
            &member.cluster.config,
            Some((&member.cluster, &present)),
            &next,
        )?;
        vip_change::check(CONTEXT, &member.cluster, &state, &present, &next).await?;
        flags::refuse_unknown(CONTEXT, &next, &changes, digests).await?;
        if let Some(upgraded) = state.upgraded_spec(&next) {
            flags::refuse_unknown(CONTEXT, &upgraded, &changes, digests).await?;
        }
        if node_bundles(&present) != node_bundles(&next) {
            bundle::nodes::check_spec(&next).await?;
            if let Some(upgraded) = state.upgraded_spec(&next) {
                bundle::nodes::check_spec(&upgraded).await?;
            }
        }
        Box::pin(super::pools::check_change(CONTEXT, &state, &present, &next)).await?;
        refuse_second_network(member, &present, &next).await?;
        health_check::validate_change(CONTEXT, &member.cluster, &state, &present, &next).await?;
        let kubelets = khactl_agent_preflight::kubelets::check_change(
            CONTEXT, member, &state, &present, &next,
        );
        notes.extend(Box::pin(kubelets).await?);
        if !request.skip_registry_check {
            let check = khactl_agent_nodes::node_files::pull_check::run(
                CONTEXT,
                &member.cluster,
                &state,
                &present,
                &next,
            );
            notes.extend(Box::pin(check).await?);
        }
        if restarts {
            notes.extend(rollout::check(CONTEXT, member, &state, &next).await?);
        }
        notes.extend(Box::pin(super::pod_security::prepare(member, &present, &next, mode)).await?);
    }
    let revision = if mode == Mode::Apply && !changes.is_empty() {
        let contents = khactl_agent_nodes::node_files::store(&member.cluster, &next)
            .map_err(|error| error.with_context(CONTEXT))?;
        let (based_on, yaml) = (revision, next.to_yaml());
        let command = if present.files != next.files {
            Command::ChangeFiles(spec_files::change(
                &member.cluster,
                &state,
                based_on,
                &next,
            )?)
        } else if restarts {
            Command::ChangeArguments {
                based_on,
                yaml,
                why: String::new(),
            }
        } else {
            Command::SetSpec { based_on, yaml }
        };
        let commands = contents.into_iter().chain([command]).collect();
        let proposed = member.cluster.propose_all(actor, commands).await;
        if proposed.is_err() {
            Box::pin(super::pod_security::abandon(member, &present, &next)).await;
        }
        let number = proposed.map_err(|rejected| rejected.with_context(CONTEXT))?;
        let pruning = khactl_agent_nodes::node_files::prune(&member.cluster, actor, &state, &next);
        Box::pin(pruning).await;
        let paths: Vec<_> = changes.iter().map(|change| change.path.as_str()).collect();
        tracing::info!(revision = number, actor, changed = ?paths, "the spec was changed");
        number
    } else {
        revision
    };
    Ok(v1::ApplyConfigResponse {
        revision,
        notes,
        drains_nodes,
        actor: actor.to_owned(),
        changes: changes.into_iter().map(to_proto).collect(),
    })
}

/// The network can be chosen only while there are no records, so every existing Node uses another one.
async fn refuse_second_network(
    member: &Member,
    present: &ValidSpec,
    next: &ValidSpec,
) -> Result<(), AgentError> {
    if !adds_builtin_network(present, next) {
        return Ok(());
    }
    let api = api(member).await?;
    let nodes = ManagedNode::list(&api).await.map_err(|_| {
        khactl_agent_nodes::unavailable(
            CONTEXT,
            "the Kubernetes API does not list the existing Nodes",
        )
    })?;
    let Some(node) = nodes.first() else {
        return Ok(());
    };
    Err(AgentError::new(
        codes::NODE_SERVICE_OTHER_NETWORK,
        CONTEXT,
        format!(
            "the built-in network would not reach the existing Nodes, such as {}",
            node.name()
        ),
        "set spec.nodes.network to `none`, or drain and delete those Nodes first; nothing was changed",
    ))
}

/// Removes from `next` what a rehearsal copy must not have, and returns a note if there was any.
fn keep_rehearsal(
    record: &MemberRecord,
    state: &ClusterState,
    next: &mut ValidSpec,
) -> Option<String> {
    let kept = is_rehearsal(state).then(|| next.clone().for_rehearsal(record.address))?;
    let given = std::mem::replace(next, kept);
    (given != *next).then(|| {
        "this is a rehearsal copy: the VIP, spec.endpoint, spec.nodes, spec.backup and spec.alerts are ignored".to_owned()
    })
}

fn active_spec(state: &ClusterState) -> Result<(u64, ValidSpec), AgentError> {
    state
        .specs
        .last()
        .and_then(|spec| Some((spec.revision, spec.yaml.parsed()?.clone())))
        .ok_or_else(|| {
            AgentError::new(
                codes::SPEC_TOO_NEW,
                CONTEXT,
                "this khad cannot read the active spec",
                "upgrade khad on this host, or run the command on a host with a newer khad",
            )
        })
}

fn refuse(changes: &[SpecChange]) -> Result<(), AgentError> {
    let rejected: Vec<_> = changes
        .iter()
        .filter_map(|change| Some((change, change.refusal?)))
        .collect();
    let code = match rejected.as_slice() {
        [] => return Ok(()),
        [(_, only)] => only.code,
        _ => codes::IMMUTABLE_FIELDS,
    };
    let lines: Vec<_> = rejected
        .iter()
        .map(|(change, refusal)| {
            format!(
                "{}: must remain {}: {} ({})",
                change.path,
                or_absent(&change.before),
                refusal.reason,
                refusal.code
            )
        })
        .collect();
    Err(AgentError::new(
        code,
        CONTEXT,
        lines.join("\n"),
        "set these fields to the values in `khactl config show`; nothing was changed",
    ))
}

fn or_absent(text: &str) -> &str {
    if text.is_empty() { "unset" } else { text }
}

/// Notes about restarts, and about settings that are valid but probably unintended.
fn notes(state: &ClusterState, next: &ValidSpec, restarts: bool) -> Vec<String> {
    let restart_note = "components whose arguments, environment or files change are restarted one host at a time; `khactl status` shows the \
     progress";
    next.vip
        .preference
        .iter()
        .filter(|name| !state.hosts.contains_key(*name))
        .map(|name| {
            format!("spec.vip.preference lists {name}, which is not a host of this cluster")
        })
        .chain(unused_weights(next))
        .chain(restarts.then(|| restart_note.to_owned()))
        .collect()
}

fn node_bundles(spec: &ValidSpec) -> Option<Vec<&str>> {
    spec.nodes.as_ref().map(|nodes| nodes.bundles().collect())
}

fn workload_notes(present: &ValidSpec, next: &ValidSpec) -> impl Iterator<Item = String> {
    let dropped = khactl_kube::health::node_restriction_dropped(next);
    // `vip_notes` covers a removed VIP.
    let stays = present.endpoint.is_some()
        || khactl_plan::spec::addresses::vips_only_in(present, next).is_empty();
    let has_nodes = present.nodes.is_some();
    let joined = if has_nodes {
        "nodes joined by kubeadm"
    } else {
        "joined nodes"
    };
    let moved = (stays && present.api_endpoint() != next.api_endpoint()).then(|| {
        format!(
            "kubeconfigs and {joined} keep using {}: point them at {} before you retire it",
            present.api_endpoint(),
            next.api_endpoint()
        )
    });
    let reconfigured = present.addons.kubelet != next.addons.kubelet;
    let kubelet = reconfigured.then(|| {
        let which = if next.nodes.is_some() { "nodes joined by kubeadm" } else { "nodes" };
        format!("{which} read spec.addons.kubelet only when they join; on existing ones run `kubeadm upgrade node phase kubelet-config` and restart the kubelet")
    });
    let dropped = dropped.map(|found| format!("{} ({})", found.text, found.code));
    let addons = khactl_kube::builtin::change_notes(present, next);
    let sans = |spec: &ValidSpec| spec.control_plane.api_server.extra_sans.clone();
    let mut removed = sans(present);
    removed.retain(|name| !sans(next).contains(name));
    let removed = (!removed.is_empty()).then(|| {
        format!(
            "clients that reach the API as {} will reject its certificate: point them at {}",
            removed.join(" or "),
            next.api_endpoint()
        )
    });
    let anonymous = (next.control_plane.rejects_anonymous() && !present.control_plane.rejects_anonymous()).then(|| {
        "with anonymous-auth=false, kubeadm nodes join with `kubeadm join --discovery-file`, and the health checks of an external load balancer \
         need a client certificate or must use TCP".to_owned()
    });
    [dropped, moved, kubelet]
        .into_iter()
        .chain(addons.into_iter().map(|note| Some(note.to_owned())))
        .chain([removed, anonymous])
        .flatten()
}

fn unused_weights(next: &ValidSpec) -> Option<String> {
    let idle =
        next.balancer.method == BalanceMethod::RoundRobin && !next.balancer.weights.is_empty();
    idle.then(|| {
        "spec.balancer.weights has no effect while spec.balancer.method is round-robin: only weighted-round-robin, \
         least-connections and source-hash use weights"
            .to_owned()
    })
}

fn to_proto(change: SpecChange) -> v1::ConfigChange {
    let (code, reason) = change
        .refusal
        .map_or(("", ""), |refusal| (refusal.code, refusal.reason));
    v1::ConfigChange {
        path: change.path,
        before: change.before,
        after: change.after,
        code: code.to_owned(),
        reason: reason.to_owned(),
    }
}
