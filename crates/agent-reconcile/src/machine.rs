//! Runs one of the failover's state machines (`khactl_plan::failover::machine`). This is the only place that reads the clock for them.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _};
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_plan::failover::machine::{Cx, Machine};

/// Passes `facts` and the answers of the effects to the machine. Effects run concurrently, so a slow one delays no step.
pub(super) async fn run<M: Machine, F: Future<Output = Option<M::Input>>>(
    member: &Member,
    machine: &Mutex<M>,
    facts: impl Stream<Item = M::Input>,
    execute: impl Fn(M::Effect) -> F,
) {
    let locked = || machine.lock().unwrap_or_else(PoisonError::into_inner);
    let (mut facts, mut effects) = (std::pin::pin!(facts), FuturesUnordered::new());
    loop {
        let wait_ms = locked()
            .deadline_ms()
            .map(|at_ms| at_ms.saturating_sub(time::boot_ms()));
        let (asked_ms, input) = tokio::select! {
            biased;
            Some((asked_ms, answer)) = effects.next() => match answer {
                Some(answer) => (Some(asked_ms), Some(answer)),
                None => continue,
            },
            Some(fact) = facts.next() => (None, Some(fact)),
            () = time::pause(Duration::from_millis(wait_ms.unwrap_or_default())), if wait_ms.is_some() => (None, None),
            else => return,
        };
        let now_ms = time::boot_ms();
        let cx = Cx {
            now_ms,
            asked_ms: asked_ms.unwrap_or(now_ms),
            own_id: member.cluster.record.host_id,
            state: &member.cluster.state(),
            health: &member.health.current(),
            gate: member,
        };
        let next = locked().step(input, &cx).into_iter();
        effects.extend(next.map(|effect| execute(effect).map(move |answer| (now_ms, answer))));
    }
}

/// `None` if the call takes longer.
pub(super) async fn within<T>(limit_ms: u64, call: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(Duration::from_millis(limit_ms), call)
        .await
        .ok()
}
