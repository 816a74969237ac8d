//! The keeper thread does the address maintenance that may block, which the lease thread must not do. It renews the address's lifetime,
//! re-adds it after an external removal, watches links, detects address conflicts, maintains the peers' neighbor entries, and publishes
//! its observations. If the lease is lost while it adds the address, it removes the address again.

mod work;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use tokio::sync::watch;

use crate::address::hold::Hold;
use crate::address::observed::Observed;
use crate::address::peers::PeerConfig;
use crate::address::target::Target;
use crate::lease::Announcer;
use work::Work;

/// The thread's handle. Dropping it stops the thread.
#[derive(Debug)]
pub struct Keeper {
    hold: Arc<Hold>,
    inbox: Arc<Inbox>,
    thread: Option<JoinHandle<()>>,
    observed: watch::Receiver<Observed>,
}

/// Commands for the thread.
#[derive(Default)]
struct Inbox {
    stop: AtomicBool,
    /// The latest, until the thread takes it.
    peer_config: Mutex<Option<PeerConfig>>,
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Told").finish_non_exhaustive()
    }
}

impl Keeper {
    pub fn start(targets: Vec<Target>, hold: Arc<Hold>, announcer: Announcer) -> io::Result<Self> {
        let (observed, receiver) = watch::channel(Observed::default());
        let inbox = Arc::new(Inbox::default());
        let mut work = Work::prepare(targets, hold.clone(), announcer, inbox.clone(), observed)?;
        let thread = std::thread::Builder::new()
            .name("keeper".to_owned())
            .stack_size(256 * 1024)
            .spawn(move || work.run())?;
        Ok(Self {
            hold,
            inbox,
            thread: Some(thread),
            observed: receiver,
        })
    }

    pub(crate) fn set_peers(&self, peer_config: PeerConfig) {
        let inbox = &self.inbox.peer_config;
        *inbox.lock().unwrap_or_else(PoisonError::into_inner) = Some(peer_config);
        self.hold.wake_keeper();
    }

    /// Whether the thread exited unexpectedly.
    pub(crate) fn has_exited(&self) -> bool {
        self.thread.as_ref().is_some_and(JoinHandle::is_finished)
    }

    /// Subscribes to the keeper's observations.
    pub fn observed(&self) -> watch::Receiver<Observed> {
        let mut observed = self.observed.clone();
        // Otherwise every clone would report all changes since the keeper started as unseen.
        observed.mark_unchanged();
        observed
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.inbox.stop.store(true, Ordering::SeqCst);
        self.hold.wake_keeper();
        if let Some(thread) = self.thread.take() {
            // The panic hook has already printed any panic.
            let _panicked = thread.join();
        }
    }
}

impl Inbox {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    fn take_peer_config(&self) -> Option<PeerConfig> {
        let inbox = &self.peer_config;
        inbox.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
