//! What successive reads of the kubelets' Leases show. It compares versions, so the nodes' clocks do not matter.

use std::collections::BTreeMap;

/// An older read says nothing about the present.
const FRESH_MS: u64 = 3_000;

#[derive(Debug, Clone)]
struct Reads {
    version: String,
    /// The first and the last of the reads that have returned this version without a failure in between.
    first_ms: u64,
    last_ms: u64,
    renewed: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Leases(BTreeMap<String, Reads>);

impl Leases {
    /// Records a read. After one that failed, the kubelet may have been unable to write, so the count starts again.
    pub fn observe(&mut self, name: &str, version: Option<String>, now_ms: u64) {
        let before = self.0.remove(name);
        let Some(version) = version else { return };
        let same = before.as_ref().filter(|reads| reads.version == version);
        let unbroken = same.filter(|reads| now_ms <= reads.last_ms + FRESH_MS);
        let reads = Reads {
            first_ms: unbroken.map_or(now_ms, |reads| reads.first_ms),
            last_ms: now_ms,
            renewed: same.map_or(before.is_some(), |reads| reads.renewed),
            version,
        };
        self.0.insert(name.to_owned(), reads);
    }

    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| keep(name));
    }

    /// Whether the kubelet has written its Lease since the first read.
    pub fn is_renewed(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|reads| reads.renewed)
    }

    pub(super) fn unchanged_ms(&self, name: &str, now_ms: u64) -> u64 {
        let reads = self.0.get(name);
        let fresh = reads.filter(|reads| now_ms <= reads.last_ms + FRESH_MS);
        fresh.map_or(0, |reads| reads.last_ms - reads.first_ms)
    }
}
