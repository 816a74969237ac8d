//! Places of the clients that are served at one time. There are only so many: who was accepted beyond them waits for one. The last
//! of them are kept for clients on this host, whose controllers have no other way: strangers could take all the others.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

use crate::balancer::Shared;
use crate::room::Room;

/// How many are taken.
#[derive(Debug, Default)]
pub(crate) struct Places {
    taken: AtomicUsize,
    /// Somebody has waited, and there is hardly more room since. That is told as a problem.
    crowded: Mutex<bool>,
    freed: Notify,
    /// The same for who comes by loopback: one that wakes for a place it may not take would keep the other asleep.
    freed_here: Notify,
    all_freed: Notify,
}

/// One client's place, until it is dropped.
#[derive(Debug)]
pub(crate) struct Place(Arc<Shared>);

impl Places {
    pub(crate) fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Waits until nobody has one.
    pub(crate) async fn all_free(&self) {
        loop {
            let all_freed = self.all_freed.notified();
            if self.taken() == 0 {
                return;
            }
            all_freed.await;
        }
    }

    fn try_take(&self, most: usize) -> bool {
        let more = |taken| (taken < most).then_some(taken + 1);
        self.taken
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, more)
            .is_ok()
    }
}

impl Place {
    /// Waits until there is one for a client that came by this address.
    pub(crate) async fn take(shared: &Arc<Shared>, listener: IpAddr) -> Self {
        let places = &shared.places;
        let here = listener.is_loopback();
        let freed = if here {
            &places.freed_here
        } else {
            &places.freed
        };
        loop {
            // Waits from here on: places that two are given before either looks would wake one of them only.
            let mut freed = pin!(freed.notified());
            freed.as_mut().enable();
            let most = shared.room().connections;
            let most = if here { most } else { open_to_all(most) };
            if places.try_take(most) {
                return Self(shared.clone());
            }
            tell_crowd(shared, true);
            freed.await;
        }
    }

    /// There may be more of them now, or fewer.
    pub(crate) fn recount(shared: &Shared) {
        shared.places.freed.notify_waiters();
        shared.places.freed_here.notify_waiters();
        tell_crowd(shared, false);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let places = &self.0.places;
        let taken = places.taken.fetch_sub(1, Ordering::Relaxed) - 1;
        places.freed.notify_one();
        places.freed_here.notify_one();
        if taken == 0 {
            places.all_freed.notify_waiters();
        }
        tell_crowd(&self.0, false);
    }
}

/// Of so many places, those that anybody's clients may take.
fn open_to_all(most: usize) -> usize {
    most - most / 16
}

/// Tells that clients wait, until an eighth of the places is free again: at the limit connections come and go all the time.
fn tell_crowd(shared: &Shared, waits: bool) {
    let places = &shared.places;
    let mut crowded = places
        .crowded
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    if !waits && !*crowded {
        return;
    }
    let (room, taken) = (shared.room(), places.taken());
    let most = room.connections;
    if taken >= open_to_all(most) {
        *crowded = true;
        shared.set_problem("connections", Some(crowd(room)));
    } else if taken <= most - most / 8 {
        *crowded = false;
        shared.set_problem("connections", None);
    }
}

fn crowd(room: Room) -> String {
    let why = if room.by_descriptors {
        "by the limit on open files (`balancer.limits.connections` allows more)"
    } else {
        "by `balancer.limits.connections`"
    };
    let most = room.connections;
    format!("connections are limited to {most} {why}, and nearly all are in use: new clients wait")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use crate::Balancer;

    #[tokio::test]
    async fn strangers_leave_places_for_this_hosts_own_clients() {
        const DESCRIPTORS: u64 = 256 + 2 * 160;
        let (balancer, _task) = Balancer::new(DESCRIPTORS);
        let take = |listener: &str| {
            let listener = listener.parse().expect("an address");
            let taking = Place::take(&balancer.shared, listener);
            timeout(Duration::from_millis(50), taking)
        };
        let mut strangers = Vec::new();
        while let Ok(place) = take("192.0.2.100").await {
            strangers.push(place);
        }
        assert_eq!(strangers.len(), 150);
        let _own = take("127.0.0.1").await.expect("a place is left");
        assert!(take("192.0.2.100").await.is_err());
    }
}
