//! A lease thread together with its address management. They are created and replaced as a unit, because the thread's port is prepared
//! for one set of addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use khactl_errors::chain;
use tokio::sync::watch;

use crate::address::{Hold, Keeper, Observed, PeerConfig, Port, Target};
use crate::config::WantedLease;
use crate::error::VipError;
use crate::fence::{FencedProcess, Order, ProcessId};
use crate::gate::{GateKind, GateWatch};
use crate::lease::{
    self, ClientResetGuard, Fitness, LeaseConfig, LeaseHandle, LeaseStatus, Verifier,
};

/// How long to wait for the lease thread to hand over and exit. A release is one datagram; the margin is for a thread without real-time
/// priority on a busy machine.
const SHUTDOWN: Duration = Duration::from_secs(2);

/// An instance's fixed parameters. Changing one replaces the instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InstanceSpec {
    pub(crate) cluster: [u8; 16],
    pub(crate) host_id: u64,
    pub(crate) bind: SocketAddr,
    pub(crate) targets: Vec<Target>,
}

impl InstanceSpec {
    /// The VIP, one of each family at the most.
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        self.targets.iter().map(|target| target.address).collect()
    }

    pub(crate) fn is_routed(&self) -> bool {
        self.targets.iter().any(|target| target.routed)
    }

    /// Sets the targets. If no interface was found, keeps the previous targets of the same lease and VIPs: a missing host address
    /// usually returns, and without the lease there would be no self-fencing meanwhile.
    pub(crate) fn with_targets(
        self,
        found: Option<Vec<Target>>,
        vips: &[IpAddr],
        before: Option<&Self>,
    ) -> Self {
        let previous = || {
            let lease = |spec: &Self| (spec.cluster, spec.host_id, spec.bind);
            let same = before.filter(|before| lease(before) == lease(&self))?;
            let mut targets = same.targets.iter();
            let wanted = targets.all(|target| vips.contains(&target.address));
            wanted.then(|| same.targets.clone())
        };
        let targets = found.or_else(previous).unwrap_or_default();
        Self { targets, ..self }
    }
}

/// The running lease.
pub(crate) struct Instance {
    pub(crate) spec: InstanceSpec,
    /// The VIP's network is on no interface; it may be so for a moment only.
    pub(crate) displaced: bool,
    lease: LeaseHandle,
    keeper: Keeper,
    hold: Arc<Hold>,
    gate: GateWatch,
    /// The value of `Observed::link_changes` when the uplinks were last listed.
    link_changes: u64,
    fitness: Fitness,
    /// The process list last sent to the fence, if any.
    fenced: Option<BTreeMap<ProcessId, Order>>,
}

impl Instance {
    pub(crate) fn start(
        spec: InstanceSpec,
        run_dir: &Path,
        boot_id: [u8; 16],
    ) -> Result<Self, VipError> {
        let netlink = |cause| VipError::Netlink {
            action: "preparing the VIP's address",
            cause,
        };
        let hold = Arc::new(Hold::new().map_err(netlink)?);
        // Install the closed gate before the address can be added.
        let (watch, gate) = if spec.is_routed() {
            GateWatch::install_routed(spec.addresses()).map_err(netlink)?
        } else {
            GateWatch::install(
                spec.targets
                    .iter()
                    .map(|target| (target.index, target.interface.clone()))
                    .collect(),
                spec.addresses(),
            )
        };
        hold.set_guarded(watch.status().kind == GateKind::Bpf);
        let port = Port::new(&spec.targets, hold.clone(), gate).map_err(netlink)?;
        let config = LeaseConfig {
            host_id: spec.host_id,
            bind: spec.bind,
            cluster: spec.cluster,
            record: record(run_dir),
            boot_id,
        };
        let lease = lease::spawn(config, Box::new(port)).map_err(|cause| VipError::Lease {
            bind: spec.bind,
            cause,
        })?;
        // The address of an instance before this one is gone by now, hence its gate may go too.
        if let Err(error) = watch.sweep() {
            tracing::warn!("{}", chain(&error));
        }
        let keeper = Keeper::start(spec.targets.clone(), hold.clone(), lease.announcer())
            .map_err(netlink)?;
        Ok(Self {
            spec,
            displaced: false,
            lease,
            keeper,
            hold,
            gate: watch,
            link_changes: 0,
            fitness: Fitness::Unable,
            fenced: None,
        })
    }

    pub(crate) fn configure(&self, wanted: &WantedLease) {
        self.lease.configure(wanted.pushed.clone());
        // Peers' MAC addresses matter only on layer 2.
        if self.spec.is_routed() {
            return;
        }
        let members = &wanted.pushed.members;
        let others = members.iter().filter(|m| m.id != wanted.host_id);
        self.keeper.set_peers(PeerConfig {
            bind: wanted.bind,
            members: others.map(|m| (m.id, m.address.ip())).collect(),
            is_member: members.iter().any(|m| m.id == wanted.host_id),
            verifier: Verifier::new(&wanted.pushed.key, wanted.cluster, wanted.host_id)
                .also_accepting(wanted.pushed.second_key.as_ref()),
        });
    }

    /// Sends the fence its process list if that changed, omitting exited processes. The first list must be complete or not be sent,
    /// because a process added later is assumed never to have been armed.
    pub(crate) fn fence(&mut self, wanted: &WantedLease) -> Result<(), VipError> {
        let order = |id: &ProcessId| wanted.fence_orders.get(id).copied().unwrap_or_default();
        let orders: BTreeMap<_, _> = wanted.fenced.keys().map(|id| (*id, order(id))).collect();
        if self.fenced.as_ref() == Some(&orders) {
            return Ok(());
        }
        let mut processes = Vec::with_capacity(orders.len());
        let mut failure = None;
        for (id, component) in &wanted.fenced {
            match FencedProcess::open(*id) {
                Ok(Some(mut process)) => {
                    process.order = order(id);
                    processes.push(process);
                }
                Ok(None) => {}
                Err(cause) => {
                    failure = Some(VipError::Fence {
                        component: component.clone(),
                        pid: id.pid,
                        cause,
                    });
                }
            }
        }
        if let Some(failure) = failure.take_if(|_| !self.is_guarding()) {
            return Err(failure);
        }
        self.lease.fence(processes.into());
        // Send the list again next time if a process could not be opened.
        self.fenced = failure.is_none().then_some(orders);
        failure.map_or(Ok(()), Err)
    }

    /// Whether the fence has applied its first process list and killed the overdue processes.
    pub(crate) fn is_guarding(&self) -> bool {
        self.lease.status().fencing.guarding
    }

    /// Passes a changed fitness to the lease, and logs the reasons.
    pub(crate) fn set_fitness(&mut self, fitness: Fitness, unfit: &[String]) {
        if self.fitness != fitness {
            self.fitness = fitness;
            tracing::info!(
                fit = self.is_fit(),
                reason = unfit.join("; "),
                "this host's eligibility for the VIP changed"
            );
            self.lease.fit(fitness);
        }
    }

    pub(crate) fn is_fit(&self) -> bool {
        self.fitness == Fitness::Able
    }

    /// Take this before a handover or [`Self::shutdown`], which then waits briefly for it to be dropped.
    pub(crate) fn client_reset(&self) -> ClientResetGuard {
        self.lease.client_reset()
    }

    pub(crate) fn hand_over(&self, successor: Option<u64>) {
        self.lease.hand_over(successor);
    }

    pub(crate) fn status(&self) -> LeaseStatus {
        self.lease.status()
    }

    pub(crate) fn observed(&self) -> watch::Receiver<Observed> {
        self.keeper.observed()
    }

    pub(crate) fn gate(&self) -> &GateWatch {
        &self.gate
    }

    /// Gates new uplinks if a link or an address has changed.
    pub(crate) fn follow_uplinks(&mut self) {
        let link_changes = self.observed().borrow().link_changes;
        if self.link_changes != link_changes {
            self.link_changes = link_changes;
            self.gate.note_link_change();
            self.repair_gate();
        }
    }

    pub(crate) fn repair_gate(&mut self) {
        self.gate.repair();
        self.hold
            .set_guarded(self.gate.status().kind == GateKind::Bpf);
    }

    /// The keeper exits only on failure, after which the address is no longer renewed.
    pub(crate) fn has_keeper_exited(&self) -> bool {
        self.keeper.has_exited()
    }

    /// Whether the lease wants the address on this host.
    pub(crate) fn is_address_wanted(&self) -> bool {
        self.hold.is_wanted()
    }

    /// Whether the kernel has completed the last address change.
    pub(crate) fn is_address_settled(&self) -> bool {
        self.hold.is_settled()
    }

    /// What went wrong when the address was last added.
    pub(crate) fn add_problem(&self) -> Option<VipError> {
        let (index, cause) = self.hold.add_error()?;
        let address = self.spec.targets.get(index)?.address;
        Some(VipError::Add { address, cause })
    }

    /// Hands over the lease (P9), stops the threads and waits for them.
    pub(crate) fn shutdown(self) {
        if !self.lease.shutdown(SHUTDOWN) {
            tracing::warn!(
                "the lease thread did not stop in time; the VIP is removed when its address lifetime \
                expires"
            );
        }
        drop(self.keeper);
    }
}

/// Where the lease keeps its record: on tmpfs, as the run directory is.
pub(crate) fn record(run_dir: &Path) -> PathBuf {
    run_dir.join("lease.record")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(port: u16, targets: &[Target]) -> InstanceSpec {
        InstanceSpec {
            cluster: [7; 16],
            host_id: 1,
            bind: SocketAddr::from(([10, 99, 0, 11], port)),
            targets: targets.to_vec(),
        }
    }

    #[test]
    fn without_an_interface_the_previous_targets_of_the_same_lease_are_kept() {
        let target = |index| Target {
            address: IpAddr::from([10, 99, 0, 100]),
            index,
            interface: "eth0".to_owned(),
            mac: [2; 6],
            routed: false,
        };
        let (vips, before) = ([target(7).address], spec(9443, &[target(7)]));
        let at =
            |port, found: Option<Vec<Target>>, vips: &[IpAddr], before: Option<&InstanceSpec>| {
                spec(port, &[]).with_targets(found, vips, before)
            };
        assert_eq!(at(9443, None, &vips, Some(&before)), before);
        let elsewhere = Some(vec![target(8)]);
        assert_eq!(
            at(9443, elsewhere, &vips, Some(&before)),
            spec(9443, &[target(8)])
        );
        assert_eq!(at(9443, None, &vips, None), spec(9443, &[]));
        assert_eq!(at(9444, None, &vips, Some(&before)), spec(9444, &[]));
        let other = [IpAddr::from([10, 99, 0, 101])];
        assert_eq!(at(9443, None, &other, Some(&before)), spec(9443, &[]));
    }
}
