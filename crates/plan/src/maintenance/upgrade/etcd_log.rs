//! Keeps the entries of older etcd versions away from the next minor version.
//!
//! A starting member replays its log from its last Raft snapshot, and exits on an entry that it cannot decode: 3.7 on those that 3.5
//! writes, and 3.6 on those of 3.4. etcd takes no snapshot when it is upgraded, but only after `snapshot-count` entries.

use khactl_model::spec::ClusterSpec;
use khactl_model::state::{ClusterState, minor_of};

use crate::host::etcd::args::SNAPSHOT_COUNT;

/// The step that prepares an upgrade of etcd's minor version.
pub const STEP: &str = "etcd-check";
/// etcd's own default up to 3.5, which it also takes for 0.
const ETCD_DEFAULT_COUNT: u64 = 100_000;
/// Appending more entries would load etcd for too long.
const COUNT_MAX: u64 = 200_000;

/// What a member says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberLog {
    pub host: String,
    pub version: String,
    /// The last index of its log.
    pub index: u64,
    /// The last index that it has applied.
    pub applied: u64,
}

/// The index at which every member must have a snapshot that is newer than all present entries. `from` is the cluster's version.
///
/// # Errors
/// A member runs another minor version, or takes snapshots too rarely.
pub fn goal(state: &ClusterState, from: &str, members: &[MemberLog]) -> Result<u64, String> {
    if let Some(other) = members
        .iter()
        .find(|m| minor_of(&m.version) != minor_of(from))
    {
        let MemberLog { host, version, .. } = other;
        return Err(format!(
            "etcd on {host} runs {version}, and not {from}; run `khactl restart etcd` first"
        ));
    }
    // After an aborted rollout, hosts run the arguments of different revisions.
    let in_use = state.specs.iter().filter(|spec| {
        Some(spec.revision) == state.specs.last().map(|last| last.revision)
            || state
                .hosts
                .values()
                .any(|host| state.arguments_of(host.id) == Some(spec.revision))
    });
    let specs = in_use.filter_map(|spec| spec.yaml.parsed());
    let count = specs.map(|spec| snapshot_count(spec)).max();
    let count = count.unwrap_or(SNAPSHOT_COUNT);
    if count > COUNT_MAX {
        return Err(format!(
            "etcd's snapshot-count is {count}, so its log may hold entries that the new version rejects; lower it to {COUNT_MAX} \
             or less in spec.controlPlane.etcd.extraArgs"
        ));
    }
    let newest = members.iter().map(|member| member.index).max();
    // A member takes a snapshot once it is more than `count` entries past the last one.
    Ok(newest.unwrap_or(0) + count + 1)
}

/// The member that is farthest from `goal`, and by how many entries; `None` once all have reached it.
pub fn behind(goal: u64, members: &[MemberLog]) -> Option<(&str, u64)> {
    let slowest = members.iter().min_by_key(|member| member.applied)?;
    (slowest.applied < goal).then(|| (slowest.host.as_str(), goal - slowest.applied))
}

fn snapshot_count(spec: &ClusterSpec) -> u64 {
    match spec.control_plane.etcd.extra_args.get("snapshot-count") {
        None => SNAPSHOT_COUNT,
        Some(text) => text
            .parse()
            .ok()
            .filter(|count| *count > 0)
            .unwrap_or(ETCD_DEFAULT_COUNT),
    }
}
