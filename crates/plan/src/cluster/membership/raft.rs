//! Joining Raft: a learner that copies the log, then a voter.

use crate::cluster::cx::ClusterCx;
use crate::cluster::step::Step;
use crate::effect::Effect;
use khactl_model::state::Host;

/// A learner that lags by at most this many entries does not delay commits once it votes.
const LAG_MAX: u64 = 8;

/// The next change of Raft's membership.
pub(crate) fn step(cx: &ClusterCx<'_>) -> Step {
    if cx.raft.changing {
        return Step::Wait("Raft is changing its membership".to_owned(), None);
    }
    let mut wait = None;
    for host in cx.staying() {
        if cx.raft.voters.contains(&host.id) {
            continue;
        }
        match of_host(cx, host) {
            Ok((effect, what)) => return Step::Do(effect, what),
            Err(why) => wait = wait.or(Some(why)),
        }
    }
    wait.map_or(Step::Passed, |why| Step::Wait(why, None))
}

pub(crate) fn of_host(cx: &ClusterCx<'_>, host: &Host) -> Result<(Effect, String), String> {
    let name = &host.name;
    if !cx.raft.learners.contains(&host.id) {
        return Ok((
            Effect::RaftAddLearner { host_id: host.id },
            format!("{name} becomes a Raft learner"),
        ));
    }
    // A new voter raises the quorum, so promote only a host that is reporting and has caught up.
    if cx.report(host.id).is_none() {
        return Err(format!("the Raft learner {}", cx.not_reporting(host)));
    }
    let matched = cx.raft.matched.get(&host.id).copied().unwrap_or(0);
    if matched.saturating_add(LAG_MAX) < cx.raft.last_log {
        return Err(format!(
            "{name} is copying the Raft log; the leader must reach it at {}",
            host.agent_address()
        ));
    }
    Ok((
        Effect::RaftPromote { host_id: host.id },
        format!("{name} becomes a Raft voter"),
    ))
}
