//! The health check loop of one backend.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use khactl_sys::clock::monotonic;
use tokio::time::sleep;

use crate::backend::{Backend, Unready};
use crate::balancer::Shared;
use crate::check::{Check, IdleConnection};
use crate::check_history::Failure;
use crate::config::HealthConfig;
use crate::schedule::CheckSchedule;

/// Checks the backend periodically until aborted. Also checks immediately when the idle connection breaks or a client's connection
/// fails, but at most once per period: a server may close after each response, and repeated failures add no information.
pub(crate) async fn run_checks(
    shared: Arc<Shared>,
    backend: Arc<Backend>,
    check: Check,
    health: HealthConfig,
) {
    let mut schedule = CheckSchedule::begin(&health, monotonic());
    let mut kept: Option<IdleConnection> = None;
    let send = |kept, cross_check| {
        let (sent_at, bytes, answer) = (monotonic(), backend.bytes_sent(), check.send(kept));
        async move { (sent_at, bytes, cross_check, answer.await) }
    };
    let mut in_flight = FuturesUnordered::new();
    in_flight.push(send(None, false));
    loop {
        let outstanding = !in_flight.is_empty();
        let due = schedule.due(outstanding, backend.is_healthy());
        let allows_early = !outstanding && schedule.allows_early_check();
        let cross_check = tokio::select! {
            // Prefer a response that arrived while this process was stalled, however late it is read.
            biased;
            Some((sent_at, bytes, was_cross_check, answer)) = in_flight.next() => {
                let result = match answer {
                    Ok(connection) => {
                        kept = connection;
                        // One success is enough, so cancel the other pending checks.
                        in_flight.clear();
                        Ok(())
                    }
                    // A failed cross-check only exonerates the other backend. This one's regular check follows.
                    Err(_) if was_cross_check => continue,
                    Err(mut unready) => {
                        let has_served = backend.bytes_sent() != bytes;
                        let inherits = backend.is_healthy() && shared.another_drains(&backend);
                        let is_busy = match unready.kind {
                            Failure::Silent => has_served || inherits,
                            Failure::Unreachable => has_served,
                            _ => false,
                        };
                        if is_busy {
                            unready.kind = Failure::Busy;
                        }
                        Err(unready)
                    }
                };
                record_result(&shared, &backend, sent_at, result);
                continue;
            }
            () = until(due) => false,
            () = IdleConnection::ended(kept.as_mut()), if allows_early => false,
            () = backend.recheck_requested(), if allows_early => false,
            () = backend.cross_check_requested(), if !outstanding => true,
        };
        if cross_check {
            schedule.record_cross_check();
        } else {
            schedule.record_check(monotonic());
        }
        in_flight.push(send(kept.take(), cross_check));
    }
}

async fn until(due: Option<Duration>) {
    match due {
        Some(due) => sleep(due.saturating_sub(monotonic())).await,
        None => pending().await,
    }
}

fn record_result(
    shared: &Shared,
    backend: &Backend,
    sent_at: Duration,
    result: Result<(), Unready>,
) {
    let reason = result.as_ref().err().map(|unready| unready.why.clone());
    if backend.observe(sent_at, result) {
        let healthy = backend.is_healthy();
        tracing::info!(
            host = backend.host(),
            backend = %backend.address(),
            healthy,
            reason,
            "backend health changed"
        );
        if !healthy {
            shared.request_cross_checks();
        }
    }
    shared.evaluate_health();
}
