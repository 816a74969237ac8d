//! Collects a status snapshot, including human-readable problems.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use khactl_balancer::BalancerStatus;
use khactl_sys::clock::boottime;
use rustix::fs::statfs;

use super::Control;
use crate::address::Netlink;
use crate::fence::ProcessId;
use crate::gate::GateStatus;
use crate::instance::Instance;
use crate::lease::LeaseStatus;
use crate::problem::Problem;
use crate::reason::Situation;

pub struct Snapshot {
    /// The SHA-256 of the last pushed configuration; `None` before the first push.
    pub digest: Option<Vec<u8>>,
    /// The lease, if it runs.
    pub lease: Option<LeaseStatus>,
    /// The fitness last passed to the lease.
    pub fit: bool,
    /// Why this host does not hold the VIP; empty if it does.
    pub reason: String,
    /// Names of the lease's members.
    pub names: BTreeMap<u64, String>,
    /// What the fenced processes are called.
    pub fenced: BTreeMap<ProcessId, String>,
    pub addresses: Vec<AddressSnapshot>,
    /// The gate; none while there is no lease, or no interface for the VIP.
    pub gate: Option<GateStatus>,
    pub balancer: BalancerStatus,
    pub problems: Vec<Problem>,
    /// How this host last acquired the VIP.
    pub takeover: Option<khactl_proto::v1::VipTakeover>,
}

/// One VIP on this host.
pub struct AddressSnapshot {
    pub address: IpAddr,
    /// Its interface; none while no interface fits.
    pub interface: Option<String>,
    /// The interface is up and has carrier.
    pub carrier: bool,
    /// The kernel has the address now.
    pub present: bool,
}

impl Control {
    pub async fn snapshot(&self) -> Snapshot {
        let state = self.state.lock().await;
        // khad asks every second.
        self.balancer.renew_exempt();
        let balancer = self.balancer.status();
        let mut problems = state.problems.clone();
        problems.extend(self.on_acquire.problem());
        problems.extend(balancer.problems.iter().map(Problem::other));
        let present = Netlink::open().and_then(|mut netlink| netlink.addresses());
        if let Err(error) = &present {
            problems.push(Problem::other(format!("cannot list addresses: {error}")));
        }
        let present = present.unwrap_or_default();
        let instance = state.instance.as_ref();
        let add_failure = state.add_failure.blocker(boottime());
        problems.extend(add_failure.map(Problem::not_added));
        let lease = instance.map(Instance::status);
        if let Some(lease) = &lease {
            if let Some(refused) = &lease.config_error {
                problems.push(Problem::other(format!(
                    "the lease thread rejected its configuration: {refused}"
                )));
            }
            if let Some(problem) = on_disk(&self.run_dir) {
                problems.push(Problem::other(problem));
            }
            for denied in &lease.denied {
                problems.push(Problem::other(format!(
                    "other workloads may delay the lease thread: {denied}"
                )));
            }
        }
        if let Some(instance) = instance {
            let conflicts = instance.observed().borrow().conflicts();
            problems.extend(conflicts.iter().map(|conflict| Problem::in_use(conflict)));
            problems.extend(instance.gate().has_lost_uplinks().then(Problem::no_uplink));
        }
        let observed = instance
            .map(|instance| instance.observed().borrow().clone())
            .unwrap_or_default();
        let addresses: Vec<AddressSnapshot> = state
            .wanted
            .iter()
            .flat_map(|wanted| &wanted.vips)
            .map(|vip| {
                let target = instance.and_then(|instance| {
                    let mut targets = instance.spec.targets.iter();
                    targets.find(|target| target.address == vip.address)
                });
                AddressSnapshot {
                    address: vip.address,
                    interface: target.map(|target| target.interface.clone()),
                    carrier: target.is_some_and(|t| !observed.without_carrier.contains(&t.index)),
                    present: present.iter().any(|found| found.address == vip.address),
                }
            })
            .collect();
        let targets = instance.iter().flat_map(|instance| &instance.spec.targets);
        // Report an interface once even if it has both families. A deleted interface is reported separately.
        let without_carrier: BTreeSet<&str> = targets
            .filter(|target| observed.without_carrier.contains(&target.index))
            .filter(|target| !observed.gone.contains(&target.index))
            .map(|target| target.interface.as_str())
            .collect();
        problems.extend(without_carrier.into_iter().map(Problem::no_carrier));
        let wanted = state
            .wanted
            .as_ref()
            .and_then(|wanted| wanted.lease.as_ref());
        let situation = Situation {
            configured: state.wanted.is_some(),
            wanted,
            lease: lease.as_ref(),
            unfit: &state.unfit,
        };
        Snapshot {
            takeover: state.takeover,
            digest: state.wanted.as_ref().map(|_| state.digest.clone()),
            reason: situation.reason(),
            names: wanted
                .map(|wanted| wanted.names.clone())
                .unwrap_or_default(),
            fenced: wanted
                .map(|wanted| wanted.fenced.clone())
                .unwrap_or_default(),
            lease,
            fit: instance.is_some_and(Instance::is_fit),
            addresses,
            gate: instance
                .filter(|instance| !instance.spec.targets.is_empty())
                .map(|instance| instance.gate().status().clone()),
            balancer,
            problems,
        }
    }
}

/// The lease's record is written before every answer, and no disk is that quick.
fn on_disk(run_dir: &Path) -> Option<String> {
    /// `TMPFS_MAGIC` and `RAMFS_MAGIC` of linux/magic.h.
    const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];
    let found = statfs(run_dir).ok()?;
    (!IN_MEMORY.contains(&found.f_type)).then(|| {
        format!(
            "{} is not on tmpfs: disk I/O can delay the lease, and its state file may survive a reboot",
            run_dir.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_directory_that_is_not_in_memory_is_a_problem() {
        assert_eq!(on_disk(Path::new("/dev/shm")), None);
        let problem = on_disk(Path::new("/proc")).expect("no tmpfs");
        assert!(problem.starts_with("/proc is not on tmpfs"), "{problem}");
    }
}
