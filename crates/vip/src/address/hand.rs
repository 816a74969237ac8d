//! Puts the addresses on their interfaces and takes them off, on a thread of its own. The kernel does either under a lock that
//! everybody needs who makes or removes an interface (RTNL): on a host where pods come and go it may be taken for a tenth of a
//! second, longer than the shortest lease lasts. The lease thread waits for a moment, and then goes on renewing.
//!
//! ```text
//!  lease thread ── wish (Hold) ──▶ hand ── netlink ──▶ kernel
//!       └── waits for it, 4 ms at the most; until the address is gone where no exact gate keeps the host silent
//! ```

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use khactl_sys::clock::monotonic;
use khactl_sys::realtime::{Permit, fifo_thread};

use crate::address::hold::Hold;
use crate::address::netlink::{Netlink, Request};
use crate::address::port::VALID_S;
use crate::address::target::Target;

/// A hundred times what the kernel needs when nobody else has its lock, and a tenth of the shortest lease.
const PATIENCE: Duration = Duration::from_millis(4);

/// Between the first looks whether it is done; later ones take their time.
const LOOK: Duration = Duration::from_micros(20);

/// So long the kernel may keep the addresses away before another host is to try. Not as long as a lease: where all hosts are
/// busy, the VIP would go round.
const KEPT_AWAY: Duration = Duration::from_secs(1);

/// Just below the lease thread, which waits for it.
const PRIORITY: i32 = 49;

/// The handle of the thread, which carries out the last wish and ends with it.
#[derive(Debug)]
pub(super) struct Hand {
    hold: Arc<Hold>,
    thread: Option<JoinHandle<()>>,
    /// When it was last asked for anything.
    asked: Duration,
}

impl Hand {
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
        let wishes = hold.clone();
        let thread = std::thread::Builder::new()
            .name("hand".to_owned())
            .stack_size(256 * 1024)
            .spawn(move || work(&wishes, netlink, &prepared))?;
        Ok(Self {
            hold,
            thread: Some(thread),
            asked: Duration::ZERO,
        })
    }

    /// Has the addresses stand, or not. Returns when it is so, or before if that takes longer. But where no exact gate keeps
    /// this host silent, what comes after a removal has to wait: the address alone decides who answers.
    pub(super) fn carry_out(&mut self, wanted: bool) {
        self.hold.set_wanted(wanted);
        self.asked = monotonic();
        while !self.hold.is_settled() && self.lives() {
            let passed = monotonic().saturating_sub(self.asked);
            if passed >= PATIENCE && (wanted || self.hold.is_guarded()) {
                break;
            }
            std::thread::sleep(LOOK.max(passed / 64));
        }
        self.hold.ring();
    }

    /// The kernel has kept the addresses away for so long that another host is to try.
    pub(super) fn is_kept_away(&self) -> bool {
        self.hold.is_wanted()
            && !self.hold.is_settled()
            && monotonic().saturating_sub(self.asked) >= KEPT_AWAY
    }

    fn lives(&self) -> bool {
        let thread = self.thread.as_ref();
        thread.is_some_and(|thread| !thread.is_finished())
    }
}

impl Drop for Hand {
    fn drop(&mut self) {
        self.hold.end();
        if let Some(thread) = self.thread.take() {
            // A panic of it was printed when it happened.
            let _panicked = thread.join();
        }
    }
}

fn work(hold: &Hold, mut netlink: Netlink, prepared: &[(Request, Request)]) {
    if let Permit::Refused(reason) = fifo_thread(PRIORITY) {
        tracing::debug!(%reason, "the netlink worker runs without real-time priority");
    }
    loop {
        // Looked at first: what was wished before the end is carried out.
        let over = hold.is_over();
        let wish = hold.wish();
        if wish == hold.done() {
            if over {
                return;
            }
            hold.await_wish();
            continue;
        }
        let mut result = Ok(());
        for (place, (add, remove)) in prepared.iter().enumerate() {
            if Hold::wants(wish) {
                if let Err(error) = netlink.carry_out(add) {
                    result = Err((place, error));
                }
            } else {
                // EADDRNOTAVAIL: it is not there, which is what is wanted.
                let _absent = netlink.carry_out(remove);
            }
        }
        hold.set_add_result(&result);
        hold.set_done(wish);
        // Whoever tells the rest of the process may have looked before.
        hold.ring();
    }
}
