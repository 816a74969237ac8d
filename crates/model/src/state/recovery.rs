//! Reduces the cluster to one host after the permanent loss of a majority (docs/internals/lease.md, M4).

use khactl_errors::codes;

use super::{ABORTED, ClusterState, EtcdStage, LeaseMembership, OperationState, Refused};
use crate::command::{Entry, OperationKind, Recover, StepState};

impl ClusterState {
    /// Removes all other hosts in one entry, and leaves the lease with one member and a key that they do not have. Returns the
    /// operation's id.
    pub(super) fn recover(&mut self, entry: &Entry, recover: &Recover) -> Result<u64, Refused> {
        let Some(host) = self.host_by_id(recover.host_id) else {
            return Err(Refused::new(
                codes::HOST_NOT_FOUND,
                format!("there is no host with id {}", recover.host_id),
                "`khactl status` lists the hosts",
            ));
        };
        let (id, name) = (host.id, host.name.clone());
        if self.runs_etcd() && host.etcd.stage != EtcdStage::Voter {
            return Err(Refused::new(
                codes::RECOVER_ON_LEARNER,
                format!(
                    "the etcd member on {name} never became a voter, and may lack much of the data"
                ),
                "recover on another surviving host, or restore a backup of etcd",
            ));
        }
        let at_ms = entry.at_ms;
        let others: Vec<String> = self
            .hosts
            .keys()
            .filter(|other| **other != name)
            .cloned()
            .collect();
        for other in others {
            self.forget_host(&other, at_ms);
        }
        let operation = self.start_operation(entry, OperationKind::Recover, &name);
        // The survivor may lack the writes that have moved a Pod.
        if self.feature_level >= super::FENCING_LEVEL && self.runs_etcd() {
            self.nodes.note_restore(operation);
            self.unsettle_nodes(true);
        }
        for (known, other) in &mut self.operations {
            if *known != operation && other.state == OperationState::Running {
                let text = format!("by the recovery of {name}");
                other.record(ABORTED, StepState::Failed, &text, at_ms);
            }
        }
        let runs_etcd = self.runs_etcd();
        if let Some(host) = self.hosts.get_mut(&name) {
            host.removal = None;
            host.etcd.alone = runs_etcd;
        }
        self.lease = LeaseMembership {
            epoch: self.lease.epoch + 1,
            members: vec![id],
        };
        let key = &recover.lease_key;
        self.secrets.insert(key.name.clone(), key.clone());
        // The former hosts know both keys of an unfinished rotation.
        self.forget_second_keys(&[super::Key::Lease]);
        for step in ["check", "leases", "consensus"] {
            self.journal(operation, step, at_ms);
        }
        Ok(operation)
    }
}
