//! Asks one backend again and again, at its pace, and takes in what comes of it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use khactl_sys::clock::monotonic;
use tokio::time::sleep;

use crate::backend::Backend;
use crate::balancer::Shared;
use crate::check::{Check, Kept, Unready};
use crate::config::HealthConfig;
use crate::pace::Pace;

/// Asks in turn, and at once when the kept connection breaks or a client's connection casts doubt on the backend (at most
/// once per period: a server may well close after each answer, and a doubt that stays is no news). Until it is aborted.
pub(crate) async fn keep_asking(
    shared: Arc<Shared>,
    backend: Arc<Backend>,
    check: Check,
    health: HealthConfig,
) {
    let mut pace = Pace::begin(&health, monotonic());
    let mut kept: Option<Kept> = None;
    let ask = |kept, testifies| {
        let (asked, answer) = (monotonic(), check.ask(kept));
        async move { (asked, testifies, answer.await) }
    };
    let mut questions = FuturesUnordered::new();
    questions.push(ask(None, false));
    loop {
        let waits = !questions.is_empty();
        let due = pace.due(waits, backend.is_healthy());
        let yields = !waits && pace.yields_to_doubt();
        let testifies = tokio::select! {
            // An answer that came while this program was held up counts, however late it is read.
            biased;
            Some((asked, testified, answer)) = questions.next() => {
                let result = match answer {
                    Ok(connection) => {
                        kept = Some(connection);
                        // Who answers one question is well: nobody waits for the others.
                        questions.clear();
                        Ok(())
                    }
                    // It clears the other one; this one's own turn comes.
                    Err(_) if testified => continue,
                    Err(unready) => Err(unready),
                };
                take_in(&shared, &backend, asked, result);
                continue;
            }
            () = until(due) => false,
            () = Kept::ended(kept.as_mut()), if yields => false,
            () = backend.doubted(), if yields => false,
            () = backend.called_as_witness(), if !waits => true,
        };
        if testifies {
            pace.testify();
        } else {
            pace.ask(monotonic());
        }
        questions.push(ask(kept.take(), testifies));
    }
}

/// Resolves at that time.
async fn until(due: Option<Duration>) {
    match due {
        Some(due) => sleep(due.saturating_sub(monotonic())).await,
        None => pending().await,
    }
}

fn take_in(shared: &Shared, backend: &Backend, asked: Duration, result: Result<(), Unready>) {
    let reason = result.as_ref().err().map(|unready| unready.why.clone());
    if backend.observe(asked, result) {
        let healthy = backend.is_healthy();
        tracing::info!(
            host = backend.host(),
            backend = %backend.address(),
            healthy,
            reason,
            "backend health changed"
        );
        if !healthy {
            shared.call_witnesses();
        }
    }
    shared.judge();
}
