//! Looks at this host: files, leaves, processes, what their probes came to. It judges nothing.

use khactl_host::bundle::Bundle;
use khactl_host::logs;
use khactl_host::ports::{self, Protocol};
use khactl_model::component::ComponentName;
use khactl_model::facts::{Facts, FileFact, LeafFact, ProcessFact};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, Host};
use khactl_pki::{LeafFacts, LeafKey, SealingKey};
use khactl_plan::effect::Content;
use khactl_plan::{LeafPlace, Paths, Watched, taken_address, watched};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::backup::etcd_data;
use crate::pki::issue;
use crate::reconcile::prober::Prober;
use crate::state::agent::Agent;
use crate::state::views::{EtcdView, VipView};
use crate::time;

/// So many lines of a log are told when its component ended.
const LAST_LINES: usize = 20;
/// A panic of etcd prints the stacks of all goroutines after its cause.
const ETCD_LINES: usize = 2_000;
/// Every host's report holds them, and the status of all. gRPC's warnings in Kubernetes 1.34 come to their reason after 400.
const LAST_LINE_CHARS_MAX: usize = 600;

/// What decides whether a file has changed since it was read.
type Stamp = (u64, i64, i64, u64, u32, u32);

/// Looks at one host and remembers what has not changed.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    files: HashMap<String, (Stamp, FileFact)>,
    /// By the stamps of the certificate and the key; `None` for a pair that is unusable.
    leaves: HashMap<String, ([Stamp; 2], Option<LeafFact>)>,
    /// The digests of files that were found to hold their sealed content.
    unsealed: HashMap<String, String>,
    users: HashMap<u32, String>,
    words: HashMap<ComponentName, LastWords>,
    /// By the bundle's directory.
    etcd_versions: HashMap<String, String>,
}

/// What was found when a component had ended.
#[derive(Debug)]
struct LastWords {
    /// The time of that end.
    at_ms: u64,
    lines: Vec<String>,
    /// Who had its port.
    stranger: Option<String>,
    /// For etcd: the line that blames its data.
    damage: Option<String>,
}

/// What one look needs to know.
#[derive(Debug)]
pub(crate) struct Looked<'a> {
    /// The spec in force.
    pub spec: &'a ValidSpec,
    /// The replicated state.
    pub state: &'a ClusterState,
    /// This host.
    pub host: &'a Host,
    /// Its directories.
    pub paths: &'a Paths,
    /// What khavip's own loop last saw.
    pub vip: VipView,
    /// What etcd's loop last saw.
    pub etcd: EtcdView,
    /// Opens the cluster's keys, to compare them with their files.
    pub sealing: &'a SealingKey,
}

impl Observer {
    /// The facts as they are now; `prober` is told whom to ask from now on.
    pub(crate) async fn look(&mut self, agent: &Agent, prober: &Prober, at: &Looked<'_>) -> Facts {
        let watched = watched(at.spec, at.state, at.host, at.paths);
        let processes = agent.processes.facts();
        let running = |name: ComponentName| processes.get(&name).is_some_and(|p| p.running);
        prober.aim(at.spec, at.state, at.host, &processes);
        let answers = prober.facts(&processes);
        self.last_words(agent, &processes).await;
        let mut facts = Facts {
            // khavip's own loop looks at that.
            khavip_outdated: false,
            files: self.files(&watched),
            leaves: self.leaves(&watched.leaves, at.state),
            etcd_damage: self
                .words
                .get(&ComponentName::Etcd)
                .filter(|words| !is_replaced_since(at.paths, words.at_ms))
                .and_then(|words| words.damage.clone()),
            etcd_stalled: processes
                .get(&ComponentName::Etcd)
                .is_some_and(|etcd| at.etcd.stalled == Some(etcd.pid)),
            defragmented: at.etcd.defragmented.clone(),
            etcd_members: None,
            etcd_version: self.etcd_version(agent, at).await,
            vip: at
                .vip
                .fact
                .clone()
                .filter(|_| running(ComponentName::Khavip)),
            health_ca: at.vip.health_ca.clone(),
            // Only what khavip is told depends on these.
            confirmed: false,
            unready: BTreeSet::new(),
            processes,
            last_lines: self
                .words
                .iter()
                .map(|(name, words)| (*name, words.lines.clone()))
                .collect(),
            strangers: self
                .words
                .iter()
                .filter_map(|(name, words)| Some((*name, words.stranger.clone()?)))
                .collect(),
            probes: answers,
            ..Facts::default()
        };
        self.drop_damaged_keys(&watched, at, &mut facts.files);
        khactl_plan::confirm_readiness(at.spec, &at.host.name, &mut facts);
        etcd_data::observe(Path::new(&at.paths.etcd_data()), &mut facts);
        facts
    }

    /// Read once, so that etcd's arguments do not change while the bundle is unreadable. `bundle::pull` reports why it is.
    async fn etcd_version(&mut self, agent: &Agent, at: &Looked<'_>) -> Option<String> {
        let directory = at
            .state
            .bundle_of(at.spec, at.host.id, ComponentName::Etcd)?;
        if !self.etcd_versions.contains_key(directory) {
            let bundle = Bundle::open(directory, &agent.digests).await.ok()?;
            let version = bundle.manifest().etcd.clone();
            self.etcd_versions.insert(directory.clone(), version);
        }
        self.etcd_versions.get(directory).cloned()
    }

    /// The last words of whatever ended soon after its start, read once for each end: later lines are of the next
    /// run, and who was in its way may be gone.
    async fn last_words(
        &mut self,
        agent: &Agent,
        processes: &BTreeMap<ComponentName, ProcessFact>,
    ) {
        for (&name, process) in processes {
            let ended = process.last_exit.as_ref();
            let Some(exit) = ended.filter(|_| process.quick_exits > 0) else {
                self.words.remove(&name);
                continue;
            };
            let known = self.words.get(&name);
            if known.is_some_and(|words| words.at_ms == exit.at_ms) {
                continue;
            }
            let dir = &agent.config.log_dir;
            // A log that cannot be read says nothing; what else is known of the end is told all the same.
            let lines: Vec<String> = logs::tail(dir, name.as_str(), LAST_LINES, None)
                .await
                .unwrap_or_default()
                .iter()
                .map(|line| line.chars().take(LAST_LINE_CHARS_MAX).collect())
                .collect();
            let taken = lines.iter().rev().find_map(|line| taken_address(line));
            let stranger = match taken {
                Some(address) => ports::holder(Protocol::Tcp, address).await.ok().flatten(),
                None => None,
            };
            let damage = match name {
                ComponentName::Etcd => logs::tail(dir, name.as_str(), ETCD_LINES, None).await.ok(),
                _ => None,
            };
            let words = LastWords {
                damage: damage.and_then(|log| khactl_plan::blames_data(&log)),
                at_ms: exit.at_ms,
                lines,
                stranger: stranger.map(|holder| holder.to_string()),
            };
            self.words.insert(name, words);
        }
    }

    fn owner(&mut self, uid: u32) -> String {
        if uid == 0 {
            return "root".to_owned();
        }
        if let Some(name) = self.users.get(&uid) {
            return name.clone();
        }
        let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let named = passwd.lines().find_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            (fields.nth(1)?.parse() == Ok(uid)).then(|| name.to_owned())
        });
        match named {
            Some(name) => {
                self.users.insert(uid, name.clone());
                name
            }
            None => uid.to_string(),
        }
    }

    fn files(&mut self, watched: &Watched) -> BTreeMap<String, FileFact> {
        let mut facts = BTreeMap::new();
        let entries = watched
            .listed
            .iter()
            .filter_map(|path| std::fs::read_dir(path).ok())
            .flatten()
            .flatten();
        let found: Vec<String> = entries
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()))
            .filter_map(|entry| entry.path().into_os_string().into_string().ok())
            .collect();
        for path in [
            &watched.directories,
            &watched.files,
            &watched.listed,
            &found,
        ]
        .into_iter()
        .flatten()
        {
            let Ok(metadata) = std::fs::symlink_metadata(path) else {
                self.files.remove(path);
                continue;
            };
            let stamp = stamp(&metadata);
            if let Some((known, fact)) = self.files.get(path)
                && *known == stamp
            {
                facts.insert(path.clone(), fact.clone());
                continue;
            }
            let sha256 = if metadata.is_dir() {
                String::new()
            } else {
                match std::fs::read(path) {
                    Ok(bytes) => khactl_plan::sha256_hex(&bytes),
                    Err(_) => continue,
                }
            };
            let fact = FileFact {
                sha256,
                mode: metadata.mode() & 0o7777,
                owner: self.owner(metadata.uid()),
            };
            self.files.insert(path.clone(), (stamp, fact.clone()));
            facts.insert(path.clone(), fact);
        }
        facts
    }

    /// A key file with other content counts as missing, so that it is written again.
    fn drop_damaged_keys(
        &mut self,
        watched: &Watched,
        at: &Looked<'_>,
        files: &mut BTreeMap<String, FileFact>,
    ) {
        for (path, content) in &watched.sealed {
            let Some(found) = files.get(path) else {
                continue;
            };
            if self.unsealed.get(path) == Some(&found.sha256) {
                continue;
            }
            let wanted = match content {
                Content::AuthorityKey(name) => issue::authority_key(at.state, at.sealing, name)
                    .map(|key| khactl_plan::sha256_hex(key.as_bytes())),
                Content::Secret(name) => issue::secret(at.state, at.sealing, name)
                    .map(|key| khactl_plan::sha256_hex(&key)),
                _ => continue,
            };
            if wanted.is_ok_and(|wanted| wanted != found.sha256) {
                tracing::warn!("{path} is damaged and will be rewritten");
                files.remove(path);
            } else {
                self.unsealed.insert(path.clone(), found.sha256.clone());
            }
        }
    }

    fn leaves(&mut self, places: &[LeafPlace], state: &ClusterState) -> BTreeMap<String, LeafFact> {
        let mut facts = BTreeMap::new();
        for place in places {
            let [Ok(cert), Ok(key)] = [&place.cert, &place.key].map(std::fs::metadata) else {
                continue;
            };
            let stamps = [stamp(&cert), stamp(&key)];
            if self
                .leaves
                .get(&place.cert)
                .is_none_or(|(known, _)| *known != stamps)
            {
                let read = read_leaf(place, state).inspect_err(|cause| {
                    tracing::warn!("{}: {cause}; a new certificate will be issued", place.cert);
                });
                self.leaves.insert(place.cert.clone(), (stamps, read.ok()));
            }
            if let Some((_, Some(fact))) = self.leaves.get(&place.cert) {
                facts.insert(place.leaf.to_owned(), fact.clone());
            }
        }
        facts
    }
}

/// Whether etcd's `member` directory was moved or changed after that boot time. An earlier exit says nothing about it.
fn is_replaced_since(paths: &Paths, exit_ms: u64) -> bool {
    let exit_wall_ms =
        time::wall_ms().saturating_sub_unsigned(time::boot_ms().saturating_sub(exit_ms));
    let member = std::fs::metadata(format!("{}/member", paths.etcd_data()));
    member.is_ok_and(|found| found.ctime() * 1000 + found.ctime_nsec() / 1_000_000 > exit_wall_ms)
}

fn read_leaf(place: &LeafPlace, state: &ClusterState) -> Result<LeafFact, &'static str> {
    let read =
        |path: &str| zeroize::Zeroizing::new(std::fs::read_to_string(path).unwrap_or_default());
    let pem = read(&place.cert);
    let leaf = LeafFacts::from_pem(&pem).map_err(|_| "the certificate is damaged")?;
    let key = LeafKey::from_pem(place.leaf, &read(&place.key)).map_err(|_| "its key is damaged")?;
    if key.pin() != leaf.pin {
        return Err("its key belongs to another certificate");
    }
    let authority = issue::issuer_of(state, &pem).ok_or("no CA of this cluster has signed it")?;
    Ok(LeafFact {
        not_before_s: leaf.not_before_s,
        not_after_s: leaf.not_after_s,
        sans: leaf.sans,
        authority,
    })
}

fn stamp(metadata: &std::fs::Metadata) -> Stamp {
    (
        metadata.ino(),
        metadata.ctime(),
        metadata.ctime_nsec(),
        metadata.size(),
        metadata.mode(),
        metadata.uid(),
    )
}
