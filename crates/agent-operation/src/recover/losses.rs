//! What a recovery will discard. The operator reads it before anything changes.

use khactl_agent_backup::etcd_data::copy::DroppedWrites;
use khactl_agent_backup::etcd_data::recovery::Preview;
use khactl_agent_backup::newer;
use khactl_agent_state::cluster::Cluster;
use khactl_errors::counted;
use khactl_model::spec::ValidSpec;
use khactl_plan::maintenance::backup::loss_without_log;
use khactl_plan::nodes::fencing::restore::{forecast, is_pruned};

use crate::pod_forecast;

pub(super) async fn of_data(cluster: &Cluster, spec: &ValidSpec, preview: &Preview) -> Vec<String> {
    let (state, fault) = (cluster.state(), preview.log_fault.as_ref());
    let mut lines = Vec::from_iter(fault.map(|fault| loss_without_log(preview.revision, fault)));
    lines.extend(preview.dropped.as_ref().map(of_log));
    let committed = preview.committed_revision;
    let newer = newer::than_survivor(cluster, spec, committed).await;
    if preview.revision > committed && !newer.is_empty() {
        lines.push(format!(
            "the recovery also keeps the later writes in this host's log, up to revision {}. If this \
             host was cut off before the others were lost, a backup can have other writes at those \
             revisions",
            preview.revision
        ));
    }
    lines.splice(0..0, newer);
    if is_pruned(spec, state.feature_level) {
        let known =
            pod_forecast::as_sole_member(&cluster.config, &state, &cluster.record.host_name).await;
        lines.extend(pod_forecast::warnings(spec, &state, &preview.pods, known).await);
    } else {
        lines.extend(forecast::unprotected(&preview.pods, |_| false));
    }
    lines
}

pub(super) fn of_log(dropped: &DroppedWrites) -> String {
    let count = dropped.count.map(|count| counted(count, "write", "writes"));
    format!(
        "the recovery drops {} at the end of etcd's log, which may have been acknowledged. The \
         original files are kept. The cause: {}",
        count.as_deref().unwrap_or("any unconfirmed writes"),
        dropped.cause
    )
}

/// A recovery removes the other members without a drain or a fence.
pub(super) fn of_members(cluster: &Cluster) -> Option<String> {
    let state = cluster.state();
    let spec = state.readable_spec()?;
    let runs_pods = |name: &&str| {
        *name != cluster.record.host_name
            && khactl_plan::nodes::has_kubelet(&spec, &state, name)
            && state.nodes.fencing.confirmed(name).is_none()
    };
    let members = state.hosts.keys().map(String::as_str);
    let others: Vec<&str> = members.filter(runs_pods).collect();
    (!others.is_empty()).then(|| {
        format!(
            "Kubernetes will replace the Pods of {}, so stateful Pods may run twice unless those hosts are powered off. One that returns \
             keeps its etcd data and persistent volumes, but erases its images and ephemeral volumes",
            others.join(", ")
        )
    })
}
