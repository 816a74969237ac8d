//! Suspends service on addresses that are about to leave this host. Clients are reset while a reset can still reach them, and new ones
//! are refused. The caller decides whether and when an address is removed.
//!
//! ```text
//! served ──suspend──▶ listener closed, clients reset ──last one closed──▶ callback ──guard dropped──▶ served
//! ```

use std::fmt;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

/// All suspensions of a balancer.
#[derive(Debug, Default)]
pub(crate) struct Suspensions {
    /// An address appears once per active suspension.
    addresses: watch::Sender<Vec<IpAddr>>,
    /// Callbacks that the balancer's task has not taken yet.
    waiting: Mutex<Vec<OnClosed>>,
}

impl Suspensions {
    /// Watches the suspended addresses.
    pub(crate) fn watch(&self) -> watch::Receiver<Vec<IpAddr>> {
        self.addresses.subscribe()
    }

    /// Returns the suspended addresses, and takes the callbacks to run once their clients are gone.
    pub(crate) fn take(&self) -> (Vec<IpAddr>, Vec<OnClosed>) {
        // Read both under the lock, so that no callback is taken without its addresses.
        let mut waiting = self.waiting();
        let addresses = self.addresses.borrow().clone();
        (addresses, std::mem::take(&mut *waiting))
    }

    pub(crate) fn begin(&self, addresses: &[IpAddr], gone: OnClosed) {
        let mut waiting = self.waiting();
        waiting.push(gone);
        self.addresses
            .send_modify(|suspended| suspended.extend_from_slice(addresses));
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<OnClosed>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn end(&self, addresses: &[IpAddr]) {
        self.addresses.send_modify(|suspended| {
            for address in addresses {
                if let Some(index) = suspended.iter().position(|other| other == address) {
                    suspended.swap_remove(index);
                }
            }
        });
    }
}

/// A callback that runs after the last client connection has closed.
pub(crate) struct OnClosed(Box<dyn FnOnce() + Send>);

impl OnClosed {
    pub(crate) fn new(gone: impl FnOnce() + Send + 'static) -> Self {
        Self(Box::new(gone))
    }

    pub(crate) fn call(self) {
        (self.0)();
    }
}

impl fmt::Debug for OnClosed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gone").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn callbacks_are_taken_once_with_their_addresses() {
        let suspensions = Suspensions::default();
        let calls = Arc::new(AtomicUsize::new(0));
        let gone = || {
            let calls = calls.clone();
            OnClosed::new(move || {
                calls.fetch_add(1, Ordering::Relaxed);
            })
        };
        let [first, second] =
            ["10.77.0.100", "fd77::100"].map(|text| text.parse::<IpAddr>().expect("an address"));
        suspensions.begin(&[first], gone());
        suspensions.begin(&[second], gone());
        let (addresses, waiting) = suspensions.take();
        assert_eq!((addresses, waiting.len()), (vec![first, second], 2));
        waiting.into_iter().for_each(OnClosed::call);
        assert_eq!(calls.load(Ordering::Relaxed), 2);
        suspensions.end(&[first]);
        let (addresses, waiting) = suspensions.take();
        assert_eq!((addresses, waiting.len()), (vec![second], 0));
    }
}
