//! Notifications that make a reconcile loop run before its next interval.

use tokio::sync::{Notify, watch};

#[derive(Debug, Default)]
pub struct Wakeups {
    /// Wakes the host loop.
    pub host: Notify,
    /// Wakes the VIP loop.
    pub vip: Notify,
    /// Wakes the etcd loop.
    pub etcd: Notify,
    /// Wakes the leader loop.
    pub leader: Notify,
    /// Changes when the automation is paused or resumed, and when a pause expires.
    pub pause: watch::Sender<()>,
}

impl Wakeups {
    pub fn pause_changed(&self) {
        self.pause.send_replace(());
        for wakeup in [&self.host, &self.vip, &self.leader] {
            wakeup.notify_one();
        }
    }
}
