//! One comparison of the etcd members' hashes, and the majority that it shows.

use khactl_model::state::{ClusterState, EtcdStage, Host};
use std::collections::{BTreeMap, BTreeSet};

use crate::host::etcd::damage::Hash;

/// What to do if the members differ and no majority agrees.
pub const NO_MAJORITY_ADVICE: &str = "start the members that are down, so that they can be compared. Otherwise restore a backup, or \
    choose the member to keep: see docs/recovering/repair.md, Members that differ. Do not reset a host or delete etcd data";

/// The result of one comparison.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The ID and the data generation of each host that had a voting member.
    pub voters: Vec<(u64, u64)>,
    /// The hashes by host ID. All cover the same revisions; a member without such a hash is left out.
    pub hashes: BTreeMap<u64, u32>,
    /// etcd has a CORRUPT alarm.
    pub alarm: bool,
    /// When it finished, in milliseconds of CLOCK_BOOTTIME.
    pub at_ms: u64,
    /// For how long successive comparisons have outvoted the same members.
    pub outvoted_for_ms: u64,
}

/// The hosts with a voting member. One that is being removed counts, because it can still lead etcd.
pub fn voters(state: &ClusterState) -> Vec<&Host> {
    let hosts = state.hosts.values();
    hosts
        .filter(|host| host.etcd.stage == EtcdStage::Voter)
        .collect()
}

/// The value of [`Comparison::voters`] for this state.
pub fn generations(state: &ClusterState) -> Vec<(u64, u64)> {
    let voters = voters(state).into_iter();
    voters.map(|host| (host.id, host.etcd.generation)).collect()
}

/// The largest set of hashes that cover the same revisions.
pub fn comparable(hashes: &BTreeMap<u64, Hash>) -> BTreeMap<u64, u32> {
    let like = |first: &Hash| -> BTreeMap<u64, u32> {
        let all = hashes.iter();
        all.filter(|(_, hash)| (hash.0, hash.1) == (first.0, first.1))
            .map(|(id, hash)| (*id, hash.2))
            .collect()
    };
    let sets = hashes.values().map(like);
    sets.max_by_key(BTreeMap::len).unwrap_or_default()
}

impl Comparison {
    /// Whether the voters and their data are still the ones that were compared.
    pub fn is_current(&self, state: &ClusterState) -> bool {
        self.voters == generations(state)
    }

    /// Whether two members have different data.
    pub fn differs(&self) -> bool {
        self.groups(None).len() > 1
    }

    /// The hosts whose hash a majority of the voters shares; empty if there is no such hash.
    pub fn majority(&self) -> BTreeSet<u64> {
        let mut groups = self.groups(None).into_iter();
        let majority = groups.find(|group| group.len() > self.voters.len() / 2);
        majority.unwrap_or_default()
    }

    /// The hosts whose hash differs from that of a majority.
    pub fn outvoted(&self) -> BTreeSet<u64> {
        let majority = self.majority();
        let hosts = self.hashes.keys().copied();
        hosts
            .filter(|id| !majority.is_empty() && !majority.contains(id))
            .collect()
    }

    /// The hosts whose data must not be backed up. Once something points to corruption, that is every voter outside a majority.
    pub fn suspects(&self) -> BTreeSet<u64> {
        let (majority, corrupt) = (self.majority(), self.alarm || self.differs());
        let voters = self.voters.iter().map(|(id, _)| *id);
        voters
            .filter(|id| corrupt && !majority.contains(id))
            .collect()
    }

    /// Continues the time for which the previous comparison has outvoted the same members.
    #[must_use]
    pub fn after(mut self, previous: Option<&Self>) -> Self {
        let outvoted = self.outvoted();
        let same =
            |previous: &&Self| previous.voters == self.voters && previous.outvoted() == outvoted;
        if let Some(previous) = previous.filter(same).filter(|_| !outvoted.is_empty()) {
            self.outvoted_for_ms =
                previous.outvoted_for_ms + self.at_ms.saturating_sub(previous.at_ms);
        }
        self
    }

    /// Lists the hosts by hash, such as `cp1 and cp2 have hash 7, cp3 has hash 8`.
    pub fn describe(&self, state: &ClusterState) -> String {
        let describe = |group: &BTreeSet<u64>| {
            let verb = if group.len() == 1 { "has" } else { "have" };
            let hash = group.first().map_or(0, |id| self.hashes[id]);
            format!("{} {verb} hash {hash}", names(state, group))
        };
        let groups: Vec<_> = self.groups(None).iter().map(describe).collect();
        groups.join(", ")
    }

    /// The hosts, grouped by their hash.
    pub(crate) fn groups(&self, without: Option<u64>) -> Vec<BTreeSet<u64>> {
        let mut groups = BTreeMap::<u32, BTreeSet<u64>>::new();
        for (id, hash) in self.hashes.iter().filter(|(id, _)| Some(**id) != without) {
            groups.entry(*hash).or_default().insert(*id);
        }
        groups.into_values().collect()
    }
}

pub(crate) fn names(state: &ClusterState, ids: &BTreeSet<u64>) -> String {
    let hosts = ids.iter().filter_map(|id| state.host_by_id(*id));
    let names: Vec<_> = hosts.map(|host| host.name.as_str()).collect();
    names.join(" and ")
}
