//! Requests from other threads to the lease thread. Only the latest request of each kind is kept, so the queue is bounded and senders
//! never wait for space.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, TryLockError};

use rustix::event::{EventfdFlags, eventfd};
use rustix::fd::OwnedFd;

use super::Fitness;
use super::config::Prepared;
use super::handover_delay::PendingHandover;
use crate::fence::FencedProcess;

pub(super) struct HandOver {
    pub(super) successor: Option<u64>,
}

/// The pending requests.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) pushed: Option<Box<Prepared>>,
    pub(super) fitness: Option<Fitness>,
    pub(super) hand_over: Option<HandOver>,
    pub(super) announce: bool,
    pub(super) fenced: Option<Box<[FencedProcess]>>,
    pub(super) end: bool,
}

impl Requests {
    /// The pending handover, whether requested explicitly or implied by a shutdown.
    pub(super) fn pending(&self) -> Option<PendingHandover> {
        let successor = self.hand_over.as_ref().map(|request| request.successor);
        (self.end || successor.is_some()).then(|| PendingHandover {
            successor: successor.flatten(),
            end: self.end,
        })
    }
}

/// The pending requests, and the eventfd that wakes the lease thread.
pub(super) struct Commands {
    requests: Mutex<Requests>,
    wakeup: OwnedFd,
    /// The number of client resets started, and the highest one that has finished.
    resets_started: AtomicU64,
    resets_finished: AtomicU64,
}

impl Commands {
    pub(super) fn new() -> std::io::Result<Self> {
        let wakeup = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        Ok(Self {
            requests: Mutex::default(),
            wakeup,
            resets_started: AtomicU64::new(0),
            resets_finished: AtomicU64::new(0),
        })
    }

    /// Adds a request and wakes the thread.
    pub(super) fn request(&self, change: impl FnOnce(&mut Requests)) {
        change(&mut self.requests.lock().unwrap_or_else(PoisonError::into_inner));
        self.wake();
    }

    fn wake(&self) {
        // Fails only if the counter is full, in which case a wakeup is already pending.
        let _full = rustix::io::write(&self.wakeup, &1_u64.to_ne_bytes());
    }

    /// Takes all requests without blocking. Returns `None` while another thread holds the lock; the wakeup then stays pending.
    pub(super) fn take(&self) -> Option<Requests> {
        let mut requests = match self.requests.try_lock() {
            Ok(requests) => requests,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        let mut count = [0; 8];
        // Fails only if no wakeup is pending.
        let _silent = rustix::io::read(&self.wakeup, &mut count);
        Some(std::mem::take(&mut requests))
    }

    /// Marks the start of a client reset. Returns the number to pass to `end_client_reset`.
    pub(super) fn begin_client_reset(&self) -> u64 {
        self.resets_started.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Marks a client reset as finished or abandoned. Takes no lock, because the caller could be preempted while holding it.
    pub(super) fn end_client_reset(&self, number: u64) {
        self.resets_finished.fetch_max(number, Ordering::SeqCst);
        self.wake();
    }

    pub(super) fn resetting_clients(&self) -> bool {
        let over = self.resets_finished.load(Ordering::SeqCst);
        over < self.resets_started.load(Ordering::SeqCst)
    }

    pub(super) fn wakeup(&self) -> &OwnedFd {
        &self.wakeup
    }
}
