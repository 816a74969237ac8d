//! Exempts a standby from the fence, and resumes or kills a leader that khavip has stopped (docs/internals/fence.md, F11 to F13).

use khactl_agent_state::time;
use khactl_model::facts::ProcessFact;
use khactl_model::spec::ValidSpec;

use super::{OwnLeaseWatcher, ProcessKey, key};

/// After an older contact, khavip would probably refuse to resume, and a renewal would only delay a takeover.
const CONTACT_AGE_MS_MAX: u32 = 700;

impl OwnLeaseWatcher {
    pub(super) fn exempt(&self, process: &ProcessFact) {
        self.member.identities.stands_by(self.component, process);
        self.member.wakeups.vip.notify_one();
    }

    /// Exempts a process that has outlived another machine's leadership for `leaseDuration`. A former leader would have exited.
    pub(super) async fn exempt_if_standby(&mut self, current: ProcessKey, spec: &ValidSpec) {
        let Some(process) = self.running().filter(|found| key(found) == current) else {
            return;
        };
        let since_ms = self.lease.history().held_since_ms();
        let times = spec.control_plane.leader_election(self.component);
        if !self.led_elsewhere
            || self
                .member
                .identities
                .order(self.component, &process)
                .standby
            || time::boot_ms() < since_ms + u64::from(times.lease_duration_ms)
        {
            return;
        }
        // The API server's cache may predate this process's acquisition of the Lease.
        let read = self.read_lease(spec).await;
        if read.is_ok() && self.lease.history().held_since_ms() == since_ms {
            self.exempt(&process);
        }
    }

    /// Waits until khavip's last status shows the component as stopped.
    pub(super) async fn wait_for_stop(&self) {
        let mut views = self.member.views.vip.subscribe();
        let stopped = views.wait_for(|view| {
            view.fact
                .as_ref()
                .is_some_and(|fact| fact.stopped_components.contains(&self.component))
        });
        // The member owns the sender, so this cannot fail.
        drop(stopped.await);
    }

    /// Makes one attempt to renew the Lease of a stopped process, which lets khavip resume it. Kills the process if it has lost the Lease.
    pub(super) async fn resume_or_kill(&mut self) -> Result<(), String> {
        let spec = self.spec().ok_or("this host's spec is not known")?;
        let process = self.running().ok_or("it has exited")?;
        let read = self.read_lease(&spec).await?;
        // Safety requires that the contact time is read before the renewal.
        let status = self.vip.raw_status().await;
        let fence = status
            .and_then(|status| status.fence)
            .ok_or("khavip does not respond")?;
        let is_stopped = fence.processes.iter().any(|entry| {
            let id = entry.process.as_ref().map(|id| (id.pid, id.start_ticks));
            entry.stopped && id == Some((process.pid, process.start_ticks))
        });
        if !is_stopped || self.running().as_ref().map(key) != Some(key(&process)) {
            return Ok(());
        }
        let Some(read) =
            read.filter(|read| read.lease.holder_host() == Some(self.machine.as_str()))
        else {
            self.kill_replaced(
                process.pid,
                "it no longer held the Lease after this host was cut off",
            )
            .await;
            return Ok(());
        };
        if fence.silent_ms <= CONTACT_AGE_MS_MAX
            && self.is_attributable(&spec)
            && self.lease.renew(&read).await?
        {
            let identities = &self.member.identities;
            identities.seen(self.component, &process, &read.lease.holder);
            identities.renewed(self.component, fence.contact_boottime_ns);
            tracing::info!(component = %self.component, "the paused leader still holds its Lease; resuming it");
        }
        Ok(())
    }

    fn running(&self) -> Option<ProcessFact> {
        self.process().filter(|process| process.running)
    }
}
