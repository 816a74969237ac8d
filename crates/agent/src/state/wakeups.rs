//! Notifications that make a reconcile loop run before its next interval.

use tokio::sync::Notify;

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
}
