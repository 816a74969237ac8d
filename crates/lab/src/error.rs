//! Lab errors: one variant per action, with its host, command or path.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::limits::{HOSTS_MAX, WORKERS_MAX};

/// The result of a lab's operations.
pub type Result<T> = std::result::Result<T, LabError>;

/// A failed action of the lab. The cause, where there is one, is in `source()`.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LabError {
    /// The name does not fit into namespace names.
    #[error(
        "{name:?} is not a valid lab name: use 1 to 12 characters from a-z and 0-9, starting with a letter"
    )]
    Name { name: String },
    /// The host count is zero or exceeds the address range.
    #[error("a lab must have 1 to {HOSTS_MAX} hosts, not {hosts}")]
    HostCount { hosts: usize },
    /// The worker count exceeds the address range.
    #[error("a lab supports at most {WORKERS_MAX} workers, not {workers}")]
    WorkerCount { workers: usize },
    /// The node count exceeds the address range.
    #[error("a lab supports at most {WORKERS_MAX} nodes, not {nodes}")]
    NodeCount { nodes: usize },
    /// Lab nodes cannot run this Kubernetes.
    #[error("lab nodes need Kubernetes 1.{minor_min} or newer, and the bundle has {version}")]
    NodeVersion {
        /// The bundle's version.
        version: String,
        /// The oldest supported minor version.
        minor_min: u32,
    },
    /// The binaries or images of the nodes are unavailable.
    #[error("cannot fetch the kubelet, containerd and the images: {output}")]
    NodeFetch {
        /// What the download printed.
        output: String,
    },
    /// The machine's root cgroup does not delegate what a kubelet needs.
    #[error(
        "lab nodes need cgroup controllers that this machine does not delegate; enable them with: echo '{missing}' >/sys/fs/cgroup/cgroup.subtree_control"
    )]
    NodeControllers {
        /// The controllers, each with a leading `+`.
        missing: String,
    },
    /// The machine lacks a routing daemon.
    #[error("a routed lab needs FRR and BIRD")]
    NoRoutingDaemons,
    /// Namespaces need root.
    #[error("a lab needs root (namespaces, mounts, nftables)")]
    NotRoot,
    /// The lab has no state file.
    #[error("no lab named {name} is up")]
    NotUp { name: String },
    /// Another process uses a lab of this name.
    #[error(
        "the lab {name} belongs to the running process {pid}: choose another name, or stop that process"
    )]
    InUse {
        name: String,
        /// Its owner.
        pid: u32,
    },
    /// The lab has no host with this name.
    #[error("the lab has no host {host}; it has {known}")]
    UnknownHost {
        host: String,
        /// The existing host names.
        known: String,
    },
    /// The action needs a running host.
    #[error("{host} is off: start it first with `khactl lab start {host}`")]
    HostOff { host: String },
    /// The fault does not apply to this host or this lab.
    #[error("this fault is not possible on {host}: {reason}")]
    Impair { host: String, reason: &'static str },
    /// The host did not come up.
    #[error("{host} did not boot: {output}")]
    Boot {
        host: String,
        /// What the boot printed.
        output: String,
    },
    /// The agent exited or never listened on its socket.
    #[error("khad on {host} did not listen within {within_ms} ms; the end of its log:\n{log}")]
    AgentStart {
        host: String,
        within_ms: u128,
        /// The last lines of its log.
        log: String,
    },
    /// A condition did not come true in time.
    #[error("timed out after {within_ms} ms waiting until {what}")]
    Deadline {
        /// The condition.
        what: String,
        within_ms: u128,
    },
    /// A command cannot be started.
    #[error(
        "cannot run {binary}: check that it is installed (scripts/setup installs the lab's dependencies)"
    )]
    Spawn {
        binary: String,
        #[source]
        source: io::Error,
    },
    /// A command failed.
    #[error("{command}: {output}")]
    Tool {
        /// The command line.
        command: String,
        /// Its stderr and exit status.
        output: String,
    },
    /// A file operation failed.
    #[error("cannot {action} {path}", path = path.display())]
    File {
        /// What was being done.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A thread of the oracle did not start.
    #[error("cannot start the VIP oracle's thread {thread}")]
    OracleStart {
        thread: String,
        #[source]
        source: io::Error,
    },
    /// The oracle's capture is incomplete, so its results are unreliable.
    #[error("the VIP oracle's capture is incomplete: {failure}; rerun on a less busy machine")]
    Oracle { failure: String },
    /// The state file of a lab is not what this version writes.
    #[error("cannot read {path}: run `khactl lab down`, then `khactl lab up`", path = path.display())]
    State {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
}

impl LabError {
    /// For `map_err` after a file operation.
    pub(crate) fn file(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File {
            action,
            path,
            source,
        }
    }
}
