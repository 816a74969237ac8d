//! On the leader: cordons and drains the hosts that have a turn or are in maintenance, and uncordons them afterwards.

use khactl_kube::ApiError;
use khactl_kube::drain::{self, Remaining};
use khactl_model::command::Command;
use khactl_model::state::{ClusterState, TurnCommand};
use std::collections::BTreeMap;
use std::time::Duration;

use crate::pki::api_client::api;
use crate::state::member::Member;
use crate::time;

pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A restore can bring a cordon back, and an operator can remove one.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// A budget also refuses evictions while the replacement of the last Pod starts.
const BLOCKED_MS: u64 = 120_000;

/// Tells a blocked drain from a slow one.
#[derive(Debug, Default)]
pub(crate) struct DrainTimer {
    /// How many Pods were left, and since when.
    unchanged: Option<(usize, u64)>,
}

impl DrainTimer {
    /// The blocker, once no Pod has left for [`BLOCKED_MS`].
    pub(crate) fn blocked(&mut self, remaining: Remaining, now_ms: u64) -> Option<String> {
        self.unchanged
            .take_if(|(pods, _)| *pods != remaining.pods || remaining.blocker.is_none());
        let (_, since_ms) = *self.unchanged.get_or_insert((remaining.pods, now_ms));
        remaining
            .blocker
            .filter(|_| now_ms.saturating_sub(since_ms) >= BLOCKED_MS)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cordon {
    since_ms: i64,
    evicts: bool,
    /// The operation that waits for the drain.
    awaited_by: Option<u64>,
}

fn cordons(state: &ClusterState) -> BTreeMap<String, Cordon> {
    let names = state
        .nodes
        .maintenance
        .keys()
        .chain(state.nodes.turns.keys());
    let cordons = names.filter_map(|name| {
        let (mark, turn) = (state.nodes.maintenance.get(name), state.node_turn(name));
        let since_ms = turn.map(|turn| turn.since_ms).or(mark.copied())?;
        let awaited_by = turn
            .filter(|turn| !turn.drained)
            .map(|turn| turn.operation)
            .filter(|id| {
                state
                    .operations
                    .get(id)
                    .is_some_and(|record| !record.paused)
            });
        Some((
            name.clone(),
            Cordon {
                since_ms,
                evicts: mark.is_some() || awaited_by.is_some(),
                awaited_by,
            },
        ))
    });
    cordons.collect()
}

pub(super) async fn run(member: &Member) {
    let cluster = &member.cluster;
    let mut applied = cluster.raft.applied();
    let mut timers: BTreeMap<String, DrainTimer> = BTreeMap::new();
    loop {
        let wanted = cordons(&cluster.state());
        timers.retain(|name, _| {
            wanted
                .get(name)
                .is_some_and(|cordon| cordon.awaited_by.is_some())
        });
        // This comes first, so that evicted Pods can move to the node whose turn has just ended.
        let uncordoned = uncordon(member).await;
        let mut settled = uncordoned || cluster.state().nodes.is_empty();
        for (name, cordon) in &wanted {
            if cordon.evicts {
                settled &= advance(
                    member,
                    name,
                    *cordon,
                    timers.entry(name.clone()).or_default(),
                )
                .await;
            }
        }
        let changed = async {
            while cordons(&cluster.state()) == wanted {
                if applied.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let _ = tokio::time::timeout(
            if settled {
                IDLE_INTERVAL
            } else {
                RETRY_INTERVAL
            },
            changed,
        )
        .await;
    }
}

/// Takes one pass of a drain, and tells its operation the outcome. False if another pass is due.
async fn advance(member: &Member, name: &str, cordon: Cordon, timer: &mut DrainTimer) -> bool {
    let remaining = evict(member, name, cordon.since_ms).await;
    let Some(operation) = cordon.awaited_by else {
        return remaining.pods == 0;
    };
    let command: Command = if remaining.pods == 0 {
        TurnCommand::Drained {
            operation,
            name: name.to_owned(),
        }
        .into()
    } else if let Some(cause) = timer.blocked(remaining, time::boot_ms()) {
        Command::HaltOperation {
            operation,
            step: String::new(),
            why: format!("{name} cannot be drained: {cause}"),
        }
    } else {
        return false;
    };
    let actor = super::actor(&member.cluster.record);
    member.cluster.propose_here(&actor, command).await.is_ok()
}

/// One pass of a drain. A failed call counts as a Pod that cannot be evicted, without the API's own text.
pub(crate) async fn evict(member: &Member, name: &str, since_ms: i64) -> Remaining {
    let cause = match api(member).await {
        Err(error) => error.cause,
        Ok(client) => match drain::drain(&client, name, since_ms / 1000, time::now_s()).await {
            Ok(remaining) => return remaining,
            Err(ApiError::Rejected { code, .. }) => {
                format!("the Kubernetes API answers with HTTP status {code}")
            }
            Err(_) => "the Kubernetes API does not answer".to_owned(),
        },
    };
    Remaining {
        pods: 1,
        blocker: Some(cause),
    }
}

/// Uncordons the hosts whose turn or maintenance has ended. False if that has failed.
pub(crate) async fn uncordon(member: &Member) -> bool {
    let state = member.cluster.state();
    if state.feature_level < 2 || !state.runs_etcd() {
        return true;
    }
    let Ok(client) = api(member).await else {
        return false;
    };
    let keep = |name: &str| {
        let state = member.cluster.state();
        state.is_cordoned(name) || state.nodes.removed.contains(name)
    };
    drain::uncordon(&client, keep).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_is_blocked_only_after_refusals_without_progress() {
        let mut timer = DrainTimer::default();
        for (now_s, pods, refused, blocked) in [
            (0, 3, true, false),
            (100, 2, true, false),
            (219, 2, true, false),
            (220, 2, true, true),
            (500, 2, false, false),
            (501, 2, true, false),
        ] {
            let remaining = Remaining {
                pods,
                blocker: refused.then(String::new),
            };
            assert_eq!(
                timer.blocked(remaining, now_s * 1000).is_some(),
                blocked,
                "{now_s}"
            );
        }
    }
}
