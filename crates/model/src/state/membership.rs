//! Creates the cluster, admits hosts, and records their etcd and lease membership.

use std::collections::BTreeMap;

use khactl_errors::codes;

use super::{
    Cluster, ClusterState, EtcdMember, EtcdStage, Host, LeaseMembership, Refused, Role,
    SpecRevision, Token, TokenFault,
};
use crate::command::{AdmitHost, CreateCluster, Entry, SetEtcdStage};

/// Hosts of one cluster: seven voters, the practical limit for a quorum, plus two for replacements in progress. The lease's fixed
/// arrays have this size too.
pub const HOSTS_MAX: usize = 9;

impl ClusterState {
    pub(super) fn create_cluster(
        &mut self,
        entry: &Entry,
        create: &CreateCluster,
    ) -> Result<u64, Refused> {
        if let Some(cluster) = &self.cluster {
            return Err(Refused::new(
                codes::ALREADY_MEMBER,
                format!("this host is already a member of cluster {}", cluster.name),
                "use `khactl status` to see it",
            ));
        }
        self.cluster = Some(Cluster {
            id: create.id.clone(),
            name: create.name.clone(),
            created_at_ms: entry.at_ms,
        });
        self.specs.push(SpecRevision {
            revision: 1,
            yaml: create.spec_yaml.clone().into(),
            actor: entry.actor.clone(),
            at_ms: entry.at_ms,
        });
        for ca in &create.authorities {
            self.authorities.insert(ca.name.clone(), ca.clone());
        }
        for secret in &create.secrets {
            self.secrets.insert(secret.name.clone(), secret.clone());
        }
        let id = 1;
        self.next_host_id = 2;
        let stage = if self.runs_etcd() {
            EtcdStage::Voter
        } else {
            EtcdStage::Absent
        };
        let mut host = Host {
            id,
            name: create.host_name.clone(),
            address: create.address,
            role: Role::ControlPlane,
            key_pin: create.key_pin.clone(),
            etcd: EtcdMember {
                stage,
                ..EtcdMember::absent(0)
            },
            admitted_at_ms: entry.at_ms,
            removal: None,
            restarts: BTreeMap::new(),
        };
        if stage == EtcdStage::Voter {
            host.etcd.initial_cluster = format!("{}={}", host.name, host.etcd_peer_url());
        }
        self.hosts.insert(create.host_name.clone(), host);
        self.lease = LeaseMembership {
            epoch: 1,
            members: vec![id],
        };
        Ok(id)
    }

    pub(super) fn admit_host(&mut self, admit: &AdmitHost, now_ms: i64) -> Result<u64, Refused> {
        let Some(token) = self
            .tokens
            .get(&admit.token_id)
            .filter(|token| token.role != Role::Node)
        else {
            return Err(Refused::new(
                codes::TOKEN_UNKNOWN,
                format!("token {} is not known", admit.token_id),
                "create a new token on a member: `khactl token create`",
            ));
        };
        if let Some(host) = self.hosts.get(&admit.host_name) {
            // The same key resumes a join and does not use the token again. The token may differ, because the first one may have
            // expired before the response arrived.
            let same = host.key_pin == admit.key_pin && host.address == admit.address;
            return if host.removal.is_some() {
                Err(Refused::new(
                    codes::HOST_BEING_REMOVED,
                    format!("{} is being removed from the cluster", host.name),
                    "wait until `khactl status` no longer shows it",
                ))
            } else if same && token.revoked {
                Err(token_refused(token, TokenFault::Revoked, &admit.host_name))
            } else if same {
                Ok(host.id)
            } else {
                Err(Refused::new(
                    codes::HOST_NAME_TAKEN,
                    format!(
                        "a host named {} is already a member, at {}",
                        host.name, host.address
                    ),
                    "set another hostName in the new host's /etc/khactl/khad.yaml and run `systemctl restart khad` there, or remove the old host first",
                ))
            };
        }
        if let Some(host) = self.hosts.values().find(|h| h.address == admit.address) {
            return Err(Refused::new(
                codes::HOST_ADDRESS_TAKEN,
                format!(
                    "{} is already the address of host {}",
                    admit.address, host.name
                ),
                "set advertiseAddress to the host's own address in its /etc/khactl/khad.yaml, then restart khad there",
            ));
        }
        self.refuse_taken(&admit.host_name, admit.address, false)?;
        if let Err(fault) = token.check(&admit.host_name, now_ms) {
            return Err(token_refused(token, fault, &admit.host_name));
        }
        if self.hosts.len() >= HOSTS_MAX {
            return Err(Refused::new(
                codes::TOO_MANY_HOSTS,
                format!("the cluster has {HOSTS_MAX} hosts, which is the limit"),
                "remove a host first; three or five hosts are recommended",
            ));
        }
        let id = self.next_host_id;
        self.next_host_id += 1;
        let token = self
            .tokens
            .get_mut(&admit.token_id)
            .expect("looked up above");
        token.uses_left -= 1;
        token
            .used_by
            .push((admit.host_name.clone(), admit.key_pin.clone()));
        let role = token.role;
        // A removed host that is admitted again with its old key must no longer be rejected.
        self.removed.retain(|_, host| host.key_pin != admit.key_pin);
        self.hosts.insert(
            admit.host_name.clone(),
            Host {
                id,
                name: admit.host_name.clone(),
                address: admit.address,
                role,
                key_pin: admit.key_pin.clone(),
                etcd: EtcdMember::absent(0),
                admitted_at_ms: now_ms,
                removal: None,
                restarts: BTreeMap::new(),
            },
        );
        self.arguments.admit(id);
        self.admit_to_upgrade(&admit.host_name);
        Ok(id)
    }

    pub(super) fn set_etcd_stage(
        &mut self,
        set: &SetEtcdStage,
        at_ms: i64,
    ) -> Result<u64, Refused> {
        let host = self.hosts.get_mut(&set.host_name).ok_or_else(|| {
            Refused::new(
                codes::HOST_NOT_FOUND,
                format!("there is no host {}", set.host_name),
                "`khactl status` lists the hosts",
            )
        })?;
        // A host's own report may arrive after the leader has recorded the next stage. The stage therefore only increases for a joining
        // host, and only decreases for a leaving one.
        host.etcd.stage = if host.removal.is_none() {
            host.etcd.stage.max(set.stage)
        } else {
            host.etcd.stage.min(set.stage)
        };
        if set.member_id != 0 {
            host.etcd.member_id = set.member_id;
            // The id comes from etcd's member list. After a recovery it is reported only once that list has no other member.
            host.etcd.alone = false;
        }
        if !set.initial_cluster.is_empty() {
            host.etcd.initial_cluster.clone_from(&set.initial_cluster);
        }
        host.etcd.started |= set.started;
        let (id, gone) = (host.id, host.etcd.stage == EtcdStage::Absent);
        if gone {
            self.journal_removal_of(id, "etcd", at_ms);
        }
        Ok(id)
    }

    pub(super) fn set_lease(
        &mut self,
        epoch: u64,
        members: &[u64],
        at_ms: i64,
    ) -> Result<u64, Refused> {
        if epoch != self.lease.epoch + 1 {
            return Err(Refused::new(
                codes::LEASE_CHANGE_SUPERSEDED,
                format!(
                    "lease epoch {epoch} does not follow the current epoch, {}",
                    self.lease.epoch
                ),
                "no action is needed: another leader changed the lease first",
            ));
        }
        // A host that is leaving or removed cannot join the lease.
        if let Some(host) = members.iter().find(|id| {
            let stays = self.host_by_id(**id).is_some_and(|h| h.removal.is_none());
            !stays && !self.lease.members.contains(id)
        }) {
            return Err(Refused::new(
                codes::LEASE_CHANGE_TOO_LARGE,
                format!(
                    "the lease change adds host id {host}, which is leaving or is not in the cluster"
                ),
                "no action is needed: the leader plans again",
            ));
        }
        // M1: one voter added or removed per change.
        let added = members
            .iter()
            .filter(|m| !self.lease.members.contains(m))
            .count();
        let removed = self
            .lease
            .members
            .iter()
            .filter(|m| !members.contains(m))
            .count();
        if added + removed != 1 || members.is_empty() {
            return Err(Refused::new(
                codes::LEASE_CHANGE_TOO_LARGE,
                format!("the lease change adds {added} and removes {removed} members"),
                "change one member at a time",
            ));
        }
        let before = std::mem::replace(
            &mut self.lease,
            LeaseMembership {
                epoch,
                members: members.to_vec(),
            },
        );
        for id in before.members.iter().filter(|id| !members.contains(id)) {
            self.journal_removal_of(*id, "lease", at_ms);
        }
        Ok(epoch)
    }
}

pub(super) fn token_refused(token: &Token, fault: TokenFault, host_name: &str) -> Refused {
    let id = &token.id;
    let again = if token.role == Role::Node {
        "create a new token on a member: `khactl token create --role node`"
    } else {
        "create a new token on a member: `khactl token create`"
    };
    match fault {
        TokenFault::Expired => Refused::new(
            codes::TOKEN_EXPIRED,
            format!("token {id} has expired"),
            again,
        ),
        TokenFault::Revoked => Refused::new(
            codes::TOKEN_REVOKED,
            format!("token {id} was revoked"),
            again,
        ),
        TokenFault::Used => Refused::new(
            codes::TOKEN_USED_UP,
            format!("token {id} has no uses left"),
            again,
        ),
        TokenFault::OtherHost => Refused::new(
            codes::TOKEN_FOR_OTHER_HOST,
            format!(
                "token {id} is for host {}, not for {host_name}",
                token.host_name.as_deref().unwrap_or("?")
            ),
            "join from that host, or create a token without --host",
        ),
    }
}
