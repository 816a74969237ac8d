//! A restore can bring back a Pod that a fence has moved, while its successor still runs on another node. That node's kubelet
//! stops the successor once it has read the restored data. Until then, no Pod is deleted and no boot gets consent.

use super::{Leases, View, has_kubelet};

/// The time that a restarted kubelet gets to stop the containers of Pods that no longer exist.
pub const SETTLE_MS: u64 = 15_000;

impl<'a> View<'a> {
    /// The nodes for which a running restore waits before it replaces the data.
    pub fn unstopped_for_restore(&self) -> Vec<&'a str> {
        let names = self.fencing().returned.keys().map(String::as_str);
        names
            .filter(|name| self.state.restore_stops_node(name))
            .filter(|name| self.fencing().confirmed(name).is_none() && !self.is_back(name))
            .collect()
    }

    /// The nodes that may still run Pods from before the restore. `leases` has only reads from after it.
    pub fn behind_restore(&self, leases: &Leases) -> Vec<&'a str> {
        let fencing = self.fencing();
        let has_caught_up = |name: &str| {
            self.report(name).is_some_and(|report| {
                let follows = report.healthy && leases.is_renewed(name) && !fencing.stops(name);
                // A node that has fallen silent may have started its kubelet since its last report.
                let is_empty = (report.stopped || report.awaits_consent) && self.is_alive(name);
                is_empty || follows
            })
        };
        let names = self.state.nodes.records.keys().map(String::as_str);
        names
            .filter(|name| has_kubelet(self.spec, self.state, name))
            .filter(|name| fencing.confirmed(name).is_none() && !has_caught_up(name))
            .collect()
    }

    /// Whether any node waits for [`Self::behind_restore`].
    pub fn waits_for_restore(&self) -> bool {
        let waits = |name: &String| {
            let report = self.report(name);
            self.fencing().stops(name) || report.is_some_and(|report| report.awaits_consent)
        };
        self.state.nodes.records.keys().any(waits)
    }
}
