//! The fencing state that hosts have reported. Reports go only to the leader, which shares this state in its responses, because its
//! successor needs it if the leader itself is lost.

use khactl_model::component::ComponentName;
use khactl_model::facts::HostReport;
use khactl_plan::failover::takeover::{Armed, Fenced};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A host that has not reported for this long holds no Lease. It may have been removed, so its entry is dropped.
const KEPT_MS: u64 = 24 * 3_600_000;

/// Keyed by host ID, and kept only in memory.
#[derive(Debug, Default)]
pub struct ControllerFences(Mutex<BTreeMap<u64, Armed>>);

/// The wire form of one entry. It has ages instead of timestamps, because boot clocks differ between hosts.
#[derive(Debug, Serialize, Deserialize)]
struct WireEntry {
    components: BTreeMap<ComponentName, Fenced>,
    machine: String,
    age_ms: u64,
}

impl ControllerFences {
    /// Records a report received at boot time `now_ms`.
    pub fn reported(&self, report: &HostReport, now_ms: u64) {
        let mut armed = Armed {
            machine: report.machine.clone(),
            told_ms: now_ms,
            ..Armed::default()
        };
        if let Some(vip) = &report.vip {
            for process in &vip.fenced_components {
                let Some(identity) = process.identity.clone() else {
                    continue;
                };
                let fenced = Fenced {
                    identity,
                    epoch: vip.epoch,
                    told_ms: now_ms,
                };
                armed.components.insert(process.name, fenced);
            }
        }
        let mut known = self.known();
        if let Some(before) = known.get(&report.host_id) {
            armed.remember(before);
        }
        known.insert(report.host_id, armed);
        known.retain(|_, armed| now_ms < armed.told_ms + KEPT_MS);
    }

    /// Serializes all entries for the other hosts.
    pub fn to_json(&self, now_ms: u64) -> String {
        let wire: BTreeMap<u64, WireEntry> = self
            .known()
            .iter()
            .map(|(id, armed)| {
                let wire = WireEntry {
                    components: convert_times(&armed.components, now_ms),
                    machine: armed.machine.clone(),
                    age_ms: now_ms.saturating_sub(armed.told_ms),
                };
                (*id, wire)
            })
            .collect();
        serde_json::to_string(&wire).unwrap_or_default()
    }

    /// Merges the leader's entries, which it serialized at boot time `now_ms` or later. Malformed input is ignored.
    pub fn learn(&self, json: &str, now_ms: u64) {
        let wire: BTreeMap<u64, WireEntry> = serde_json::from_str(json).unwrap_or_default();
        let mut known = self.known();
        for (id, wire) in wire {
            let told_ms = now_ms.saturating_sub(wire.age_ms);
            if known.get(&id).is_some_and(|known| known.told_ms > told_ms) {
                continue;
            }
            let armed = Armed {
                components: convert_times(&wire.components, now_ms),
                machine: wire.machine,
                told_ms,
            };
            known.insert(id, armed);
        }
        known.retain(|_, armed| now_ms < armed.told_ms + KEPT_MS);
    }

    /// A copy of all entries.
    pub fn armed(&self) -> BTreeMap<u64, Armed> {
        self.known().clone()
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<u64, Armed>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Converts timestamps to ages, or ages to timestamps.
fn convert_times(
    components: &BTreeMap<ComponentName, Fenced>,
    now_ms: u64,
) -> BTreeMap<ComponentName, Fenced> {
    let mut converted = components.clone();
    for fenced in converted.values_mut() {
        fenced.told_ms = now_ms.saturating_sub(fenced.told_ms);
    }
    converted
}

#[cfg(test)]
mod tests {
    use khactl_model::facts::{FencedComponent, VipFact};

    use super::*;

    fn armed(epoch: u64, told_ms: u64) -> Armed {
        let fenced = Fenced {
            identity: "cp2_a".to_owned(),
            epoch,
            told_ms,
        };
        Armed {
            components: [(ComponentName::KubeScheduler, fenced)].into(),
            machine: "cp2".to_owned(),
            told_ms,
        }
    }

    #[test]
    fn entries_from_the_leader_keep_their_age() {
        let leader = ControllerFences::default();
        leader.known().insert(2, armed(3, 1_000));
        let follower = ControllerFences::default();
        follower.learn(&leader.to_json(1_400), 90_000);
        assert_eq!(follower.armed()[&2], armed(3, 89_600));
        // An entry older than the known one is ignored.
        leader.known().insert(2, armed(2, 0));
        follower.learn(&leader.to_json(1_400), 90_000);
        assert_eq!(follower.armed()[&2], armed(3, 89_600));
    }

    #[test]
    fn a_fence_counts_only_for_an_identity_that_its_process_was_seen_with() {
        let fences = ControllerFences::default();
        let with = |name, identity: Option<&str>| FencedComponent {
            name,
            pid: 70,
            start_ticks: 9,
            identity: identity.map(str::to_owned),
        };
        let report = HostReport {
            host_id: 2,
            version: String::new(),
            machine: "cp2".to_owned(),
            components: Vec::new(),
            vip: Some(VipFact {
                epoch: 3,
                fenced_components: vec![
                    with(ComponentName::KubeControllerManager, None),
                    with(ComponentName::KubeScheduler, Some("cp2_a")),
                ],
                ..VipFact::default()
            }),
            problems: Vec::new(),
            certificates: BTreeMap::new(),
            arguments: 0,
            unready: false,
            full: false,
            ..HostReport::default()
        };
        fences.reported(&report, 1_000);
        assert_eq!(fences.armed()[&2], armed(3, 1_000));
    }

    #[test]
    fn the_entry_of_a_host_that_is_gone_is_dropped_after_a_day() {
        let (leader, follower) = (ControllerFences::default(), ControllerFences::default());
        leader.known().insert(2, armed(3, 0));
        leader.known().insert(3, armed(3, 1));
        follower.learn(&leader.to_json(KEPT_MS), 2 * KEPT_MS);
        assert_eq!(follower.armed().into_keys().collect::<Vec<_>>(), [3]);
    }

    #[test]
    fn malformed_input_is_ignored() {
        let fences = ControllerFences::default();
        for json in ["", "{", r#"{"1": {"components": ["x"]}}"#, "[]"] {
            fences.learn(json, 5);
        }
        assert!(fences.armed().is_empty());
    }
}
