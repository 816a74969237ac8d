//! The model of data: what each etcd member stores, and which keys each API server has loaded.

use khactl_model::command::SealedSecret;
use khactl_model::component::ComponentName::{Etcd, KubeApiserver};
use khactl_model::state::{ClusterState, EtcdStage, Key, READ_KEYS};
use khactl_plan::effect::Effect;
use khactl_plan::maintenance::backup::revision_bump;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use super::{Checked, Defect, ensure};
use crate::fake::{FakeCluster, member_id};
use crate::repair::corruption::{EXIT, evidence};

/// The members' IDs.
pub(super) fn hosts(cluster: &FakeCluster) -> Vec<u64> {
    let mut ids: Vec<_> = cluster.state.hosts.values().map(|host| host.id).collect();
    ids.sort_unstable();
    ids
}

pub(super) fn name(host: u64) -> &'static str {
    static NAMES: LazyLock<Vec<String>> =
        LazyLock::new(|| (0..64).map(|id| format!("cp{id}")).collect());
    &NAMES[usize::try_from(host).unwrap()]
}

/// A secret of the cluster state whose content is the names of keys.
pub(super) fn secret(name: &str, keys: &str) -> SealedSecret {
    SealedSecret {
        name: name.to_owned(),
        sealed: keys.into(),
        public_pem: keys.to_owned(),
    }
}

/// The keys that an API server loads when it starts. It writes with the first.
pub(super) fn keys_of(state: &ClusterState) -> Vec<String> {
    let secrets = [
        state.secrets.get(Key::Encryption.name()),
        state.second_key(Key::Encryption),
        state.secrets.get(READ_KEYS),
    ];
    let keys = secrets
        .into_iter()
        .flatten()
        .flat_map(|secret| secret.public_pem.split(','));
    keys.map(str::to_owned).collect()
}

/// One copy of etcd's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Database {
    /// Changes with each restore, and with a recovery unless that is in place.
    pub etcd_id: u64,
    pub revision: i64,
    /// The history before this revision is gone.
    pub compacted: i64,
    /// The revisions after which its writes differ from those of any other copy, each with a number that is higher than any before.
    pub forks: Arc<Vec<(i64, u64)>>,
    /// The key of each Secret. Each host rewrites its own, and only a rotation rewrites Secret 0.
    pub secrets: BTreeMap<u64, String>,
    /// 0 if the copy is intact, and otherwise its hash.
    pub damage: u32,
}

impl Database {
    /// Stands for the content at `revision`: two copies with the same number have had the same writes up to there.
    pub(super) fn content_at(&self, revision: i64) -> u64 {
        let fork = self.forks.iter().rfind(|(after, _)| *after < revision);
        fork.map_or(0, |(_, number)| *number)
    }

    /// From here on it gets writes of its own. `highest` is the revision that a bump must exceed; `None`: it keeps its revision.
    pub(super) fn fork(&mut self, number: u64, highest: Option<i64>, now_ms: i64) {
        Arc::make_mut(&mut self.forks).push((self.revision, number));
        if let Some(highest) = highest {
            self.revision += revision_bump(self.revision, highest, now_ms);
            (self.etcd_id, self.compacted) = (number, self.revision);
        }
    }

    pub(super) fn is_readable_with(&self, keys: &[String]) -> bool {
        self.secrets.values().all(|key| keys.contains(key))
    }
}

#[derive(Clone)]
pub(super) struct Data {
    /// What clients must be able to read.
    pub acknowledged: Database,
    /// The hosts that the last comparison suspects. Corruption is silent until a comparison finds it.
    pub suspects: BTreeSet<u64>,
    /// By host and generation. All but a host's current generation are staged or set aside.
    copies: BTreeMap<(u64, u64), Database>,
    loaded_keys: BTreeMap<u64, Vec<String>>,
    defect: Option<Defect>,
}

fn slot(cluster: &FakeCluster, host: u64) -> (u64, u64) {
    (host, cluster.host(name(host)).etcd.generation)
}

impl Data {
    pub(super) fn new(cluster: &FakeCluster, defect: Option<Defect>) -> Self {
        let keys = keys_of(&cluster.state);
        let acknowledged = Database {
            etcd_id: 1,
            revision: 1,
            compacted: 0,
            forks: Arc::default(),
            secrets: [(0, keys[0].clone())].into(),
            damage: 0,
        };
        Self {
            copies: hosts(cluster)
                .into_iter()
                .map(|host| ((host, 0), acknowledged.clone()))
                .collect(),
            loaded_keys: hosts(cluster)
                .into_iter()
                .map(|host| (host, keys.clone()))
                .collect(),
            acknowledged,
            suspects: BTreeSet::new(),
            defect,
        }
    }

    pub(super) fn copy(&self, cluster: &FakeCluster, host: u64) -> Option<&Database> {
        self.copies.get(&slot(cluster, host))
    }

    pub(super) fn stage(&mut self, host: u64, generation: u64, copy: Database) {
        self.copies.insert((host, generation), copy);
    }

    fn good_copies(&self, cluster: &FakeCluster) -> Vec<u64> {
        let is_good = |host: &u64| self.copy(cluster, *host) == Some(&self.acknowledged);
        hosts(cluster).into_iter().filter(is_good).collect()
    }

    /// Corrupts a member silently, or rolls its disk back. The fault itself always leaves a good voter.
    pub(super) fn damage(&mut self, cluster: &mut FakeCluster, host: u64, rolls_back: bool) {
        let voters = quorum(cluster);
        let good = self.good_copies(cluster);
        if cluster.state.uncommitted_restore().is_some()
            || !voters.contains(&host)
            || !good.iter().any(|other| {
                *other != host
                    && voters.contains(other)
                    && cluster.host(name(*other)).removal.is_none()
            })
        {
            return;
        }
        let copy = self.copies.get_mut(&slot(cluster, host)).unwrap();
        copy.damage = u32::try_from(cluster.now_ms).unwrap();
        if rolls_back {
            cluster.exit(name(host), Etcd, 1);
            cluster.facts.get_mut(name(host)).unwrap().etcd_rolled_back = true;
        }
        self.publish_hashes(cluster);
    }

    /// Carries out an effect of a host or the leader, with what it does to data.
    pub(super) fn carry_out(
        &mut self,
        cluster: &mut FakeCluster,
        host: u64,
        effect: &Effect,
    ) -> Checked {
        let restore = cluster.state.uncommitted_restore().map(|(id, _)| id);
        cluster.carry_out(name(host), effect);
        match effect {
            Effect::EnsureProcess(process) if process.name == KubeApiserver => {
                self.loaded_keys.insert(host, keys_of(&cluster.state));
            }
            Effect::EnsureProcess(process) if process.name == Etcd => {
                self.check_at_startup(cluster, host);
            }
            Effect::EtcdRemove { host_name, .. } if cluster.runs(host_name, Etcd) => {
                cluster.exit(host_name, Etcd, 0);
            }
            Effect::RecoverEtcdData { .. } => {
                let copy = self.copies.get_mut(&slot(cluster, host)).unwrap();
                let recovery = &mut cluster.facts.get_mut(name(host)).unwrap().etcd_recovery;
                recovery.as_mut().unwrap().revision = copy.revision;
                let highest = cluster.not_bumped.is_none().then_some(copy.revision);
                copy.fork(
                    cluster.wall_ms().unsigned_abs() + 2,
                    highest,
                    cluster.wall_s * 1000,
                );
                self.acknowledged = copy.clone();
            }
            Effect::EtcdAddLearner { host_name, .. } => {
                let source = self.copy(cluster, cluster.etcd_leader).unwrap().clone();
                ensure(source.damage == 0, || {
                    format!("last copy: {host_name} copies a corrupt member")
                })?;
                self.copies
                    .insert(slot(cluster, cluster.host(host_name).id), source);
            }
            _ => {}
        }
        let record = restore.map(|id| &cluster.state.operations[&id]);
        if let Some(committed) = record.filter(|record| record.finished("commit")) {
            self.acknowledged = self
                .copy(cluster, cluster.host(&committed.host_name).id)
                .unwrap()
                .clone();
        }
        self.publish_hashes(cluster);
        Ok(())
    }

    fn hash(&self, cluster: &FakeCluster, host: u64) -> u32 {
        self.copy(cluster, host).map_or(0, |copy| copy.damage)
    }

    pub(super) fn compare(&mut self, cluster: &FakeCluster) {
        self.suspects = cluster.comparison().suspects();
    }

    /// Sets what the members answer if they are compared.
    fn publish_hashes(&self, cluster: &mut FakeCluster) {
        if self.defect != Some(Defect::BlamesExitingMember) {
            let hashes = hosts(cluster)
                .into_iter()
                .map(|host| (host, self.hash(cluster, host)));
            cluster.etcd_hashes = hashes.collect();
        }
    }

    /// etcd exits if it was removed, or if any running peer has another hash. A new member skips that check.
    fn check_at_startup(&self, cluster: &mut FakeCluster, host: u64) {
        let (own, voters) = (self.hash(cluster, host), running_voters(cluster));
        let cause = if !cluster.host(name(host)).etcd.started {
            None
        } else if cluster
            .etcd
            .iter()
            .all(|member| member.id != member_id(host))
        {
            Some("the member has been permanently removed from the cluster".to_owned())
        } else if voters.iter().all(|peer| self.hash(cluster, *peer) == own) {
            None
        } else if self.defect == Some(Defect::BlamesExitingMember) {
            Some(EXIT.to_owned())
        } else {
            Some(evidence(own))
        };
        if cause.is_some() {
            let exits = cluster.facts[name(host)].processes[&Etcd].quick_exits;
            cluster.exit(name(host), Etcd, exits + 1);
        }
        cluster.facts.get_mut(name(host)).unwrap().etcd_damage = cause;
    }

    /// A client reads all Secrets through each API server, and writes one.
    pub(super) fn serve(&mut self, cluster: &FakeCluster) -> Checked {
        for host in servers(cluster) {
            let (keys, data) = (&self.loaded_keys[&host], &mut self.acknowledged);
            ensure(data.is_readable_with(keys), || {
                format!(
                    "readable Secrets: cp{host} has {keys:?} for {:?}",
                    data.secrets
                )
            })?;
            let etcd_id = self.copies[&slot(cluster, host)].etcd_id;
            ensure(etcd_id == data.etcd_id, || {
                format!("last copy: cp{host} serves an uncommitted restore")
            })?;
            data.secrets.insert(host, keys[0].clone());
            data.revision += 1;
        }
        for host in quorum(cluster) {
            let copy = self.copies.get_mut(&slot(cluster, host)).unwrap();
            if copy.etcd_id == self.acknowledged.etcd_id {
                *copy = Database {
                    damage: copy.damage,
                    ..self.acknowledged.clone()
                };
            }
        }
        self.check_last_copy(cluster)
    }

    /// Rewrites every Secret through an API server. True once all have the active key.
    pub(super) fn reencrypt(&mut self, cluster: &FakeCluster) -> bool {
        let Some(key) = servers(cluster)
            .first()
            .map(|host| &self.loaded_keys[host][0])
        else {
            return false;
        };
        self.acknowledged
            .secrets
            .values_mut()
            .for_each(|stored| stored.clone_from(key));
        *key == keys_of(&cluster.state)[0]
    }

    /// An intact member remains, which may have to catch up. Until a restore commits, that is the one which its rollback brings back.
    fn check_last_copy(&self, cluster: &FakeCluster) -> Checked {
        let before = cluster.state.backups.before_restore.as_ref();
        let is_intact = |host: u64| {
            let member = before.and_then(|members| members.get(&host));
            let slot =
                member.map_or_else(|| slot(cluster, host), |member| (host, member.generation));
            self.copies
                .get(&slot)
                .is_some_and(|copy| copy.damage == 0 && copy.etcd_id == self.acknowledged.etcd_id)
        };
        ensure(hosts(cluster).into_iter().any(is_intact), || {
            "last copy: no member has intact data".to_owned()
        })
    }

    pub(super) fn is_replicated(&self, cluster: &FakeCluster) -> bool {
        self.good_copies(cluster) == hosts(cluster)
    }

    pub(super) fn is_damaged(&self, cluster: &FakeCluster) -> bool {
        hosts(cluster)
            .into_iter()
            .any(|host| self.hash(cluster, host) != 0)
    }
}

fn running_voters(cluster: &FakeCluster) -> Vec<u64> {
    let votes = |host: &u64| {
        let (name, member) = (name(*host), &cluster.host(name(*host)).etcd);
        cluster.runs(name, Etcd)
            && member.stage != EtcdStage::Absent
            && cluster.facts[name].etcd_generation == member.generation
            && cluster
                .etcd
                .iter()
                .any(|listed| listed.id == member_id(*host) && !listed.learner)
    };
    hosts(cluster).into_iter().filter(votes).collect()
}

/// The running voters if they are a majority, and otherwise none.
pub(super) fn quorum(cluster: &FakeCluster) -> Vec<u64> {
    let voters = cluster.etcd.iter().filter(|member| !member.learner).count();
    Some(running_voters(cluster))
        .filter(|running| running.len() > voters / 2)
        .unwrap_or_default()
}

pub(super) fn servers(cluster: &FakeCluster) -> Vec<u64> {
    let mut hosts = quorum(cluster);
    hosts.retain(|host| cluster.runs(name(*host), KubeApiserver));
    hosts
}
