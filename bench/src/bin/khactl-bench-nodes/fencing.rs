//! The time from a node's power loss until its StatefulSet's Pod writes on another node, with the real fence agents.

use std::time::Duration;

use anyhow::Result;
use khactl_tests::{Cluster, Fencing, NodeLoss, StatefulWriter, built_bundle};

/// Returns each round's seconds. The Pod changes its node in each round, so IPMI and Redfish alternate.
pub(crate) fn measure(rounds: usize) -> Result<Vec<f64>> {
    let cluster = Cluster::boot_with_nodes("benchnodes", 3, 2, &built_bundle());
    let fencing = Fencing::start(&cluster)?;
    let fields = format!(
        "controlPlane: tainted, {}",
        Fencing::field(Duration::from_mins(1))
    );
    let spec = cluster.spec().profile("lan").yaml();
    cluster.form_from(&(spec + &cluster.node_sections(&fields)));
    cluster.join_nodes();
    cluster.await_nodes(&["cp1", "cp2", "cp3", "n1", "n2"]);
    let writer = StatefulWriter::deploy(&cluster)?;
    (0..rounds)
        .map(|_| Ok(fencing.survive(&writer, NodeLoss::PowerCut)?.as_secs_f64()))
        .collect()
}
