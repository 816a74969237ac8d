//! Connection permits. A client that is accepted above the limit waits for a permit. Some are reserved for loopback clients, so that
//! remote clients cannot lock out this host's controllers, which have no other route.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

use crate::balancer::Shared;
use crate::limit::ConnectionLimit;

/// Counts the permits in use.
#[derive(Debug, Default)]
pub(crate) struct Admissions {
    taken: AtomicUsize,
    /// A client had to wait and usage is still near the limit. Reported as a problem.
    saturated: Mutex<bool>,
    freed: Notify,
    /// Separate for loopback clients: a remote client could consume the wakeup for a permit that it may not take.
    freed_local: Notify,
    all_freed: Notify,
}

/// One client's permit, released on drop.
#[derive(Debug)]
pub(crate) struct Admission(Arc<Shared>);

impl Admissions {
    pub(crate) fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Waits until all permits are released.
    pub(crate) async fn all_free(&self) {
        loop {
            let all_freed = self.all_freed.notified();
            if self.taken() == 0 {
                return;
            }
            all_freed.await;
        }
    }

    fn try_take(&self, max: usize) -> bool {
        let more = |taken| (taken < max).then_some(taken + 1);
        self.taken
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, more)
            .is_ok()
    }
}

impl Admission {
    /// Waits for a permit for a client of `listener`.
    pub(crate) async fn take(shared: &Arc<Shared>, listener: IpAddr) -> Self {
        let permits = &shared.permits;
        let local = listener.is_loopback();
        let freed = if local {
            &permits.freed_local
        } else {
            &permits.freed
        };
        loop {
            // Register before checking. Otherwise two releases in a row could wake only one of two waiters.
            let mut freed = pin!(freed.notified());
            freed.as_mut().enable();
            let max = shared.limit().connections;
            let max = if local { max } else { unreserved(max) };
            if permits.try_take(max) {
                return Self(shared.clone());
            }
            report_saturation(shared, true);
            freed.await;
        }
    }

    /// Wakes all waiters after the limit has changed.
    pub(crate) fn recount(shared: &Shared) {
        shared.permits.freed.notify_waiters();
        shared.permits.freed_local.notify_waiters();
        report_saturation(shared, false);
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let permits = &self.0.permits;
        let taken = permits.taken.fetch_sub(1, Ordering::Relaxed) - 1;
        permits.freed.notify_one();
        permits.freed_local.notify_one();
        if taken == 0 {
            permits.all_freed.notify_waiters();
        }
        report_saturation(&self.0, false);
    }
}

/// The number of permits that remote clients may use.
fn unreserved(max: usize) -> usize {
    max - max / 16
}

/// Reports that clients are waiting, until an eighth of the permits is free again. The hysteresis avoids flapping at the limit.
fn report_saturation(shared: &Shared, waits: bool) {
    let permits = &shared.permits;
    let mut saturated = permits
        .saturated
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    if !waits && !*saturated {
        return;
    }
    let (limit, taken) = (shared.limit(), permits.taken());
    let max = limit.connections;
    if taken >= unreserved(max) {
        *saturated = true;
        let message = saturation_message(limit, shared.has_nodes());
        shared.set_problem("connections", Some(message));
    } else if taken <= max - max / 8 {
        *saturated = false;
        shared.set_problem("connections", None);
    }
}

fn saturation_message(limit: ConnectionLimit, of_service: bool) -> String {
    let why = if of_service {
        "on this port"
    } else if limit.by_descriptors {
        "by the limit on open files (`balancer.limits.connections` allows more)"
    } else {
        "by `balancer.limits.connections`"
    };
    let max = limit.connections;
    format!("connections are limited to {max} {why}, and nearly all are in use: new clients wait")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use crate::Balancer;

    #[tokio::test]
    async fn remote_clients_leave_permits_for_loopback_clients() {
        const DESCRIPTORS: u64 = 256 + 2 * 160;
        let (balancer, _task) = Balancer::new(DESCRIPTORS);
        let take = |listener: &str| {
            let listener = listener.parse().expect("an address");
            let taking = Admission::take(&balancer.shared, listener);
            timeout(Duration::from_millis(50), taking)
        };
        let mut remote = Vec::new();
        while let Ok(permit) = take("192.0.2.100").await {
            remote.push(permit);
        }
        assert_eq!(remote.len(), 150);
        let _own = take("127.0.0.1").await.expect("a place is left");
        assert!(take("192.0.2.100").await.is_err());
    }
}
