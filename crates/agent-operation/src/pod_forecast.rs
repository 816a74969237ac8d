//! Finds out which nodes will report after a restore or a recovery, to name the Pods that it deletes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use futures::{StreamExt, stream};
use khactl_agent_nodes::local;
use khactl_agent_state::config::Config;
use khactl_model::spec::ValidSpec;
use khactl_model::state::ClusterState;
use khactl_overlay::kernel_probe::{Outcome, Pings, probe_ports};
use khactl_plan::nodes::fencing::restore::StoredPods;
use khactl_plan::nodes::fencing::restore::forecast::{self, Prospect};
use khactl_plan::nodes::has_kubelet;
use khactl_plan::nodes::lost::KUBELET_PORT;

const PROBES_AT_ONCE: usize = 128;
/// Nothing waits for this answer, so it gets the time of the slowest profile.
const SLOWDOWN: u32 = 3;

/// The warnings for the nodes of `state`. A node of which nothing is `known` is probed.
pub(super) async fn warnings(
    spec: &ValidSpec,
    state: &ClusterState,
    stored: &StoredPods,
    known: impl Fn(&str) -> Option<Prospect>,
) -> Vec<String> {
    if stored.pods.is_empty() || spec.nodes.is_none() {
        return Vec::from_iter(forecast::unprotected(stored, |_| false));
    }
    let (mut nodes, mut probes) = (BTreeMap::new(), Vec::new());
    for (name, record) in &state.nodes.records {
        match known(name) {
            _ if !has_kubelet(spec, state, name) => {}
            Some(prospect) => drop(nodes.insert(name.clone(), prospect)),
            None => probes.push(probe(name.clone(), record.address)),
        }
    }
    let found: Vec<_> = stream::iter(probes)
        .buffer_unordered(PROBES_AT_ONCE)
        .collect()
        .await;
    nodes.extend(found);
    forecast::warnings(stored, &nodes)
}

async fn probe(name: String, address: IpAddr) -> (String, Prospect) {
    (
        name,
        if answers(address).await {
            Prospect::Answers
        } else {
            Prospect::Silent
        },
    )
}

/// Whether a node's kernel answers this host.
pub(super) async fn answers(address: IpAddr) -> bool {
    let mut pings = Pings::default();
    pings.send(address);
    probe_ports(address, &[KUBELET_PORT], SLOWDOWN).await == Outcome::Answered
        || pings.replies().contains(&address)
}

/// What is known if `own` becomes the only member: the others are removed, and the local khanode has been asked.
pub(super) async fn as_sole_member<'a>(
    config: &Config,
    state: &'a ClusterState,
    own: &'a str,
) -> impl Fn(&str) -> Option<Prospect> + use<'a> {
    let mut khanode = local::client(config);
    let prospect = match Box::pin(local::describe(&mut khanode, false)).await {
        Ok(_) => Prospect::Answers,
        Err(_) => Prospect::Silent,
    };
    move |name| {
        let removed = state.hosts.contains_key(name).then_some(Prospect::Removed);
        (name == own).then_some(prospect).or(removed)
    }
}
