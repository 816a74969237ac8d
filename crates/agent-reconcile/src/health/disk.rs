//! Times a small synchronous write beside etcd's data about once a second. Reading etcd's own histogram that often would cost more CPU time
//! than all other probes, and it does not show a write that has not returned.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_host::disk_probe::DiskProbe;
use khactl_model::component::ComponentName;
use khactl_sys::clock::monotonic;

/// The pauses between writes, spread evenly from 0.9 to 1.1 s. A stalled write returns when the stall ends. After a constant pause, each
/// write would meet periodic stalls at the same point, which may be just before their end.
fn pauses() -> impl Iterator<Item = Duration> {
    (0..).map(|round: u64| Duration::from_millis(900 + round * 124 % 201))
}

/// Starts a thread, which ends once the result is dropped. Nothing joins it, because it may be stuck in a write.
pub(super) fn start(agent: &Arc<Agent>, member: &Arc<Member>) -> Sender<Infallible> {
    let (owner, stop) = mpsc::channel();
    let (agent, member) = (Arc::downgrade(agent), Arc::downgrade(member));
    let thread = std::thread::Builder::new().name("disk-probe".to_owned());
    if let Err(error) = thread.spawn(move || run(&agent, &member, &stop)) {
        tracing::warn!(%error, "the disk is not measured");
    }
    owner
}

fn run(
    agent: &std::sync::Weak<Agent>,
    member: &std::sync::Weak<Member>,
    stop: &Receiver<Infallible>,
) -> Option<()> {
    // The file is open only while one etcd process runs, because its directory may be replaced or unmounted afterwards.
    let mut open: Option<(u32, DiskProbe)> = None;
    let mut pauses = pauses();
    while stop.recv_timeout(pauses.next()?) == Err(RecvTimeoutError::Timeout) {
        let (etcd, directory) = agent.upgrade().map(|agent| {
            (
                agent.processes.facts().remove(&ComponentName::Etcd),
                agent.config.data("etcd"),
            )
        })?;
        let pid = etcd.filter(|etcd| etcd.running).map(|etcd| etcd.pid);
        open.take_if(|(known, _)| Some(*known) != pid);
        let Some(pid) = pid else {
            member.upgrade()?.health.measurements().disk = None;
            continue;
        };
        member
            .upgrade()?
            .health
            .measurements()
            .disk
            .get_or_insert_default()
            .begin(time::boot_ms());
        open = open.or_else(|| Some((pid, DiskProbe::open(&directory).ok()?)));
        let began = monotonic();
        let written = open
            .as_ref()
            .is_some_and(|(_, probe)| probe.write().is_ok());
        let member = member.upgrade()?;
        let disk = &mut member.health.measurements().disk;
        match disk {
            Some(samples) if written => samples.succeed(
                monotonic().saturating_sub(began).as_micros(),
                time::boot_ms(),
            ),
            // A full or read-only disk is not slow, and is reported elsewhere.
            _ => *disk = None,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_stalls_show_in_the_median_whatever_their_period() {
        for period_ms in 100..=200 {
            let wait_ms = |pause: Duration| period_ms - pause.as_millis() % period_ms;
            let mut waits: Vec<_> = pauses().take(12).map(wait_ms).collect();
            waits.sort_unstable();
            assert!(waits[6] >= period_ms / 4, "{period_ms} ms: {waits:?}");
        }
    }
}
