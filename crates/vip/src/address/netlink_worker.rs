//! Adds and removes the VIP addresses on a dedicated thread. Both need the kernel's RTNL lock, which interface changes also take. With
//! pod churn it can be held for 100 ms, longer than the shortest lease, so the lease thread waits only briefly and then resumes
//! renewing.
//!
//! ```text
//!  lease thread ── request (Hold) ──▶ worker ── netlink ──▶ kernel
//!       └── waits up to 4 ms; without an exact gate, waits until a removal completes
//! ```

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use khactl_sys::clock::monotonic;
use khactl_sys::realtime::{Privilege, fifo_thread};

use crate::address::hold::Hold;
use crate::address::netlink::{Netlink, Request, VALID_S};
use crate::address::target::Target;

/// 100 times the duration of an uncontended change, and a tenth of the shortest lease.
const WAIT_TIMEOUT: Duration = Duration::from_millis(4);

/// The initial interval for polling completion. It grows with the time waited.
const POLL_INTERVAL: Duration = Duration::from_micros(20);

/// How long an add may be blocked before this host hands over. Not tied to the lease duration, because the VIP would keep moving if all
/// hosts were busy.
const ADD_TIMEOUT: Duration = Duration::from_secs(1);

/// Just below the lease thread, which waits for it.
const PRIORITY: i32 = 49;

/// The thread's handle. On drop, the thread applies the last request and exits.
#[derive(Debug)]
pub(super) struct NetlinkWorker {
    hold: Arc<Hold>,
    thread: Option<JoinHandle<()>>,
    requested_at: Duration,
}

impl NetlinkWorker {
    pub(super) fn start(targets: &[Target], hold: Arc<Hold>) -> io::Result<Self> {
        let netlink = Netlink::open()?;
        let prepared: Vec<_> = targets
            .iter()
            .map(|target| {
                let (index, address) = (target.index, target.address);
                let add = Request::add(index, address, VALID_S);
                (add, Request::remove(index, address))
            })
            .collect();
        let shared = hold.clone();
        let thread = std::thread::Builder::new()
            .name("hand".to_owned())
            .stack_size(256 * 1024)
            .spawn(move || work(&shared, netlink, &prepared))?;
        Ok(Self {
            hold,
            thread: Some(thread),
            requested_at: Duration::ZERO,
        })
    }

    /// Requests that the addresses be added or removed, and waits up to `WAIT_TIMEOUT`. Without an exact gate, a removal is awaited
    /// indefinitely, because the host answers for as long as it has the address.
    pub(super) fn apply(&mut self, wanted: bool) {
        self.hold.set_wanted(wanted);
        self.requested_at = monotonic();
        while !self.hold.is_settled() && self.is_running() {
            let passed = monotonic().saturating_sub(self.requested_at);
            if passed >= WAIT_TIMEOUT && (wanted || self.hold.is_guarded()) {
                break;
            }
            std::thread::sleep(POLL_INTERVAL.max(passed / 64));
        }
        self.hold.wake_keeper();
    }

    /// Whether an add has been blocked for so long that another host should take over.
    pub(super) fn is_add_stalled(&self) -> bool {
        self.hold.is_wanted()
            && !self.hold.is_settled()
            && monotonic().saturating_sub(self.requested_at) >= ADD_TIMEOUT
    }

    fn is_running(&self) -> bool {
        let thread = self.thread.as_ref();
        thread.is_some_and(|thread| !thread.is_finished())
    }
}

impl Drop for NetlinkWorker {
    fn drop(&mut self) {
        self.hold.stop();
        if let Some(thread) = self.thread.take() {
            // The panic hook has already printed any panic.
            let _panicked = thread.join();
        }
    }
}

fn work(hold: &Hold, mut netlink: Netlink, prepared: &[(Request, Request)]) {
    if let Privilege::Refused(reason) = fifo_thread(PRIORITY) {
        tracing::debug!(%reason, "the netlink worker runs without real-time priority");
    }
    loop {
        // Read this first, so that a request made before the stop is still applied.
        let stopped = hold.is_stopped();
        let request = hold.request();
        if request == hold.done() {
            if stopped {
                return;
            }
            hold.await_request();
            continue;
        }
        let mut result = Ok(());
        for (position, (add, remove)) in prepared.iter().enumerate() {
            if Hold::wants(request) {
                if let Err(error) = netlink.apply(add) {
                    result = Err((position, error));
                }
            } else {
                // EADDRNOTAVAIL: it is not there, which is what is wanted.
                let _absent = netlink.apply(remove);
            }
        }
        hold.set_add_result(&result);
        hold.set_done(request);
        // The keeper may have read the state before this change completed.
        hold.wake_keeper();
    }
}
