//! Holds the nodes' `Exchange` calls on the leader until there is something to tell them.

use std::collections::BTreeMap;
use std::time::Duration;

use khactl_agent_state::time;
use khactl_model::nodes::{NodeConfigs, SYNC_HOLD_MS};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::ClusterState;
use khactl_plan::nodes::{Assignment, Common, KeyRollout, peers};
use khactl_proto::v1;
use prost::bytes::Bytes;
use tokio::sync::{Mutex, watch};

use super::json;

/// Every node gets the whole peer list when it changes. This rate bounds the copies in memory, and leaves bandwidth for Raft.
const PEER_BYTES_PER_MS: usize = 16 * 1024;

/// The desired state of all nodes, computed once for each change.
#[derive(Debug, PartialEq, Eq)]
pub struct Snapshot {
    common: Common,
    /// By name and key pin, so that a node never gets what was meant for an earlier one of its name.
    nodes: BTreeMap<(String, String), Assignment>,
    peers_id: String,
    peers_json: Bytes,
}

impl Snapshot {
    pub fn new(spec: &ClusterSpec, state: &ClusterState, configs: impl Into<NodeConfigs>) -> Self {
        let mut nodes = BTreeMap::new();
        for (name, node) in &state.nodes.records {
            nodes.insert(
                (name.clone(), node.key_pin.clone()),
                Assignment::new(spec, state, name, node.address),
            );
        }
        let peers_json = json(&peers(spec, nodes.values()));
        Self {
            common: Common::new(spec, state, configs),
            nodes,
            peers_id: khactl_plan::sha256_hex(&peers_json),
            peers_json,
        }
    }

    #[must_use]
    pub fn with_pulls(mut self, pulls: Option<khactl_model::nodes::Pulls>) -> Self {
        self.common = self.common.with_pulls(pulls);
        self
    }

    #[must_use]
    pub fn with_pause(mut self, until_ms: Option<i64>) -> Self {
        self.common = self.common.with_pause(until_ms);
        self
    }

    #[must_use]
    pub fn with_lost(mut self, lost: Vec<khactl_model::nodes::Peer>) -> Self {
        self.common = self.common.with_lost(lost);
        self
    }

    #[must_use]
    pub fn with_keys(mut self, rollout: &KeyRollout) -> Self {
        for ((name, _), own) in &mut self.nodes {
            own.earlier_keys = rollout.earlier_keys(name);
        }
        self
    }

    /// How long one copy of the peer list occupies the sender; zero for a short list.
    fn peers_cost(&self) -> Duration {
        Duration::from_millis((self.peers_json.len() / PEER_BYTES_PER_MS) as u64)
    }
}

#[derive(Debug, Default)]
pub struct Hub {
    /// `None` unless this host leads.
    snapshot: watch::Sender<Option<Snapshot>>,
    sending_peers: Mutex<()>,
}

impl Hub {
    pub fn publish(&self, next: Option<Snapshot>) {
        if *self.snapshot.borrow() != next {
            self.snapshot.send_replace(next);
        }
    }

    pub fn is_open(&self) -> bool {
        self.snapshot.borrow().is_some()
    }

    /// Waits for something that the node lacks. `None` if this host no longer leads, or the node has no record. The snapshot follows
    /// the cluster state, so `is_recorded` tells a node that has just been admitted from a removed one.
    pub async fn hold(
        &self,
        node: &(String, String),
        known: &v1::NodeSyncRequest,
        is_recorded: impl Fn() -> bool + Send + Sync,
    ) -> Option<v1::NodeSyncResponse> {
        let desired_differs = self.until(|snapshot| match snapshot.nodes.get(node) {
            Some(own) => snapshot.common.id(own) != known.desired_id,
            None => !is_recorded(),
        });
        let peers_are_due = async {
            self.until(|snapshot| {
                snapshot.peers_id != known.peers_id && snapshot.nodes.contains_key(node)
            })
            .await;
            let cost = self.snapshot.borrow().as_ref().map(Snapshot::peers_cost);
            if let Some(cost) = cost.filter(|cost| !cost.is_zero()) {
                let _turn = self.sending_peers.lock().await;
                time::pause(cost).await;
            }
        };
        let with_peers = tokio::select! {
            biased;
            () = peers_are_due => true,
            () = desired_differs => false,
            () = time::pause(Duration::from_millis(SYNC_HOLD_MS)) => false,
        };
        self.response(node, known, with_peers)
    }

    async fn until(&self, condition: impl Fn(&Snapshot) -> bool + Send + Sync) {
        let mut changes = self.snapshot.subscribe();
        let _ = changes
            .wait_for(|snapshot| snapshot.as_ref().is_none_or(&condition))
            .await;
    }

    /// The answer to a call that is not held.
    pub fn response(
        &self,
        node: &(String, String),
        known: &v1::NodeSyncRequest,
        with_peers: bool,
    ) -> Option<v1::NodeSyncResponse> {
        let current = self.snapshot.borrow();
        let snapshot = current.as_ref()?;
        let own = snapshot.nodes.get(node)?;
        let mut response = v1::NodeSyncResponse {
            desired_id: snapshot.common.id(own),
            peers_id: known.peers_id.clone(),
            events_recorded: true,
            ..Default::default()
        };
        if response.desired_id != known.desired_id {
            response.desired_json = json(&snapshot.common.desired(own));
        }
        if with_peers {
            response.peers_id.clone_from(&snapshot.peers_id);
            response.peers_json.clone_from(&snapshot.peers_json);
        }
        Some(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use khactl_model::state::NodeRecord;

    fn snapshot(count: u8) -> Snapshot {
        let text = "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: prod}\nspec:\n  vip: {addresses: [10.77.0.100/24]}\n  \
                    controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}\n  nodes: {bundle: /n}\n";
        let mut state = ClusterState::default();
        for number in 1..=count {
            let record = NodeRecord {
                address: [10, 77, 0, number].into(),
                key_pin: "pin".into(),
                pod_cidrs: vec![format!("10.244.{number}.0/24").parse().unwrap()],
                admitted_at_ms: 0,
                stopping: false,
            };
            state.nodes.records.insert(format!("n{number}"), record);
        }
        Snapshot::new(&ClusterSpec::parse(text).unwrap(), &state, None)
    }

    #[tokio::test]
    async fn a_call_is_held_until_the_node_lacks_something() {
        let (hub, node) = (Hub::default(), ("n1".to_owned(), "pin".to_owned()));
        let held_until = |known: &v1::NodeSyncRequest, next: Option<Snapshot>| {
            let mut call = Box::pin(hub.hold(&node, known, || true));
            assert_eq!(call.as_mut().now_or_never(), None);
            hub.publish(next);
            call.now_or_never().unwrap()
        };
        let mut known = v1::NodeSyncRequest::default();
        hub.publish(Some(snapshot(0)));
        assert_eq!(hub.hold(&node, &known, || false).now_or_never(), Some(None));

        let first = held_until(&known, Some(snapshot(1))).unwrap();
        assert!(!first.desired_json.is_empty() && !first.peers_json.is_empty());
        (known.desired_id, known.peers_id) = (first.desired_id, first.peers_id);
        let second = held_until(&known, Some(snapshot(2))).unwrap();
        assert!(second.desired_json.is_empty() && !second.peers_json.is_empty());
        known.peers_id = second.peers_id;
        assert_eq!(held_until(&known, None), None);
    }
}
