//! A restore can bring back a StatefulSet's Pod whose successor still runs, on a node that the backup cannot name. So no such Pod
//! starts until every node has stopped the Pods that the restored data lacks:
//!
//! 1. Before an API server starts, the nodes stop their kubelets, and report their Pods. The leader deletes from etcd each stateful
//!    Pod that its node has neither running nor on its disk. A Pod that still runs has no successor, and is not disturbed.
//! 2. The API serves, but the StatefulSet controller is off, so nothing replaces the deleted Pods. A Pod that is only on the disk
//!    may have a successor, so its node's kubelet stays [`Held`]. The other kubelets start.
//! 3. Once every node has caught up, or is fenced or removed, the controller and the held kubelets start.

pub mod forecast;

use std::collections::{BTreeMap, BTreeSet};

use khactl_model::nodes::{KEY_MARK, StatefulPods};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, FENCING_LEVEL, Held, UnsettledRestore};

use super::{View, has_kubelet};
use crate::nodes::{members_run_kubelets, unfenced};
use crate::spec::encryption::storage_prefix;

/// How long the API waits for the nodes' reports. It is enough to try seven former members before the VIP.
pub const REPORT_WAIT_MS: u64 = 40_000;
/// The API does not wait for a node that no member has reached for this long.
const UNREACHABLE_MS: u64 = 5_000;

/// The StatefulSet that may have given a Pod this name.
pub fn set_of(pod: &str) -> Option<&str> {
    let (set, ordinal) = pod.rsplit_once('-')?;
    ordinal.parse::<u32>().is_ok().then_some(set)
}

/// Whether a restore or a recovery of this cluster takes step 1.
pub fn is_pruned(spec: &ValidSpec, feature_level: u32) -> bool {
    spec.nodes.is_some() && feature_level >= FENCING_LEVEL && storage_prefix(spec).is_some()
}

/// What the operator is told before a restore.
pub fn warning(spec: &ValidSpec, feature_level: u32) -> Option<&'static str> {
    spec.nodes.as_ref()?;
    Some(if is_pruned(spec, feature_level) {
        "Pods that are newer than the backup are stopped, and lose their ephemeral volumes. StatefulSets get no new Pods until every \
         node has reported, or is fenced or removed"
    } else {
        "a StatefulSet's Pod that has moved since the backup may run twice, so scale it down first. Preventing that needs feature \
         level 3, and all objects in khactl's etcd"
    })
}

/// A node's [`khactl_model::nodes::Desired::hold_kubelet`].
pub fn holds_kubelet(state: &ClusterState, name: &str) -> Option<bool> {
    let restore = state.nodes.fencing.restore?;
    Some(!restore.pruned || Held::nodes(state).contains(name))
}

/// What step 1 reads from etcd.
#[derive(Debug, Default)]
pub struct StoredPods {
    /// By `NAMESPACE/NAME`.
    pub pods: BTreeMap<String, RestoredPod>,
    /// The UIDs of all Pods that have an ordinal in their names, whatever owns them.
    pub uids: BTreeSet<String>,
    /// The Nodes that are not seen to have khactl's annotation.
    pub unmarked: BTreeSet<String>,
    /// The Pods with a claim whose volume is not tied to one node. Only the forecast reads them.
    pub movable: BTreeSet<String>,
}

/// A StatefulSet's Pod in the restored data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoredPod {
    /// `node` is empty if it is not scheduled.
    Readable {
        uid: String,
        node: String,
    },
    Encrypted,
}

impl<'a> View<'a> {
    /// What the node runs, if it has looked since the restore.
    fn stateful_pods(&self, name: &str) -> Option<&'a StatefulPods> {
        let (report, _) = self.facts.reports.get(name)?;
        let restore = self.state.unsettled_restore_name()?;
        report
            .stateful_pods
            .as_ref()
            .filter(|pods| pods.restore == restore)
    }

    /// Whether it is worth waiting for a report that would prevent the deletion of this Pod.
    pub fn expects_report(&self, pod: &RestoredPod) -> bool {
        let RestoredPod::Readable { uid, node } = pod else {
            return false;
        };
        // A former member on which the backup is restored has yet to attach its node agent.
        let attaches = self.state.hosts.contains_key(node) && members_run_kubelets(self.spec);
        (attaches || has_kubelet(self.spec, self.state, node))
            && !self.state.holds_node(node)
            && self
                .stateful_pods(node)
                .is_none_or(|pods| !pods.complete && !pods.uids.contains(uid))
            && self
                .unreachable_ms(node)
                .is_none_or(|ms| ms < UNREACHABLE_MS)
    }

    /// Step 1: the Pods to delete, and the kubelets to hold.
    pub fn prune(&self, stored: &StoredPods) -> (Vec<String>, Held) {
        let (mut deleted, mut nodes) = (Vec::new(), BTreeSet::new());
        for (name, pod) in &stored.pods {
            match pod {
                _ if self.keeps(pod, &stored.unmarked) => {}
                RestoredPod::Readable { uid, node } if self.can_hold(node, uid, stored) => {
                    nodes.insert(node.clone());
                }
                _ => deleted.push(name.clone()),
            }
        }
        let restore = self.state.unsettled_restore_name().unwrap_or_default();
        (deleted, Held { restore, nodes })
    }

    /// A node that runs a Pod which the data lacks needs its kubelet to stop that one, or step 3 would never come.
    fn can_hold(&self, node: &str, uid: &str, stored: &StoredPods) -> bool {
        let pods = self.stateful_pods(node);
        !self.state.holds_node(node)
            && pods
                .is_some_and(|pods| pods.on_disk.contains(uid) && pods.uids.is_subset(&stored.uids))
    }

    /// Whether this Pod stays without a hold. `unmarked` are the Nodes without khactl's annotation. A Pod also stays if its node could never
    /// confirm that it has stopped, because a replacement would then be what runs twice.
    pub fn keeps(&self, pod: &RestoredPod, unmarked: &BTreeSet<String>) -> bool {
        let is_worker =
            |name: &String| unmarked.contains(name) && !has_kubelet(self.spec, self.state, name);
        match pod {
            RestoredPod::Readable { uid, node } => {
                let runs = self
                    .stateful_pods(node)
                    .is_some_and(|pods| pods.uids.contains(uid));
                runs || is_worker(node)
            }
            RestoredPod::Encrypted => unmarked
                .iter()
                .any(|name| is_worker(name) && !self.is_former_member(name)),
        }
    }

    /// The operator has confirmed that these hosts are off.
    fn is_former_member(&self, name: &str) -> bool {
        let origin = self.state.backups.origin.as_ref();
        origin.is_some_and(|origin| origin.former_hosts.contains_key(name))
            || self.state.nodes.removed_members.contains(name)
    }
}

/// What the API has for a node after a restore.
#[derive(Debug, Clone, Default)]
pub struct Restored {
    pub pod_uids: BTreeSet<String>,
    /// The Node has the taint of a fence, or does not exist.
    pub tainted: bool,
}

/// What one leader has seen of step 2.
#[derive(Debug, Clone)]
pub struct CatchUp {
    restore: UnsettledRestore,
    /// A node stays in here if it is lost afterwards, because it can start no Pod that etcd lacks.
    done: BTreeSet<String>,
    not_before_ms: u64,
}

impl CatchUp {
    pub fn new(restore: UnsettledRestore, view: &View<'_>) -> Self {
        // A node without a record needs that time to call.
        let wait_ms = if restore.records_outdated {
            REPORT_WAIT_MS
        } else {
            0
        };
        Self {
            restore,
            done: BTreeSet::new(),
            not_before_ms: view.facts.since_ms + wait_ms,
        }
    }

    pub fn observe(&mut self, view: &View<'_>, name: &str, found: &Restored) {
        let pods = view.stateful_pods(name);
        // The restore may have removed a fence's mark, so only the taint keeps new Pods from a node that has booted meanwhile.
        let is_fenced = view.state.holds_node(name) && found.tainted;
        if is_fenced
            || pods.is_some_and(|pods| pods.complete && pods.uids.is_subset(&found.pod_uids))
        {
            self.done.insert(name.to_owned());
        }
    }

    /// The recorded nodes, and those removed without a fence, that may still run Pods from before the restore.
    pub fn behind(&self, view: &View<'_>) -> Vec<String> {
        let names = view.state.nodes.records.keys();
        names
            .filter(|name| has_kubelet(view.spec, view.state, name))
            .chain(unfenced::names(view.state))
            .filter(|name| !self.done.contains(*name))
            .cloned()
            .collect()
    }

    /// The nodes that are newer than the backup's records. They cannot report until they have joined again.
    pub fn unrecorded(&self, view: &View<'_>) -> Vec<String> {
        if !self.restore.records_outdated {
            return Vec::new();
        }
        let objects = view.facts.objects.iter().flatten();
        let marked = objects.filter(|(name, object)| {
            object.annotations.contains_key(KEY_MARK) && !view.is_former_member(name)
        });
        let mut names: BTreeSet<_> = marked.map(|(name, _)| name).collect();
        let calls = view.facts.unrecorded.iter();
        let recent = calls.filter(|(_, at_ms)| view.now_ms < **at_ms + REPORT_WAIT_MS);
        names.extend(recent.map(|(name, _)| name));
        names.retain(|name| !view.state.nodes.records.contains_key(*name));
        names.into_iter().cloned().collect()
    }

    /// Whether the StatefulSet controller may start.
    pub fn is_complete(&self, view: &View<'_>) -> bool {
        view.now_ms >= self.not_before_ms
            && view.facts.objects.is_some()
            && self.behind(view).is_empty()
            && self.unrecorded(view).is_empty()
    }
}
