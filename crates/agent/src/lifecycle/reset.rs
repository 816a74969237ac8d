//! `khactl reset`: takes away everything that khactl made on this host, and nothing else.
//!
//! ```text
//! judged ─ state/reset written ─ khad's tasks ended ─ processes ended ─ kernel cleared ─ files removed ─▶ as before init
//!          └ from here on every start of khad, or `khad reset`, goes on with it          (state/reset is the last one)
//! ```
//!
//! It leaves what others may want still: users, `/etc/khactl`, bundles that somebody imported, backups, every file that it
//! does not know, and the logs unless they are to go too.

use khactl_host::HostError;
use khactl_host::files::{self, Attributes};
use khactl_host::process::Processes;
use khactl_model::component::ComponentName;
use khactl_plan::copies::reset_warning;
use khactl_sys::tree;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::bundle::fetched;
use crate::config::{BACKUP_SPOOL, BACKUP_WORK, Config};
use crate::error::{AgentError, chain};
use crate::lifecycle::post_removal::clear_kernel;
use crate::lifecycle::{copies, membership};
use crate::state::agent::Agent;
use crate::state::local_store::IDENTITY;

const DOING: &str = "clean this host";
/// Written before anything is taken away, removed after everything was.
const MARK: &str = "state/reset";
/// What is in the mark where the logs are to go too.
const LOGS: &[u8] = b"logs";
/// Far more than a mark holds.
const MARK_BYTES_MAX: u64 = 1 << 10;
/// khavip hands the VIP over and drains; etcd writes its state out.
const GRACE: Duration = Duration::from_secs(5);
/// The directories below the data directory that are khactl's own, but for `state`, which goes last.
const OURS: [&str; 6] = [IDENTITY, "etcd", "raft", "pki", BACKUP_WORK, BACKUP_SPOOL];
/// Of the run directory, what khavip has there; `new` is what each is called until it is whole. khad's own goes with khad.
const KHAVIPS: [&str; 9] = [
    "khavip.sock",
    "khavip.new",
    "khavip.lock",
    "lease.record",
    "lease.contact",
    "arp.settings",
    "arp.new",
    "vip.addresses",
    "vip.new",
];
/// Who uses another's answers ends before it; khavip, which hands the VIP over, is the first.
const ORDER: [ComponentName; 5] = [
    ComponentName::Khavip,
    ComponentName::KubeScheduler,
    ComponentName::KubeControllerManager,
    ComponentName::KubeApiserver,
    ComponentName::Etcd,
];

/// A warning if a reset may delete the last intact copy of the cluster's etcd data.
pub(crate) async fn warning(agent: &Agent) -> Option<String> {
    let node = agent
        .node()
        .filter(|_| agent.post_removal.known().is_none())?;
    reset_warning(&copies::survey(&node).await, &node.member.host_name)
}

/// Whether this host may be cleaned, as its running agent sees it.
///
/// # Errors
/// Nobody forces it, and it is one of several hosts of a cluster that works, or of one that does not answer: a host that
/// is cut off looks the same from here as one that is left.
pub(crate) async fn judge(agent: &Agent, force: bool) -> Result<(), AgentError> {
    let Some(node) = agent.node() else {
        if !force && agent.damage.borrow().is_some() {
            return Err(nobody_tells("this host is a damaged member of a cluster"));
        }
        return Ok(());
    };
    if force || agent.post_removal.known().is_some() {
        return Ok(());
    }
    let alone = node.state().hosts.len() < 2;
    // One that has just joined knows of no host yet, and is one of several all the same.
    if alone
        && (node.member.is_founder() || node.state().hosts.contains_key(&node.member.host_name))
    {
        return Ok(());
    }
    let removed = membership::was_removed(&node).await.map_err(|refused| {
        nobody_tells(&format!(
            "this host is a member of cluster {}, and a majority of its hosts does not respond ({})",
            node.member.cluster_name, refused.wrong
        ))
    })?;
    let state = node.state();
    let name = &node.member.host_name;
    if removed || !state.hosts.contains_key(name) {
        return Ok(());
    }
    if let Some(warning) = warning(agent).await {
        let advice = "keep this host's data: see docs/troubleshooting.md, A lost quorum. Use `--force` only to destroy the cluster";
        return Err(AgentError::new("KHA2090", DOING, warning, advice));
    }
    let (hosts, rest) = (state.hosts.len(), state.hosts.len() - 1);
    Err(AgentError::new(
        "KHA2090",
        DOING,
        format!(
            "{name} is one of {hosts} hosts of the running cluster {}. After a reset it would remain an unreachable \
             member: the other {rest} could tolerate {} more host failures, and no host with its name could join",
            node.member.cluster_name,
            rest.saturating_sub(hosts / 2 + 1)
        ),
        "run `khactl leave` first; or use `--force`, then run `khactl remove` for this host on another host",
    ))
}

/// The same where no agent runs that could be asked.
///
/// # Errors
/// This host is a member as far as its disk tells, and nobody forces it.
pub(crate) async fn judge_offline(config: &Config, force: bool) -> Result<(), AgentError> {
    let is_there = |below: &'static str| async move {
        let found = files::facts(config.data(below)).await;
        found
            .map(|found| found.is_some())
            .map_err(|error| failed(&error))
    };
    let free = force || is_there("state/departed.json").await? || is_there(MARK).await?;
    let member = is_there("state/member.json").await?
        || is_there(IDENTITY).await?
        || is_there("raft/CURRENT").await?;
    if free || !member {
        return Ok(());
    }
    Err(nobody_tells(
        "this host is a member of a cluster, and khad is not running",
    ))
}

fn nobody_tells(why: &str) -> AgentError {
    AgentError::new(
        "KHA2091",
        DOING,
        format!("{why}: cannot determine whether the other hosts need it for quorum"),
        "run `khactl leave` or `khactl reset` once khad is running and can reach them; or use `--force` if this host was \
         removed or the cluster is no longer needed. If the other hosts are lost, this one may have the last copy of the data",
    )
}

/// From now on this host is being cleaned; khad's main loop goes on with it. Gives what will stay.
///
/// # Errors
/// The file system's.
pub(crate) async fn begin(agent: &Agent, logs: bool) -> Result<Vec<String>, AgentError> {
    mark(&agent.config, logs).await?;
    let kept = kept(&agent.config, logs);
    agent.reset_asked.notify_one();
    Ok(kept)
}

/// Whether a reset was begun here and is not complete.
///
/// # Errors
/// The file system's.
pub(crate) async fn is_begun(config: &Config) -> Result<bool, AgentError> {
    let found = files::facts(config.data(MARK)).await;
    Ok(found.map_err(|error| failed(&error))?.is_some())
}

/// From now on every start of khad cleans this host, `logs` too if they are to go.
///
/// # Errors
/// The reset would delete files that are not khactl's, or the file system's error.
pub(crate) async fn mark(config: &Config, logs: bool) -> Result<(), AgentError> {
    refuse_foreign_files(config, logs)?;
    for (directory, mode) in [
        (config.data_dir.clone(), 0o711),
        (config.data("state"), 0o700),
    ] {
        files::ensure_dir(directory, Attributes::mode(mode))
            .await
            .map_err(|error| failed(&error))?;
    }
    let text = if logs { LOGS.to_vec() } else { Vec::new() };
    files::write(config.data(MARK), text, Attributes::mode(0o600))
        .await
        .map_err(|error| failed(&error))
}

/// Takes everything away on a host with the mark. No task of an agent runs any more. May be interrupted anywhere and
/// called again.
///
/// # Errors
/// Something is there still.
pub(crate) async fn clean(config: &Config, processes: &Processes) -> Result<(), AgentError> {
    let asked = files::read(config.data(MARK), MARK_BYTES_MAX)
        .await
        .map_err(|error| failed(&error))?;
    let logs = asked.is_some_and(|asked| asked == LOGS);
    // Again, because a reset may resume long after it was marked.
    refuse_foreign_files(config, logs)?;
    processes
        .adopt_all("")
        .await
        .map_err(|error| failed(&error))?;
    for name in ORDER {
        processes
            .stop(name, GRACE)
            .await
            .map_err(|error| failed(&error))?;
    }
    processes.forget_cgroups().await;
    clear_kernel(&config.run_dir).await?;
    for path in single_files(config, logs) {
        remove(&path).await?;
    }
    for below in OURS {
        remove(&config.data(below)).await?;
    }
    fetched::remove(config)
        .await
        .map_err(|error| failed(&error))?;
    let (state, mark) = (config.data("state"), config.data(MARK));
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

/// The files that a reset removes from directories which it otherwise leaves alone.
fn single_files(config: &Config, logs: bool) -> Vec<PathBuf> {
    let mut paths = KHAVIPS.map(|name| config.run_dir.join(name)).to_vec();
    if logs {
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
fn refuse_foreign_files(config: &Config, logs: bool) -> Result<(), AgentError> {
    let unreadable =
        |error| AgentError::new("KHA2093", DOING, error, "check that /proc is mounted");
    let mut mounts = BTreeSet::new();
    for below in OURS.into_iter().chain(["state"]) {
        mounts.extend(tree::nested_mount(&config.data(below)).map_err(unreadable)?);
    }
    for path in single_files(config, logs)
        .into_iter()
        .chain(fetched::directories(config))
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
        "KHA2098",
        DOING,
        format!(
            "a reset would delete files that may not be khactl's: {}",
            found.join("; ")
        ),
        "unmount the file system or replace the link with a directory, then run the command again; nothing was deleted",
    ))
}

/// What stays, for people, whether or not the logs go.
pub(crate) fn kept(config: &Config, logs: bool) -> Vec<String> {
    let mut kept = vec![
        "/etc/khactl: your configuration files".to_owned(),
        "the khactl-* user accounts, which cannot log in".to_owned(),
    ];
    if !logs {
        let directory = config.log_dir.display();
        kept.push(format!(
            "{directory}: the components' logs; `khactl reset --logs` removes them"
        ));
    }
    let fetched = fetched::directories(config);
    for name in names_in(&config.data_dir) {
        let directory = config.data_dir.join(&name);
        let inside = names_in(&directory);
        let goes = |bundle: &String| fetched.contains(&directory.join(bundle));
        let all_go = !inside.is_empty() && inside.iter().all(goes);
        if name != "state" && !OURS.contains(&name.as_str()) && !all_go {
            kept.push(directory.display().to_string());
        }
    }
    kept
}

/// Of a component, also one that was rotated.
fn is_log(name: &str) -> bool {
    ORDER.iter().any(|component| {
        let rest = name.strip_prefix(component.as_str());
        rest.is_some_and(|rest| rest == ".log" || rest.starts_with(".log."))
    })
}

/// Nothing where there is no such directory.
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
        "KHA2093",
        DOING,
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
    fn what_stays_is_told_and_what_goes_is_not() {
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
        let told = |logs: bool| kept(&config, logs).join("\n");
        let has = |text: &str, below: &str| {
            let path = config.data(below).display().to_string();
            text.lines().any(|line| line == path)
        };
        assert!(told(false).contains("/var/log/khactl") && !told(true).contains("/var/log"));
        assert!(has(&told(true), "backups") && has(&told(true), "bundles"));
        assert!(!has(&told(true), "state") && !has(&told(true), "raft"));
    }
}
