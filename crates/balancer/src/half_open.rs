//! Half-open clients, which have connected but not yet sent anything that a backend could respond to. Each one occupies a backend
//! connection, so their number and lifetime are limited.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Sleep, sleep};

/// All half-open clients, in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct HalfOpenClients {
    waiting: Mutex<Waiting>,
    ended: AtomicU64,
}

#[derive(Debug, Default)]
struct Waiting {
    next: u64,
    by_number: BTreeMap<u64, Arc<Notify>>,
}

/// Marks one client as half-open until it is dropped.
#[derive(Debug)]
pub(crate) struct HalfOpen {
    all: Arc<HalfOpenClients>,
    number: u64,
    too_many: Arc<Notify>,
    too_long: Pin<Box<Sleep>>,
}

impl HalfOpenClients {
    /// Registers a client. If that exceeds `max`, evicts the oldest one, since a real client sends data within a round trip.
    pub(crate) fn enter(self: &Arc<Self>, max: usize, time: Duration) -> HalfOpen {
        let too_many = Arc::new(Notify::new());
        let mut waiting = self.waiting();
        let number = waiting.next;
        waiting.next += 1;
        waiting.by_number.insert(number, too_many.clone());
        if waiting.by_number.len() > max
            && let Some((_, oldest)) = waiting.by_number.pop_first()
        {
            oldest.notify_one();
        }
        drop(waiting);
        HalfOpen {
            all: self.clone(),
            number,
            too_many,
            too_long: Box::pin(sleep(time)),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.waiting().by_number.len()
    }

    /// The number of clients that were evicted or timed out.
    pub(crate) fn ended(&self) -> u64 {
        self.ended.load(Ordering::Relaxed)
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HalfOpen {
    /// Resolves when the client is evicted or times out. Never resolves for `None`.
    pub(crate) async fn expired(half_open: Option<&mut Self>) {
        let Some(half_open) = half_open else {
            return pending().await;
        };
        tokio::select! {
            () = half_open.too_many.notified() => {}
            () = &mut half_open.too_long => {}
        }
        half_open.all.ended.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for HalfOpen {
    fn drop(&mut self) {
        self.all.waiting().by_number.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_hours(1);

    #[tokio::test]
    async fn exceeding_the_limit_evicts_only_the_oldest() {
        let all = Arc::new(HalfOpenClients::default());
        let mut first = all.enter(2, LONG);
        let established = all.enter(2, LONG);
        drop(established);
        let _second = all.enter(2, LONG);
        assert_eq!((all.count(), all.ended()), (2, 0));
        let _third = all.enter(2, LONG);
        HalfOpen::expired(Some(&mut first)).await;
        drop(first);
        assert_eq!((all.count(), all.ended()), (2, 1));
    }

    #[tokio::test]
    async fn a_half_open_client_times_out() {
        let all = Arc::new(HalfOpenClients::default());
        let mut short = all.enter(2, Duration::from_millis(1));
        HalfOpen::expired(Some(&mut short)).await;
        assert_eq!(all.ended(), 1);
    }
}
