//! Address state shared between threads. It uses only atomics, so that the lease thread never waits for a lock.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, AtomicUsize, Ordering};

use rustix::event::{EventfdFlags, eventfd};

use khactl_netlink::frames::Mac;

/// One per family.
const ADDRESSES_MAX: usize = 2;

/// Shared by the port (on the lease thread), the netlink worker and the keeper.
#[derive(Debug)]
pub struct Hold {
    /// The lease thread's latest request, as an increasing number. Odd means that the addresses should be assigned.
    request: AtomicU64,
    /// The last request that the worker completed.
    done: AtomicU64,
    /// Whether an exact gate blocks the VIP's traffic while this host is not the holder, even if the address is assigned.
    guarded: AtomicBool,
    stopped: AtomicBool,
    wake_worker: OwnedFd,
    until_boottime_ns: AtomicU64,
    /// The MAC address per target. A bond's can change.
    macs: [AtomicU64; ADDRESSES_MAX],
    add_errno: AtomicI32,
    /// The index of the target that `add_errno` refers to.
    add_index: AtomicUsize,
    keeper_wakeup: OwnedFd,
}

impl Hold {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            request: AtomicU64::new(0),
            done: AtomicU64::new(0),
            guarded: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            wake_worker: eventfd(0, EventfdFlags::CLOEXEC)?,
            until_boottime_ns: AtomicU64::new(0),
            macs: Default::default(),
            add_errno: AtomicI32::new(0),
            add_index: AtomicUsize::new(0),
            keeper_wakeup: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
        })
    }

    /// The lease thread wants the address on this host.
    pub fn is_wanted(&self) -> bool {
        Self::wants(self.request())
    }

    /// Whether the worker has completed the latest request, successfully or not.
    pub(crate) fn is_settled(&self) -> bool {
        self.request() == self.done()
    }

    /// Whether a removal need not be waited for.
    pub(crate) fn is_guarded(&self) -> bool {
        self.guarded.load(Ordering::SeqCst)
    }

    pub(crate) fn set_guarded(&self, guarded: bool) {
        self.guarded.store(guarded, Ordering::SeqCst);
    }

    pub(crate) fn wants(request: u64) -> bool {
        !request.is_multiple_of(2)
    }

    pub(crate) fn request(&self) -> u64 {
        self.request.load(Ordering::SeqCst)
    }

    pub(crate) fn done(&self) -> u64 {
        self.done.load(Ordering::SeqCst)
    }

    pub(crate) fn set_done(&self, request: u64) {
        self.done.store(request, Ordering::SeqCst);
    }

    /// Makes the worker exit after the pending request.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        self.wake_worker();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Blocks until there has been a request or a stop since the last call.
    pub(crate) fn await_request(&self) {
        let mut count = [0; 8];
        // EINTR is harmless, because the caller checks the state again.
        let _called = rustix::io::read(&self.wake_worker, &mut count);
    }

    fn wake_worker(&self) {
        let _awake = rustix::io::write(&self.wake_worker, &1_u64.to_ne_bytes());
    }

    /// The index of a target that the last attempt failed to add, and the error.
    pub fn add_error(&self) -> Option<(usize, io::Error)> {
        match self.add_errno.load(Ordering::Acquire) {
            0 => None,
            errno => {
                let index = self.add_index.load(Ordering::Relaxed);
                Some((index, io::Error::from_raw_os_error(errno)))
            }
        }
    }

    /// Only the lease thread may call this.
    pub(crate) fn set_wanted(&self, wanted: bool) {
        let next = (self.request() | 1) + 1 + u64::from(wanted);
        self.request.store(next, Ordering::SeqCst);
        self.wake_worker();
    }

    pub(crate) fn set_add_result(&self, result: &Result<(), (usize, io::Error)>) {
        let errno = match result {
            Ok(()) => 0,
            Err((index, error)) => {
                self.add_index.store(*index, Ordering::Relaxed);
                error.raw_os_error().unwrap_or(libc_eio())
            }
        };
        self.add_errno.store(errno, Ordering::Release);
    }

    pub(crate) fn set_until(&self, boottime_ns: u64) {
        self.until_boottime_ns.store(boottime_ns, Ordering::SeqCst);
    }

    pub(crate) fn until(&self) -> u64 {
        self.until_boottime_ns.load(Ordering::SeqCst)
    }

    pub(crate) fn set_mac(&self, index: usize, mac: Mac) {
        if let Some(known) = self.macs.get(index) {
            let mut bytes = [0; 8];
            bytes[..6].copy_from_slice(&mac);
            known.store(u64::from_ne_bytes(bytes), Ordering::SeqCst);
        }
    }

    pub(crate) fn mac(&self, index: usize) -> Mac {
        let known = self.macs.get(index);
        let known = known.map_or(0, |mac| mac.load(Ordering::SeqCst));
        let bytes = known.to_ne_bytes();
        std::array::from_fn(|index| bytes[index])
    }

    /// Never blocks: the write fails only if a wakeup is already pending.
    pub(crate) fn wake_keeper(&self) {
        let _awake = rustix::io::write(&self.keeper_wakeup, &1_u64.to_ne_bytes());
    }

    pub(crate) fn clear_keeper_wakeup(&self) {
        let mut count = [0; 8];
        let _nothing = rustix::io::read(&self.keeper_wakeup, &mut count);
    }

    pub(crate) fn keeper_wakeup(&self) -> BorrowedFd<'_> {
        self.keeper_wakeup.as_fd()
    }
}

fn libc_eio() -> i32 {
    rustix::io::Errno::IO.raw_os_error()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_is_distinct_and_encodes_the_wanted_state() {
        let hold = Hold::new().expect("descriptors");
        assert!(!hold.is_wanted() && hold.is_settled());
        for wanted in [false, true, true, false, false, true] {
            hold.set_done(hold.request());
            hold.set_wanted(wanted);
            assert_eq!(hold.is_wanted(), wanted);
            assert!(!hold.is_settled());
        }
    }

    #[test]
    fn a_hardware_address_is_read_as_it_was_set() {
        let hold = Hold::new().expect("a descriptor");
        hold.set_mac(1, [2, 1, 2, 3, 4, 255]);
        assert_eq!(hold.mac(1), [2, 1, 2, 3, 4, 255]);
        assert_eq!(hold.mac(0), [0; 6]);
        hold.set_mac(9, [1; 6]);
        assert_eq!(hold.mac(9), [0; 6]);
    }
}
