//! Admits and removes nodes, and records their addresses and pod ranges.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use khactl_errors::codes;
use serde::{Deserialize, Serialize};

use super::{NodeCommand, not_found};
use crate::command::Command;
use crate::spec::AddressPrefix;
use crate::state::journal::outdated;
use crate::state::membership::token_refused;
use crate::state::{ClusterState, Refused, Role};

/// As many as Kubernetes supports.
pub const NODES_MAX: usize = 5_000;

/// A host that runs the node agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Where the overlay reaches it. Changing it takes a new token.
    pub address: IpAddr,
    /// SHA-256 of its node agent's public key, in hexadecimal.
    pub key_pin: String,
    /// No two records overlap.
    pub pod_cidrs: Vec<AddressPrefix>,
    /// Milliseconds since the Unix epoch.
    pub admitted_at_ms: i64,
    /// It has been told to stop, as part of its removal.
    pub stopping: bool,
}

/// Each of these is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RecordCommand {
    /// Admits a node and consumes its token. The same key resumes a join, or moves the node to another address.
    Admit {
        token_id: String,
        name: String,
        address: IpAddr,
        key_pin: String,
    },
    /// A member records the key of the node agent on its own host.
    AdmitMember { name: String, key_pin: String },
    SetPodCidrs {
        name: String,
        pod_cidrs: Vec<AddressPrefix>,
    },
    /// Tells a node to stop.
    Stop { name: String },
    /// Deletes a node's record, which revokes its agent's certificate.
    Remove { name: String },
    /// The Node object of a removed host is gone, or is another kubelet's.
    ObjectDeleted { name: String },
    /// Adds the records of a backup, except those whose name or address is taken.
    Restore {
        records: BTreeMap<String, NodeRecord>,
    },
}

impl From<RecordCommand> for Command {
    fn from(command: RecordCommand) -> Self {
        Self::Nodes(NodeCommand::Record(command))
    }
}

impl RecordCommand {
    /// Removes a host that has a Node object but no record. Only a record can be removed, so it first gets one that no key matches.
    pub fn remove_unrecorded(name: String) -> [Self; 2] {
        let record = NodeRecord {
            address: Ipv4Addr::UNSPECIFIED.into(),
            key_pin: String::new(),
            pod_cidrs: Vec::new(),
            admitted_at_ms: 0,
            stopping: true,
        };
        let records = [(name.clone(), record)].into();
        [Self::Restore { records }, Self::Remove { name }]
    }

    pub(super) fn audit_text(&self) -> Option<String> {
        Some(match self {
            Self::Admit {
                token_id,
                name,
                address,
                ..
            } => format!("admit node {name} at {address} with token {token_id}"),
            Self::AdmitMember { name, .. } => format!("admit the node agent of host {name}"),
            Self::Stop { name } => format!("stop node {name}"),
            Self::Remove { name } => format!("remove node {name}"),
            Self::Restore { records } => format!("restore {} nodes", records.len()),
            Self::SetPodCidrs { .. } | Self::ObjectDeleted { .. } => return None,
        })
    }
}

impl ClusterState {
    /// The record of a caller that has proved this key.
    pub fn node_with_key(&self, name: &str, key_pin: &str) -> Option<&NodeRecord> {
        self.nodes
            .records
            .get(name)
            .filter(|node| node.key_pin == key_pin)
    }

    /// The records that a restore on a clean host takes over. Members are replaced, so theirs are left out.
    pub fn restorable_nodes(&self) -> BTreeMap<String, NodeRecord> {
        let mut records = self.nodes.records.clone();
        records.retain(|name, _| !self.hosts.contains_key(name));
        records
    }

    /// Those of [`Self::restorable_nodes`] that are in maintenance.
    pub fn restorable_maintenance(&self) -> Vec<String> {
        let names = self.restorable_nodes().into_keys();
        names
            .filter(|name| self.nodes.maintenance.contains_key(name))
            .collect()
    }

    pub(super) fn change_node_record(
        &mut self,
        command: &RecordCommand,
        at_ms: i64,
    ) -> Result<(), Refused> {
        match command {
            RecordCommand::Admit {
                token_id,
                name,
                address,
                key_pin,
            } => {
                let consumes =
                    self.check_node_admission(token_id, name, *address, key_pin, at_ms)?;
                if consumes && let Some(token) = self.tokens.get_mut(token_id) {
                    token.uses_left -= 1;
                    token.used_by.push((name.clone(), key_pin.clone()));
                }
                self.record_node(name, *address, key_pin, at_ms);
            }
            RecordCommand::AdmitMember { name, key_pin } => {
                let address = self.hosts.get(name).ok_or_else(|| not_found(name))?.address;
                self.record_node(name, address, key_pin, at_ms);
            }
            RecordCommand::SetPodCidrs { name, pod_cidrs } => {
                let overlaps =
                    |taken: &AddressPrefix| pod_cidrs.iter().any(|range| range.overlaps(*taken));
                let mut others = self
                    .nodes
                    .records
                    .iter()
                    .filter(|(other, _)| *other != name);
                if let Some((other, _)) =
                    others.find(|(_, node)| node.pod_cidrs.iter().any(overlaps))
                {
                    return Err(outdated(format!(
                        "the pod range of {name} overlaps that of {other}"
                    )));
                }
                self.node_mut(name)?.pod_cidrs.clone_from(pod_cidrs);
            }
            RecordCommand::Stop { name } => self.node_mut(name)?.stopping = true,
            RecordCommand::Remove { name } => self.nodes.forget(name),
            RecordCommand::ObjectDeleted { name } => {
                self.nodes.removed.remove(name);
                self.nodes.removed_members.remove(name);
            }
            RecordCommand::Restore { records } => {
                for (name, node) in records {
                    if self.refuse_taken(name, node.address, false).is_ok() {
                        self.nodes.records.insert(name.clone(), node.clone());
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks [`RecordCommand::Admit`], and returns whether it would consume a use of the token.
    pub fn check_node_admission(
        &self,
        token_id: &str,
        name: &str,
        address: IpAddr,
        key_pin: &str,
        at_ms: i64,
    ) -> Result<bool, Refused> {
        let Some(token) = self
            .tokens
            .get(token_id)
            .filter(|token| token.role == Role::Node)
        else {
            return Err(Refused::new(
                codes::TOKEN_UNKNOWN,
                format!("token {token_id} is not a known node token"),
                "create one on a member: `khactl token create --role node`",
            ));
        };
        let own = self
            .node_with_key(name, key_pin)
            .filter(|node| !node.stopping && !self.hosts.contains_key(name));
        if own.is_some_and(|node| node.address == address) && !token.revoked {
            return Ok(false);
        }
        token
            .check(name, at_ms)
            .map_err(|fault| token_refused(token, fault, name))?;
        self.refuse_taken(name, address, own.is_some())?;
        if own.is_none() && self.nodes.records.len() >= NODES_MAX {
            return Err(Refused::new(
                codes::TOO_MANY_HOSTS,
                format!("the cluster has {NODES_MAX} nodes, which is the limit"),
                "remove a node first",
            ));
        }
        Ok(true)
    }

    /// Refuses the name or the address of a member or a node. With `known`, the host of that name is the one that asks.
    pub(in crate::state) fn refuse_taken(
        &self,
        name: &str,
        address: IpAddr,
        known: bool,
    ) -> Result<(), Refused> {
        let members = self.hosts.values().map(|host| (&host.name, host.address));
        let nodes = self
            .nodes
            .records
            .iter()
            .map(|(other, node)| (other, node.address));
        for (other, taken) in members.chain(nodes) {
            if other == name && !known {
                return Err(Refused::new(
                    codes::HOST_NAME_TAKEN,
                    format!("the cluster already has a host named {name}, at {taken}"),
                    "set another hostName in the new host's /etc/khactl/khad.yaml and run `systemctl restart khad khanode` there, or remove the old host first",
                ));
            }
            if other != name && taken == address {
                return Err(Refused::new(
                    codes::HOST_ADDRESS_TAKEN,
                    format!("{address} is already the address of host {other}"),
                    "set advertiseAddress to the host's own address in its /etc/khactl/khad.yaml and run `systemctl restart khad khanode` there, or remove the old host first",
                ));
            }
        }
        Ok(())
    }

    fn record_node(&mut self, name: &str, address: IpAddr, key_pin: &str, at_ms: i64) {
        let before = self.nodes.records.remove(name);
        let record = NodeRecord {
            address,
            key_pin: key_pin.to_owned(),
            admitted_at_ms: before.as_ref().map_or(at_ms, |node| node.admitted_at_ms),
            pod_cidrs: before.map(|node| node.pod_cidrs).unwrap_or_default(),
            stopping: false,
        };
        self.nodes.records.insert(name.to_owned(), record);
        self.nodes.removed.remove(name);
        self.nodes.removed_members.remove(name);
    }

    fn node_mut(&mut self, name: &str) -> Result<&mut NodeRecord, Refused> {
        self.nodes
            .records
            .get_mut(name)
            .ok_or_else(|| not_found(name))
    }
}
