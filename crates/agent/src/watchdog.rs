//! Notifies systemd's watchdog while the runtime schedules tasks and the agent's state can be locked. Cluster health is not checked,
//! because restarting khad would not fix it.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::task::JoinSet;

/// Several notifications per timeout, so that one late tick does not get khad killed.
const PINGS_PER_TIMEOUT: u32 = 3;

/// Notifies the watchdog, if it is enabled, until dropped. `probe` acquires the locks that every request needs.
pub(crate) async fn run(probe: impl Fn() + Send + Clone + 'static) -> Infallible {
    let Some(timeout) = sd_notify::watchdog_enabled() else {
        return pending().await;
    };
    let mut ticks = tokio::time::interval(ping_interval(timeout));
    let mut probes = JoinSet::new();
    loop {
        ticks.tick().await;
        let probe = probe.clone();
        // Run the probe on a worker thread, because those are the threads that may hang.
        probes.spawn(async move { probe() });
        while probes.join_next().await.is_some() {}
        let _ = sd_notify::notify(&[NotifyState::Watchdog]);
    }
}

fn ping_interval(timeout: Duration) -> Duration {
    (timeout / PINGS_PER_TIMEOUT).max(Duration::from_millis(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pings_several_times_per_timeout() {
        assert_eq!(
            ping_interval(Duration::from_secs(30)),
            Duration::from_secs(10)
        );
        assert_eq!(ping_interval(Duration::ZERO), Duration::from_millis(1));
    }
}
