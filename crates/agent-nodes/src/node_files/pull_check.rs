//! Tries changed registries and proxies from this member, because a change of them reaches all nodes at once.

mod request;
mod targets;

use futures::future::join_all;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_model::spec::ValidSpec;
use khactl_model::state::ClusterState;

use self::request::Finding;

/// Returns notes about what could not be tried.
///
/// # Errors
/// A login is rejected, a certificate does not verify, or the proxy is unreachable.
pub async fn run(
    context: &str,
    cluster: &Cluster,
    state: &ClusterState,
    present: &ValidSpec,
    next: &ValidSpec,
) -> Result<Vec<String>, AgentError> {
    let targets_of = |spec: &ValidSpec| {
        let pulls = super::pulls_of_change(cluster, state, spec);
        targets::of(spec, &pulls.unwrap_or_default())
    };
    let (known, mut changed) = (targets_of(present), targets_of(next));
    changed.retain(|target| !known.contains(target));
    let results = join_all(changed.iter().map(request::attempt)).await;
    let (mut faults, mut notes) = (Vec::new(), Vec::new());
    for (target, result) in changed.iter().zip(results) {
        let name = target.name();
        match result {
            Ok(()) => {}
            Err(Finding::Wrong(cause)) => faults.push(format!("{name}: {cause}")),
            Err(Finding::Unknown(cause)) => {
                notes.push(format!("{name} could not be checked: {cause}"));
            }
        }
    }
    if faults.is_empty() {
        return Ok(notes);
    }
    Err(AgentError::new(
        codes::NODE_FILE_INVALID,
        context,
        faults.join("\n"),
        "correct spec.nodes or its files. If the nodes have another network or other CAs than this member, add \
         `--skip-registry-check`; nothing was changed",
    ))
}
