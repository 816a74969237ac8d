//! Which hosts have usable etcd data. `recover` and `reset` ask this before they advise or do something that loses a copy.

use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::facts::ComponentState;
use khactl_model::status::{ClusterStatus, ComponentStatus, Problem};
use std::collections::BTreeMap;

use crate::host::etcd::damage::{blames_data, blames_host, is_mismatch};

/// The state of one host's etcd data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataCopy {
    /// The member runs. The index of its log is known if it answers, and is `u64::MAX` if it is in touch with a quorum.
    Intact(Option<u64>),
    /// The data is missing, damaged or rolled back. Contains the reason.
    Unusable(String),
    /// The member exits, and its log does not show whether the data is the cause. Contains the exit status.
    Failing(String),
    /// The members have different data, and no majority shows whether this one is right.
    Disputed,
    /// The host does not answer, or its member is not running for another reason.
    Unknown,
}

/// The copies of the hosts with a voting member, by host name.
pub type Copies = BTreeMap<String, DataCopy>;

const UNUSABLE: [&str; 3] = [
    codes::ETCD_DATA_LOST,
    codes::ETCD_DAMAGED,
    codes::ETCD_OUTVOTED,
];
const DIFFERENT: [&str; 2] = [codes::ETCD_MISMATCH, codes::ETCD_NO_MAJORITY];

/// Classifies a host's data from the statuses of several agents. Each agent knows its own host, and the leader also knows the hashes.
pub fn copy_of(host: &str, statuses: &[ClusterStatus]) -> DataCopy {
    let problems = || statuses.iter().flat_map(|status| &status.problems);
    let proves_unusable = |p: &&Problem| UNUSABLE.contains(&p.code.as_str());
    if let Some(found) = problems().filter(proves_unusable).find(|p| p.host == host) {
        return DataCopy::Unusable(found.text.clone());
    }
    let mut components = statuses.iter().flat_map(|status| &status.components);
    let is_etcd = |found: &&ComponentStatus| found.name == ComponentName::Etcd.as_str();
    // A problem that names the cause of an exit is absent during each attempt to start.
    let stopped_by_check = components.clone().filter(is_etcd).any(|etcd| {
        let mut lines = etcd.crash.iter().flat_map(|crash| &crash.last_lines);
        etcd.state != ComponentState::Ready && lines.any(|line| is_mismatch(line))
    });
    let differ = stopped_by_check || problems().any(|p| DIFFERENT.contains(&p.code.as_str()));
    let etcd = components.find(|found| found.host == host && is_etcd(found));
    if differ && !problems().any(|p| p.code == codes::ETCD_OUTVOTED) {
        return etcd.map_or(DataCopy::Unknown, |_| DataCopy::Disputed);
    }
    let members = statuses.iter().flat_map(|status| &status.etcd);
    let mut answers = members.filter(|member| member.host == host);
    if let Some(health) = answers.find_map(|member| member.health.as_ref()) {
        let index = if health.has_leader {
            u64::MAX
        } else {
            health.index
        };
        return DataCopy::Intact(Some(index));
    }
    match etcd.map(|etcd| (etcd.pid, &etcd.crash)) {
        Some((pid, Some(crash))) if crash.looping || pid.is_none() => {
            let mut lines = crash.last_lines.iter();
            if lines.any(|line| is_mismatch(line) || blames_host(line)) {
                return DataCopy::Unknown;
            }
            // An OOM kill or a bad flag causes an exit too.
            let why = format!("etcd exits soon after it starts ({})", crash.how);
            match blames_data(&crash.last_lines) {
                Some(_) => DataCopy::Unusable(why),
                None => DataCopy::Failing(why),
            }
        }
        Some((Some(_), _)) => DataCopy::Intact(None),
        _ => DataCopy::Unknown,
    }
}

/// The other host with the best data, if it is known to be better than this host's.
pub fn better_host<'a>(copies: &'a Copies, own: &str) -> Option<&'a str> {
    let intact = copies.iter().filter_map(|(name, copy)| match copy {
        DataCopy::Intact(index) if name != own => Some((*index, name.as_str())),
        _ => None,
    });
    let (best, name) = intact.rev().max_by_key(|(index, _)| *index)?;
    match copies.get(own) {
        Some(DataCopy::Intact(index)) => (index.is_some() && best > *index).then_some(name),
        _ => Some(name),
    }
}

/// A warning if resetting this host may delete the last usable etcd data.
pub fn reset_warning(copies: &Copies, own: &str) -> Option<String> {
    if matches!(copies.get(own)?, DataCopy::Unusable(_)) {
        return None;
    }
    let others = || copies.iter().filter(|(name, _)| *name != own);
    if others().any(|(_, copy)| matches!(copy, DataCopy::Intact(_))) {
        return None;
    }
    if others().any(|(_, copy)| *copy == DataCopy::Disputed) {
        return Some(format!(
            "{own} may have the only intact copy of the cluster's etcd data, because the members have different data"
        ));
    }
    let unknown =
        others().filter(|(_, copy)| matches!(copy, DataCopy::Unknown | DataCopy::Failing(_)));
    let unknown: Vec<_> = unknown.map(|(name, _)| name.as_str()).collect();
    Some(if unknown.is_empty() {
        format!("{own} has the only intact copy of the cluster's etcd data")
    } else {
        format!(
            "{own} may have the only intact copy of the cluster's etcd data, because {} could not be checked",
            unknown.join(" and ")
        )
    })
}
