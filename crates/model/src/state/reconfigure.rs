//! The entries that change the spec, its files, and a host's address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use khactl_errors::codes;

use super::{ClusterState, Refused, SpecRevision};
use crate::command::{ChangeFiles, Entry};
use crate::spec::FILE_SECRET;

/// Spec revisions kept for inspection and rollback.
const REVISIONS_MAX: u64 = 50;

impl ClusterState {
    pub(super) fn set_spec(
        &mut self,
        entry: &Entry,
        based_on: u64,
        yaml: &str,
    ) -> Result<u64, Refused> {
        let present = self.specs.last().map_or(0, |spec| spec.revision);
        if based_on != present {
            return Err(Refused::new(
                codes::SPEC_REVISION_CHANGED,
                format!(
                    "revision {present} is active, but the change is based on revision {based_on}"
                ),
                "the spec was changed concurrently; `khactl config diff -f` shows what is left to change",
            ));
        }
        let revision = present + 1;
        self.specs.push(SpecRevision {
            revision,
            yaml: yaml.to_owned().into(),
            actor: entry.actor.clone(),
            at_ms: entry.at_ms,
        });
        let kept_from = (revision + 1).saturating_sub(REVISIONS_MAX);
        let run_with: BTreeSet<u64> = self.arguments.revisions().collect();
        self.specs
            .retain(|spec| spec.revision >= kept_from || run_with.contains(&spec.revision));
        Ok(revision)
    }

    /// The spec and the content of its files change in one entry, so no host sees a digest without its content.
    pub(super) fn change_files(
        &mut self,
        entry: &Entry,
        change: &ChangeFiles,
    ) -> Result<u64, Refused> {
        let revision = self.change_arguments(entry, change.based_on, &change.yaml, "")?;
        self.secrets
            .retain(|name, _| !name.starts_with(FILE_SECRET) || change.kept.contains(name));
        let added = change.added.iter();
        for secret in added.filter(|secret| secret.name.starts_with(FILE_SECRET)) {
            self.secrets.insert(secret.name.clone(), secret.clone());
        }
        Ok(revision)
    }

    pub(super) fn move_host(&mut self, host_id: u64, address: IpAddr) -> Result<u64, Refused> {
        let refused =
            |wrong, advice| Err(Refused::new(codes::ADDRESS_CHANGE_REFUSED, wrong, advice));
        let mut others = self.hosts.values().filter(|host| host.id != host_id);
        if let Some(other) = others.find(|host| host.address == address) {
            let wrong = format!("{address} is the address of host {}", other.name);
            return refused(wrong, "use another address, or remove that host first");
        }
        if let Some(host) = self.host_by_id(host_id) {
            self.refuse_taken(&host.name, address, true)?;
        }
        let runs_etcd = self.runs_etcd();
        let mut hosts = self.hosts.values_mut();
        let joined = |host: &&mut super::Host| host.etcd.started || !runs_etcd;
        let Some(host) = hosts.find(|host| host.id == host_id).filter(joined) else {
            return refused(
                format!("host id {host_id} has not finished joining"),
                "restore its previous address, or remove the host, reset it and join it again",
            );
        };
        let before = host.etcd_peer_url();
        host.address = address;
        if let Some(node) = self.nodes.records.get_mut(&host.name) {
            node.address = address;
        }
        host.etcd.initial_cluster = host
            .etcd
            .initial_cluster
            .replace(&before, &host.etcd_peer_url());
        Ok(host_id)
    }
}
