//! Which etcd members have the same data, by their hashes at one revision.
//!
//! Data counts as good only if a majority of the voters shares its hash. etcd's own checks compare two members, so they show that
//! one of the two is corrupt, but not which.

use khactl_model::facts::HostReport;
use khactl_model::state::{ClusterState, EtcdStage, Host};
use khactl_model::status::Problem;
use std::collections::{BTreeMap, BTreeSet};

use crate::effect::Effect;
use crate::membership::{ClusterCx, REPORT_FRESH_MS, Step, alarms, etcd};
use crate::operation::repair_needs_members;
use crate::problem;

/// Without an alarm or a failed start, a member is repaired only if it still differs after this time.
const CONFIRM_MS: u64 = 30_000;

/// What to do if the members differ and no majority agrees.
pub const NO_MAJORITY_ADVICE: &str = "start the members that are down, so that they can be compared. Otherwise restore a backup, or \
    choose the member to keep: see docs/repair.md, Members that differ. Do not reset a host or delete etcd data";

/// A revision, the compacted revision, and the hash of the keys in between.
pub type Hash = (i64, i64, u32);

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

/// The hashes that voters logged when etcd's startup check stopped them, by host ID.
pub fn startup_hashes(
    state: &ClusterState,
    reports: &BTreeMap<u64, (HostReport, u64)>,
) -> BTreeMap<u64, Hash> {
    let logged = |host: &Host| {
        let (report, age_ms) = reports.get(&host.id)?;
        let current = *age_ms <= REPORT_FRESH_MS
            && report.etcd.is_none()
            && report.etcd_generation == host.etcd.generation;
        Some((host.id, report.etcd_startup_hash.filter(|_| current)?))
    };
    voters(state).into_iter().filter_map(logged).collect()
}

/// Whether one of the leader's next decisions depends on a comparison, or another host has found a difference.
pub fn is_needed(state: &ClusterState, reports: &BTreeMap<u64, (HostReport, u64)>) -> bool {
    let joins = |host: &Host| {
        let report = reports.get(&host.id);
        host.etcd.stage == EtcdStage::Absent
            && report.is_some_and(|(_, age_ms)| *age_ms <= REPORT_FRESH_MS)
    };
    let differs =
        |(report, age_ms): &(HostReport, u64)| *age_ms <= REPORT_FRESH_MS && report.etcd_differs;
    voters(state).len() > 1
        && !state.restore_stops_api()
        && (state.staying().any(joins)
            || reports.values().any(differs)
            || repair_needs_members(state, reports)
            || !startup_hashes(state, reports).is_empty())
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

    /// Who agrees with whom, such as `cp1 and cp2 have hash 7, cp3 has hash 8`.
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
    fn groups(&self, without: Option<u64>) -> Vec<BTreeSet<u64>> {
        let mut groups = BTreeMap::<u32, BTreeSet<u64>>::new();
        for (id, hash) in self.hashes.iter().filter(|(id, _)| Some(**id) != without) {
            groups.entry(*hash).or_default().insert(*id);
        }
        groups.into_values().collect()
    }
}

fn names(state: &ClusterState, ids: &BTreeSet<u64>) -> String {
    let hosts = ids.iter().filter_map(|id| state.host_by_id(*id));
    let names: Vec<_> = hosts.map(|host| host.name.as_str()).collect();
    names.join(" and ")
}

pub(crate) fn current<'a>(cx: &ClusterCx<'a>) -> Option<&'a Comparison> {
    cx.etcd_hashes.filter(|found| found.is_current(cx.state))
}

pub(crate) fn is_outvoted(cx: &ClusterCx<'_>, host: &Host) -> bool {
    current(cx).is_some_and(|found| found.outvoted().contains(&host.id))
}

/// Whether a second observation supports the comparison: a later one, or etcd's startup check.
pub(crate) fn is_confirmed(cx: &ClusterCx<'_>) -> bool {
    current(cx).is_some_and(|found| found.outvoted_for_ms >= CONFIRM_MS)
        || !startup_hashes(cx.state, cx.reports).is_empty()
}

/// Whether a host has no hash of its own, and all other voters have the same one.
pub(crate) fn all_others_agree(cx: &ClusterCx<'_>, host: &Host) -> bool {
    current(cx).is_some_and(|found| {
        !found.hashes.contains_key(&host.id) && found.majority().len() + 1 == found.voters.len()
    })
}

/// Why the other members are no source for a copy.
pub(crate) enum Doubt {
    /// Not enough of them have been compared yet.
    Unknown(String),
    /// Their data differs.
    Differ(String),
}

/// Why it is not shown that a majority of the voters, without this host, has good data.
pub(crate) fn doubt_without(cx: &ClusterCx<'_>, host: &Host) -> Option<Doubt> {
    let mut members = voters(cx.state);
    members.retain(|voter| etcd::listed(cx, voter) != Ok(None));
    if members.len() < 2 {
        return None;
    }
    let groups = current(cx).map(|found| (found, found.groups(Some(host.id))));
    match groups {
        Some((_, groups)) if groups.iter().any(|same| same.len() > members.len() / 2) => None,
        Some((found, groups)) if groups.len() > 1 => Some(Doubt::Differ(format!(
            "the other etcd members do not have the same data: {}",
            found.describe(cx.state)
        ))),
        _ => Some(Doubt::Unknown(
            "the hashes of the other etcd members have not been compared yet".to_owned(),
        )),
    }
}

/// Why no learner may be added. A learner copies from whichever member leads etcd at the time, so all must agree.
pub(crate) fn blocks_learner(cx: &ClusterCx<'_>) -> Option<String> {
    // A restore has only just copied these members from one another.
    if voters(cx.state).len() < 2 || cx.state.restore_stops_api() {
        return None;
    }
    let staying = alarms::voters(cx);
    match current(cx) {
        Some(found) if found.differs() => Some(format!(
            "all members have the same data ({})",
            found.describe(cx.state)
        )),
        Some(found) if staying.iter().all(|h| found.hashes.contains_key(&h.id)) => None,
        _ => Some("the members' hashes have been compared".to_owned()),
    }
}

/// Why removing a host could lose good data. With `force`, the operator chooses between members that no majority can rank.
pub fn blocks_removal(cx: &ClusterCx<'_>, host: &Host, force: bool) -> Option<(String, String)> {
    let found = current(cx).filter(|found| found.differs())?;
    let (name, hashes) = (&host.name, found.describe(cx.state));
    let majority = found.majority();
    if majority.contains(&host.id) {
        let outvoted = names(cx.state, &found.outvoted());
        let why =
            format!("{name} has good etcd data, and the data of {outvoted} is corrupt: {hashes}");
        return Some((why, format!("repair or remove {outvoted} first")));
    }
    (majority.is_empty() && found.hashes.contains_key(&host.id) && !force).then(|| {
        let advice = "find out which member is right: see docs/repair.md, Members that differ. If it is another one, use `--force`";
        let why = format!("{name} may have the only good etcd data: {hashes}");
        (why, advice.to_owned())
    })
}

/// Moves etcd's leadership away from an outvoted member, which would send its database to any follower that falls behind.
pub(crate) fn move_leader(cx: &ClusterCx<'_>) -> Step {
    let members = alarms::answering(cx);
    let majority = current(cx).map(Comparison::majority).unwrap_or_default();
    let leader = members
        .iter()
        .find(|(host, health)| health.is_leader && is_outvoted(cx, host));
    let successor = members
        .iter()
        .find(|(host, _)| majority.contains(&host.id) && cx.etcd_ready(host));
    let (Some((leader, _)), Some((successor, _))) = (leader, successor) else {
        return Step::Passed;
    };
    let effect = Effect::EtcdMoveLeader {
        leader_url: leader.etcd_client_url(),
        member_id: successor.etcd.member_id,
    };
    Step::Do(
        effect,
        format!("etcd's leadership moves to {}", successor.name),
    )
}

pub(crate) fn problems(cx: &ClusterCx<'_>) -> Vec<Problem> {
    let Some(found) = current(cx).filter(|found| found.differs()) else {
        return Vec::new();
    };
    let hashes = found.describe(cx.state);
    if found.majority().is_empty() {
        return vec![Problem {
            code: problem::ETCD_NO_MAJORITY.to_owned(),
            host: String::new(),
            text: format!("the etcd members have different data, and no majority agrees: {hashes}"),
            advice: NO_MAJORITY_ADVICE.to_owned(),
        }];
    }
    let outvoted = voters(cx.state).into_iter();
    outvoted
        .filter(|host| is_outvoted(cx, host))
        .map(|host| Problem {
            code: problem::ETCD_OUTVOTED.to_owned(),
            host: host.name.clone(),
            text: format!("the etcd member's data differs from that of the majority: {hashes}"),
            advice: crate::etcd::damage::advice(&host.name),
        })
        .collect()
}
