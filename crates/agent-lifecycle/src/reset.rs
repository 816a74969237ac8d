//! `khactl reset`: removes this host's cluster data and keys. It keeps backups, and everything that khactl did not create.
//!
//! ```text
//! check ─ write state/reset ─ stop khad's tasks ─ stop processes ─ clear kernel state ─ remove files ─▶ as before init
//!         └ any start of khad, or `khad reset`, resumes from here                       (state/reset last)
//! ```
//!
//! It keeps user accounts, `/etc/khactl`, imported bundles, unknown files and backup targets.
//! It keeps the logs without `--logs`, and the built-in backup with its key files without
//! `--delete-backups`, unless the cluster has removed this host.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use khactl_agent_bundle::fetched;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::config::{BACKUP_SPOOL, BACKUP_WORK, Config};
use khactl_agent_state::error::AgentError;
use khactl_agent_state::local_store::IDENTITY;
use khactl_agent_state::removal::RemovalRecord;
use khactl_backup::key_file::{BUILT_IN_DIRECTORY, KEY_DIRECTORY};
use khactl_errors::{chain, codes};
use khactl_host::HostError;
use khactl_host::files::{self, Attributes};
use khactl_host::process::Processes;
use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName;
use khactl_model::rehearsal::is_rehearsal;
use khactl_model::state::OperationState;
use khactl_plan::maintenance::copies::reset_warning;
use khactl_proto::KHAVIP_LOCK;
use khactl_sys::tree;

use crate::post_removal::clear_kernel;
use crate::{copies, membership};

const CONTEXT: &str = "clean this host";
/// The marker of a reset in progress. It is written first and removed last.
const MARKER: &str = "state/reset";
const DEPARTED: &str = "state/departed.json";
/// The words in the marker that say what else is to be deleted.
const LOGS: &str = "logs";
const BACKUPS: &str = "backups";
const MARKER_BYTES_MAX: u64 = 1 << 10;
/// The grace period for each component: khavip hands the VIP over and drains, and etcd flushes its state.
const GRACE: Duration = Duration::from_secs(5);
/// khactl's own subdirectories of the data directory, except `state`, which is removed last.
const OWNED_DIRECTORIES: [&str; 6] = [IDENTITY, "etcd", "raft", "pki", BACKUP_WORK, BACKUP_SPOOL];
/// khavip's files in the run directory; `.new` files are incomplete writes. khad removes its own when it exits.
const KHAVIP_FILES: [&str; 9] = [
    "khavip.sock",
    "khavip.new",
    KHAVIP_LOCK,
    "lease.record",
    "lease.contact",
    "arp.settings",
    "arp.new",
    "vip.addresses",
    "vip.new",
];
/// Clients stop before their servers. khavip stops first, to hand the VIP over.
const STOP_ORDER: [ComponentName; 5] = [
    ComponentName::Khavip,
    ComponentName::KubeScheduler,
    ComponentName::KubeControllerManager,
    ComponentName::KubeApiserver,
    ComponentName::Etcd,
];

/// What a reset deletes only on request.
#[derive(Debug, Clone, Copy, Default)]
pub struct Extras {
    pub logs: bool,
    /// The built-in backups and their key files.
    pub backups: bool,
}

impl Extras {
    fn marker(self) -> Vec<u8> {
        let words = [(self.logs, LOGS), (self.backups, BACKUPS)].into_iter();
        let words: Vec<_> = words.filter_map(|(on, word)| on.then_some(word)).collect();
        words.join(" ").into_bytes()
    }

    fn of_marker(content: &[u8]) -> Self {
        let text = String::from_utf8_lossy(content);
        let has = |word| text.split(' ').any(|found| found == word);
        Self {
            logs: has(LOGS),
            backups: has(BACKUPS),
        }
    }

    /// The subdirectories of the data directory that are deleted, except `state`.
    fn directories(self) -> impl Iterator<Item = &'static str> {
        let backups = self.backups.then_some([BUILT_IN_DIRECTORY, KEY_DIRECTORY]);
        OWNED_DIRECTORIES
            .into_iter()
            .chain(backups.into_iter().flatten())
    }
}

/// A warning if a reset may delete the last intact copy of the cluster's etcd data.
pub async fn warning(agent: &Agent) -> Option<String> {
    let member = agent
        .member()
        .filter(|_| agent.post_removal.known().is_none())?;
    reset_warning(
        &copies::survey(&member).await,
        &member.cluster.record.host_name,
    )
}

/// Checks whether this host may be reset, using the running agent's state.
///
/// # Errors
/// Without `force`: the host is the last member of a cluster, or one of several in a cluster that is
/// running or unreachable. A partitioned host cannot distinguish itself from the last surviving one.
pub async fn check(agent: &Agent, force: bool) -> Result<(), AgentError> {
    let Some(member) = agent.member() else {
        if !force && agent.damage.borrow().is_some() {
            return Err(membership_unknown(
                "this host is a damaged member of a cluster",
            ));
        }
        return Ok(());
    };
    if force || agent.post_removal.known().is_some() {
        return Ok(());
    }
    let alone = member.cluster.state().hosts.len() < 2;
    // A host that has just joined has no hosts in its state yet, but is not alone.
    if alone
        && (member.cluster.record.is_bootstrap_host()
            || member
                .cluster
                .state()
                .hosts
                .contains_key(&member.cluster.record.host_name))
    {
        return check_last_member(&member.cluster);
    }
    let removed = membership::was_removed(&member).await.map_err(|error| {
        membership_unknown(&format!(
            "this host is a member of cluster {}, and a majority of its hosts does not respond ({})",
            member.cluster.record.cluster_name, error.cause
        ))
    })?;
    let state = member.cluster.state();
    let name = &member.cluster.record.host_name;
    if removed || !state.hosts.contains_key(name) {
        return Ok(());
    }
    if let Some(warning) = warning(agent).await {
        let advice = "keep this host's data: see docs/recovering/troubleshooting.md, A lost quorum. Use `--force` only to destroy the cluster";
        return Err(AgentError::new(
            codes::RESET_HOST_NEEDED,
            CONTEXT,
            warning,
            advice,
        ));
    }
    let (hosts, rest) = (state.hosts.len(), state.hosts.len() - 1);
    Err(AgentError::new(
        codes::RESET_HOST_NEEDED,
        CONTEXT,
        format!(
            "{name} is one of {hosts} hosts of the running cluster {}. After a reset it would remain an unreachable \
             member: the other {rest} could tolerate {}, and no host with its name could join",
            member.cluster.record.cluster_name,
            khactl_errors::counted(
                rest.saturating_sub(hosts / 2 + 1),
                "more host failure",
                "more host failures"
            )
        ),
        "run `khactl leave` first; or use `--force`, then run `khactl remove` for this host on another host",
    ))
}

/// Refuses the reset of the only member, unless it is a rehearsal copy or its cluster is unfinished.
fn check_last_member(cluster: &Cluster) -> Result<(), AgentError> {
    let (state, record) = (cluster.state(), &cluster.record);
    let init = state.operation_of(OperationKind::Init, &record.host_name);
    let is_unfinished = init.is_some_and(|(_, init)| init.state == OperationState::Running);
    if state.cluster.is_none() || is_unfinished || is_rehearsal(&state) {
        return Ok(());
    }
    Err(AgentError::new(
        codes::RESET_HOST_NEEDED,
        CONTEXT,
        format!(
            "{} is the only member of cluster {}, so a reset destroys the cluster",
            record.host_name, record.cluster_name
        ),
        "to keep the cluster, join another host first, and then run `khactl leave` here. To \
         destroy it, add `--force`; nothing was changed",
    ))
}

/// Checks whether this host may be reset while no agent is running.
///
/// # Errors
/// Without `force`: the files on disk show that this host is a member.
pub async fn check_offline(config: &Config, force: bool) -> Result<(), AgentError> {
    let exists = |below: &'static str| async move {
        let found = files::facts(config.data(below)).await;
        found
            .map(|found| found.is_some())
            .map_err(|error| failed(&error))
    };
    let free = force || exists(DEPARTED).await? || exists(MARKER).await?;
    let member = exists("state/member.json").await?
        || exists(IDENTITY).await?
        || exists("raft/CURRENT").await?;
    if free || !member {
        return Ok(());
    }
    Err(membership_unknown(
        "this host is a member of a cluster, and khad is not running",
    ))
}

fn membership_unknown(why: &str) -> AgentError {
    AgentError::new(
        codes::RESET_MEMBERSHIP_UNKNOWN,
        CONTEXT,
        format!("{why}: cannot determine whether the other hosts need it for quorum"),
        "run `khactl leave` or `khactl reset` once khad is running and can reach them; or use `--force` if this host was \
         removed or the cluster is no longer needed. If the other hosts are lost, this one may have the last copy of the data",
    )
}

/// Starts a reset, which khad's main loop completes. Returns a description of what is kept.
///
/// # Errors
/// See `mark`.
pub async fn begin(agent: &Agent, extras: Extras) -> Result<Vec<String>, AgentError> {
    mark(&agent.config, extras).await?;
    let kept = kept(&agent.config, extras);
    agent.reset_requested.notify_one();
    Ok(kept)
}

/// Whether a reset was begun here and is not complete.
///
/// # Errors
/// The marker cannot be inspected.
pub async fn is_begun(config: &Config) -> Result<bool, AgentError> {
    let found = files::facts(config.data(MARKER)).await;
    Ok(found.map_err(|error| failed(&error))?.is_some())
}

/// Writes the marker, so that every start of khad resumes the reset.
///
/// # Errors
/// The reset would delete files that are not khactl's, or the file system's error.
pub async fn mark(config: &Config, extras: Extras) -> Result<(), AgentError> {
    refuse_foreign_files(config, extras)?;
    for (directory, mode) in [
        (config.data_dir.clone(), 0o711),
        (config.data("state"), 0o700),
    ] {
        files::ensure_dir(directory, Attributes::mode(mode))
            .await
            .map_err(|error| failed(&error))?;
    }
    files::write(
        config.data(MARKER),
        extras.marker(),
        Attributes::mode(0o600),
    )
    .await
    .map_err(|error| failed(&error))
}

/// Performs a marked reset. The agent's tasks must have stopped. Safe to interrupt and repeat.
///
/// # Errors
/// A process, kernel state or a file could not be removed.
pub async fn clean(config: &Config, processes: &Processes) -> Result<(), AgentError> {
    let content = files::read(config.data(MARKER), MARKER_BYTES_MAX)
        .await
        .map_err(|error| failed(&error))?;
    let extras = Extras::of_marker(&content.unwrap_or_default());
    // Again, because a reset may resume long after it was marked.
    refuse_foreign_files(config, extras)?;
    processes
        .adopt_all("")
        .await
        .map_err(|error| failed(&error))?;
    for name in STOP_ORDER {
        processes
            .stop(name, GRACE)
            .await
            .map_err(|error| failed(&error))?;
    }
    processes.remove_cgroups().await;
    clear_kernel(&config.run_dir).await?;
    for path in single_files(config, extras) {
        remove(&path).await?;
    }
    for below in extras.directories() {
        remove(&config.data(below)).await?;
    }
    if let Some(copy) = copy_of_former_cluster(config) {
        remove(&copy).await?;
    }
    for below in [BUILT_IN_DIRECTORY, KEY_DIRECTORY] {
        // This fails unless the directory is empty.
        let _ = std::fs::remove_dir(config.data(below));
    }
    fetched::remove(config)
        .await
        .map_err(|error| failed(&error))?;
    let (state, mark) = (config.data("state"), config.data(MARKER));
    for name in names_in(&state) {
        let path = state.join(name);
        if path != mark {
            remove(&path).await?;
        }
    }
    remove(&mark).await?;
    remove(&state).await?;
    tracing::info!("this host has been reset");
    Ok(())
}

/// The built-in backup of a cluster that has removed this host, and has thereby deleted its key.
fn copy_of_former_cluster(config: &Config) -> Option<PathBuf> {
    let record = std::fs::read(config.data(DEPARTED)).ok()?;
    let record: RemovalRecord = serde_json::from_slice(&record).ok()?;
    let directory = config.data(BUILT_IN_DIRECTORY);
    let name = names_in(&directory).take(record.cluster_id())?;
    Some(directory.join(name))
}

/// The files that a reset removes from directories which it otherwise leaves alone.
fn single_files(config: &Config, extras: Extras) -> Vec<PathBuf> {
    let mut paths = KHAVIP_FILES.map(|name| config.run_dir.join(name)).to_vec();
    if extras.logs {
        let names = names_in(&config.log_dir).into_iter();
        paths.extend(
            names
                .filter(|name| is_log(name))
                .map(|name| config.log_dir.join(name)),
        );
    }
    paths
}

/// Refuses a reset that would cross into a mounted file system or follow a symbolic link. One of khactl's own directories may
/// be a mount point, such as a dedicated disk for etcd: it is emptied.
fn refuse_foreign_files(config: &Config, extras: Extras) -> Result<(), AgentError> {
    let unreadable = |error| {
        AgentError::new(
            codes::RESET_INCOMPLETE,
            CONTEXT,
            error,
            "check that /proc is mounted",
        )
    };
    let mut mounts = BTreeSet::new();
    for below in extras.directories().chain(["state"]) {
        mounts.extend(tree::nested_mount(&config.data(below)).map_err(unreadable)?);
    }
    for path in single_files(config, extras)
        .into_iter()
        .chain(fetched::directories(config))
        .chain(copy_of_former_cluster(config))
    {
        mounts.extend(tree::mounts_within(&path).map_err(unreadable)?);
    }
    let mut found: Vec<String> = mounts
        .iter()
        .map(|point| format!("a file system is mounted at {}", point.display()))
        .collect();
    // The other directories are removed as a whole, which unlinks a symbolic link. This one is removed entry by entry.
    let state = config.data("state");
    if state.is_symlink() {
        found.push(format!("{} is a symbolic link", state.display()));
    }
    if found.is_empty() {
        return Ok(());
    }
    Err(AgentError::new(
        codes::RESET_FOREIGN_FILES,
        CONTEXT,
        format!(
            "a reset would delete files that may not be khactl's: {}",
            found.join("; ")
        ),
        "unmount the file system or replace the link with a directory, then run the command again; nothing was deleted",
    ))
}

/// Describes to the operator what a reset keeps.
pub fn kept(config: &Config, extras: Extras) -> Vec<String> {
    let mut kept = vec![
        "/etc/khactl: your configuration files".to_owned(),
        "the khactl-* user accounts, which cannot log in".to_owned(),
    ];
    if !extras.logs {
        let directory = config.log_dir.display();
        kept.push(format!(
            "{directory}: the components' logs; `khactl reset --logs` removes them"
        ));
    }
    let mut deleted = fetched::directories(config);
    deleted.extend(copy_of_former_cluster(config));
    for name in names_in(&config.data_dir) {
        let directory = config.data_dir.join(&name);
        let inside = names_in(&directory);
        let is_deleted = |entry: &String| deleted.contains(&directory.join(entry));
        let is_emptied = !inside.is_empty() && inside.iter().all(is_deleted);
        if name == "state" || is_emptied || extras.directories().any(|own| own == name) {
            continue;
        }
        let directory = directory.display();
        kept.push(match name.as_str() {
            KEY_DIRECTORY | BUILT_IN_DIRECTORY if inside.is_empty() => continue,
            KEY_DIRECTORY => format!(
                "{directory}: this disk still holds the cluster's keys and data, because these \
                 files open the built-in backup; `khactl reset --delete-backups` deletes both"
            ),
            BUILT_IN_DIRECTORY => {
                format!("{directory}: the built-in backup, for `khactl backup restore {directory}`")
            }
            _ => directory.to_string(),
        });
    }
    kept
}

/// Whether `name` is a component's current or rotated log.
fn is_log(name: &str) -> bool {
    STOP_ORDER.iter().any(|component| {
        let rest = name.strip_prefix(component.as_str());
        rest.is_some_and(|rest| rest == ".log" || rest.starts_with(".log."))
    })
}

/// Empty if the directory does not exist.
fn names_in(directory: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect()
}

async fn remove(path: &Path) -> Result<(), AgentError> {
    files::remove_tree(path)
        .await
        .map_err(|error| failed(&error))
}

fn failed(error: &HostError) -> AgentError {
    AgentError::new(
        codes::RESET_INCOMPLETE,
        CONTEXT,
        chain(error),
        "fix the error above, then run the command again to resume",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_known_by_their_components_and_their_rotation() {
        for name in ["etcd.log", "kube-apiserver.log.5", "khavip.log.rotating"] {
            assert!(is_log(name), "{name}");
        }
        for name in ["etcd.logs", "audit.log", "khad.log", "etcd"] {
            assert!(!is_log(name), "{name}");
        }
    }

    #[test]
    fn kept_lists_only_what_survives_a_reset() {
        let data = tempfile::tempdir().unwrap();
        let config = Config {
            data_dir: data.path().to_owned(),
            run_dir: data.path().join("run"),
            log_dir: "/var/log/khactl".into(),
            host_name: "cp1".to_owned(),
            advertise_address: None,
        };
        for directory in ["state", "raft", "backups", "bundles/v1.2.3"] {
            std::fs::create_dir_all(config.data(directory)).unwrap();
        }
        let listed = |logs: bool| {
            kept(
                &config,
                Extras {
                    logs,
                    backups: false,
                },
            )
            .join("\n")
        };
        let has = |text: &str, below: &str| {
            let path = config.data(below).display().to_string();
            text.lines().any(|line| line == path)
        };
        assert!(listed(false).contains("/var/log/khactl") && !listed(true).contains("/var/log"));
        assert!(has(&listed(true), "backups") && has(&listed(true), "bundles"));
        assert!(!has(&listed(true), "state") && !has(&listed(true), "raft"));

        std::fs::create_dir_all(config.data(KEY_DIRECTORY).join("c1.key")).unwrap();
        assert!(listed(true).contains("still holds the cluster's keys"));
        let all = Extras::of_marker(b"logs backups");
        assert!(all.logs && !kept(&config, all).concat().contains(KEY_DIRECTORY));
        assert_eq!(all.marker(), b"logs backups");
        assert!(!Extras::of_marker(b"logs").backups);
    }
}
