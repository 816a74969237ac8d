//! Crash-safe process startup and adoption.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use khactl_model::component::ComponentName;
use khactl_model::facts::UnexpectedExits;
use khactl_sys::confine::{Confinement, confine};
use khactl_sys::detach::detach;
use khactl_sys::pidfd::PidFd;
use khactl_sys::process_stat::ProcessStat;
use rustix::fs::{FlockOperation, flock};

use crate::error::HostError;
use crate::files::{self, Attributes};
use crate::logs;
use crate::users::{self, SystemUser};

use super::binary::BinaryFile;
use super::capabilities;
use super::cgroup::{self, Stage};
use super::oom;
use super::record::{ExitReason, Record, millis};
use super::tree::{self, Marked, ProcessTree, open_recorded};
use super::{ProcessName, ProcessSpec};

/// The `PATH` of components.
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The open file limit. Each client, watch or peer needs one; a control plane has far fewer.
const FILES_MAX: u64 = 524_288;

/// How long to wait for a child's markers after exec has released the start lock. The kernel sets up the environment some microseconds
/// later.
const MARKER_TIMEOUT: Duration = Duration::from_millis(50);

const MARKER_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// An id of 16 bytes in hexadecimal.
const ID_BYTES_MAX: u64 = 64;

/// Starts and adopts the processes of one supervisor.
#[derive(Debug, Clone)]
pub(crate) struct Launcher {
    /// Directory of the records.
    pub(crate) records: PathBuf,
    /// Id of this set of records.
    pub(crate) supervisor: String,
    log_dir: PathBuf,
    boot: String,
    cluster: Arc<Mutex<String>>,
}

/// A process that has just been started.
pub(crate) struct Spawned {
    pub(crate) child: Child,
    pub(crate) fd: PidFd,
    pub(crate) record: Record,
}

/// A start that failed.
pub(crate) struct Failed {
    pub(crate) error: HostError,
    /// What is on record now.
    pub(crate) record: Option<Record>,
}

impl Launcher {
    /// Reads the supervisor ID, or generates one.
    pub(crate) fn open(records: PathBuf, log_dir: PathBuf) -> Result<Self, HostError> {
        let boot = khactl_sys::boot::id().map_err(|source| HostError::Kernel {
            what: "the boot id",
            source,
        })?;
        let path = records.join("id");
        let known = files::read_now(&path, ID_BYTES_MAX)?
            .map(|id| String::from_utf8_lossy(&id).trim().to_owned());
        let supervisor = if let Some(id) = known.filter(|id| !id.is_empty()) {
            id
        } else {
            let id = random_id().map_err(HostError::write(&path))?;
            files::write_now(&path, id.as_bytes(), Attributes::mode(0o600))?;
            id
        };
        Ok(Self {
            records,
            supervisor,
            log_dir,
            boot,
            cluster: Arc::default(),
        })
    }

    pub(crate) fn set_cluster(&self, cluster: &str) {
        cluster.clone_into(&mut self.cluster.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn cluster(&self) -> String {
        self.cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Held from recording the intent until the child's exec. The child inherits the lock and exec releases it, so acquiring it proves
    /// that no start is in progress, even by a killed supervisor.
    fn lock_starts(&self) -> Result<File, HostError> {
        let path = self.records.join("start.lock");
        let fail = |error| HostError::write(&path)(error);
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(fail)?;
        flock(&file, FlockOperation::LockExclusive).map_err(|errno| fail(errno.into()))?;
        Ok(file)
    }

    /// Starts a process. On failure, also returns the record of the attempt if the intent was written.
    pub(crate) fn start(
        &self,
        spec: &ProcessSpec<ProcessName>,
        user: Option<&SystemUser>,
        before: Option<Record>,
    ) -> Result<Spawned, Box<Failed>> {
        let (lock, mut record) = match self.record_intent(spec, before.as_ref()) {
            Ok(intent) => intent,
            Err(error) => {
                return Err(Box::new(Failed {
                    error,
                    record: before,
                }));
            }
        };
        match self.spawn(spec, user, &record) {
            Ok((child, fd, start_ticks)) => {
                drop(lock);
                record.pid = fd.pid();
                record.start_ticks = start_ticks;
                record.file = BinaryFile::started(record.pid, &record.program);
                self.store_or_warn(&record);
                Ok(Spawned { child, fd, record })
            }
            Err((error, why)) => {
                let now = khactl_sys::clock::boottime();
                record.record_exit(&ExitReason::NotStarted(why), false, true, now);
                // The error that is reported is the first one.
                let _ = record.store(&self.records);
                Err(Box::new(Failed {
                    error,
                    record: Some(record),
                }))
            }
        }
    }

    /// Takes the start lock and records what is about to be started.
    fn record_intent(
        &self,
        spec: &ProcessSpec<ProcessName>,
        before: Option<&Record>,
    ) -> Result<(File, Record), HostError> {
        let lock = self.lock_starts()?;
        let record = Record {
            name: spec.name,
            cluster: self.cluster(),
            boot: self.boot.clone(),
            start: random_id().map_err(|source| HostError::Kernel {
                what: "random bytes",
                source,
            })?,
            program: spec.program.clone(),
            file: None,
            digest: spec.digest.clone(),
            started_at_ms: millis(khactl_sys::clock::boottime()),
            pid: 0,
            start_ticks: 0,
            exit: None,
            exit_before: before.and_then(|before| before.exit.clone()),
            // Exits under a different spec do not count.
            quick_exits: before
                .filter(|before| before.digest == spec.digest)
                .map_or(0, |before| before.quick_exits),
            unexpected_exits: before.map_or_else(UnexpectedExits::default, |before| {
                before.unexpected_exits.clone()
            }),
        };
        self.store_or_warn(&record);
        Ok((lock, record))
    }

    /// Stores a record and only logs a failure. Processes are also found by their markers, so a full disk need not block or stop
    /// components.
    fn store_or_warn(&self, record: &Record) {
        if let Err(error) = record.store(&self.records) {
            tracing::warn!(component = %record.name, %error, "cannot record the process");
        }
    }

    fn spawn(
        &self,
        spec: &ProcessSpec<ProcessName>,
        user: Option<&SystemUser>,
        record: &Record,
    ) -> Result<(Child, PidFd, u64), (HostError, String)> {
        let component = spec.name.to_string();
        let fail = |source: io::Error| {
            let why = source.to_string();
            (
                HostError::Spawn {
                    component: component.clone(),
                    binary: spec.program.clone(),
                    source,
                },
                why,
            )
        };
        let log_path = logs::path(&self.log_dir, &component);
        // The directory may have been removed to free space.
        let opened = files::ensure_dir_now(&self.log_dir, Attributes::mode(0o755))
            .and_then(|()| logs::open(&log_path, user.map_or(0, |user| user.gid)));
        let log = match opened {
            Ok(log) => log,
            Err(error) => {
                tracing::warn!(%component, %error, "cannot open the log file; the component runs without a log");
                File::options()
                    .write(true)
                    .open("/dev/null")
                    .map_err(fail)?
            }
        };
        let cgroup = self.cgroup(spec.name);
        let mut command = Command::new(&spec.program);
        command
            .args(&spec.args)
            .env_clear()
            .env("PATH", SEARCH_PATH)
            .envs(spec.env.iter().map(|(key, value)| (key, value)))
            .env(tree::COMPONENT, &component)
            .env(tree::CLUSTER, &record.cluster)
            .env(tree::SUPERVISOR, &self.supervisor)
            .env(tree::START, &record.start)
            .env(tree::DIGEST, &record.digest)
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::from(log.try_clone().map_err(fail)?))
            .stderr(Stdio::from(log));
        let confined = spec.name.component();
        detach(
            &mut command,
            confined.and_then(|name| cgroup::prepare(&cgroup, name)),
        );
        let confinement = Confinement {
            user: user.map(|user| (user.uid, user.gid)),
            groups: user
                .map(|user| users::groups_of(&user.name))
                .unwrap_or_default(),
            capabilities: capabilities::kept(user.is_some()),
            files_max: FILES_MAX,
        };
        if confined.is_some() {
            confine(&mut command, confinement);
        }
        let mut child = command.spawn().map_err(|error| {
            cgroup::remove(&cgroup);
            fail(error)
        })?;
        // The child has not been reaped, so its PID cannot have been reused.
        let held = PidFd::open(child.id()).and_then(|fd| {
            let stat = ProcessStat::of(child.id()).ok_or(io::ErrorKind::NotFound)?;
            Ok((fd, stat.start_ticks))
        });
        match held {
            Ok((fd, start_ticks)) => {
                oom::protect(spec.name, &fd);
                if let Some(name) = confined {
                    cgroup::set_autogroup_niceness(child.id(), name, Stage::Starting);
                }
                Ok((child, fd, start_ticks))
            }
            Err(error) => {
                // A process that cannot be monitored must not run.
                let _ = child.kill();
                let _ = child.wait();
                Err(fail(error))
            }
        }
    }

    /// Returns the component's process tree for the current cluster.
    pub(crate) fn tree(&self, name: ProcessName) -> ProcessTree {
        ProcessTree::new(name, self.supervisor.clone(), self.cluster())
    }

    /// Kills everything in a component's cgroup, including processes that left its session and cleared their environment.
    pub(crate) fn kill_cgroup(&self, name: ProcessName) {
        cgroup::kill(&self.cgroup(name));
    }

    /// Gives process `pid` its full CPU weight.
    pub(crate) fn raise_weight(&self, name: ComponentName, pid: u32) {
        cgroup::set_weights(&self.cgroup(name.into()), name, Stage::Serving);
        cgroup::set_autogroup_niceness(pid, name, Stage::Serving);
    }

    pub(crate) fn remove_cgroups(&self) {
        for name in ComponentName::ALL {
            cgroup::remove(&self.cgroup(name.into()));
        }
        cgroup::remove_parent();
    }

    fn cgroup(&self, name: ProcessName) -> String {
        // Several supervisors' processes may be on one machine (hosts in network namespaces).
        format!(
            "{name}-{}",
            self.supervisor.get(..8).unwrap_or(&self.supervisor)
        )
    }

    /// Loads a component's record, and opens its process if that still runs and belongs to this cluster.
    pub(crate) fn adopt(
        &self,
        name: ProcessName,
    ) -> Result<(Option<Record>, Option<PidFd>), HostError> {
        let _lock = self.lock_starts()?;
        let listed = |source| HostError::Kernel {
            what: "the list of processes",
            source,
        };
        let tree = self.tree(name);
        let mut record = Record::load(&self.records, name)?;
        if let Some(known) = &mut record
            && known.exit.is_none()
            && known.boot == self.boot
            && known.pid != 0
            && let Some(fd) = open_recorded(known.pid, known.start_ticks).map_err(listed)?
        {
            if tree.matches_cluster(&known.cluster) {
                verify_binary(known, &fd);
                return Ok((record, Some(fd)));
            }
            warn_foreign(name, fd.pid(), &known.cluster);
            // The other cluster's record stays on disk until the next start overwrites it.
            record = None;
        }
        // Descendants inherit the markers, but are not session leaders.
        let leads = |found: &Marked| found.stat.session == found.fd.pid();
        let mut marked = tree.marked().map_err(listed)?;
        // If the previous supervisor died during a start, the child's markers may not be visible yet.
        let is_open =
            |known: &Record| known.pid == 0 && known.exit.is_none() && known.boot == self.boot;
        if record.as_ref().is_some_and(is_open) {
            let until = khactl_sys::clock::monotonic() + MARKER_TIMEOUT;
            while !marked.iter().any(leads) && khactl_sys::clock::monotonic() < until {
                std::thread::sleep(MARKER_POLL_INTERVAL);
                marked = tree.marked().map_err(listed)?;
            }
        }
        if let Some(found) = marked.into_iter().find(leads) {
            let mut known = match record {
                Some(record) if record.start == found.start => record,
                _ => self.unrecorded(name, &found),
            };
            known.pid = found.fd.pid();
            known.start_ticks = found.stat.start_ticks;
            known.exit = None;
            verify_binary(&mut known, &found.fd);
            self.store_or_warn(&known);
            return Ok((Some(known), Some(found.fd)));
        }
        for found in tree.foreign().map_err(listed)? {
            if leads(&found) {
                warn_foreign(name, found.fd.pid(), &found.cluster);
            }
        }
        if let Some(record) = &mut record {
            self.record_missing(record);
        }
        Ok((record, None))
    }

    /// Builds a record for a process whose record was lost or never written.
    fn unrecorded(&self, name: ProcessName, found: &Marked) -> Record {
        Record {
            name,
            cluster: found.cluster.clone(),
            boot: self.boot.clone(),
            start: found.start.clone(),
            program: BinaryFile::name(found.fd.pid()),
            file: None,
            digest: found.digest.clone(),
            started_at_ms: millis(khactl_sys::clock::boottime()),
            pid: found.fd.pid(),
            start_ticks: found.stat.start_ticks,
            exit: None,
            exit_before: None,
            quick_exits: 0,
            unexpected_exits: UnexpectedExits::default(),
        }
    }

    /// Records the exit of a process that was not found.
    fn record_missing(&self, record: &mut Record) {
        let now = khactl_sys::clock::boottime();
        if record.boot != self.boot {
            // Timestamps from another boot are meaningless, and a reboot is not a component failure.
            record.boot.clone_from(&self.boot);
            record.started_at_ms = 0;
            record.record_exit(&ExitReason::HostRestarted, true, false, now);
        } else if record.exit.is_none() {
            record.record_exit(&ExitReason::Unknown, false, false, now);
        } else {
            return;
        }
        self.store_or_warn(record);
    }
}

/// Warns about a process that was started for another cluster. It keeps running, because either the records or its marker could be
/// wrong.
fn warn_foreign(name: ProcessName, pid: u32, cluster: &str) {
    tracing::warn!(
        component = %name,
        pid,
        of_cluster = cluster,
        "a component of another cluster is running on this host and is left alone; stop it if it is not needed"
    );
}

/// Clears the digest if the process runs a different binary than it was started from, so that the next `ensure` replaces it gracefully.
fn verify_binary(record: &mut Record, fd: &PidFd) {
    let pid = fd.pid();
    let Some(started) = record.file else {
        record.file = BinaryFile::started(pid, &record.program);
        return;
    };
    let differs = BinaryFile::of(pid).is_some_and(|runs| runs != started);
    // If the process has exited, its PID may have been reused.
    if differs && fd.has_exited().is_ok_and(|ended| !ended) {
        tracing::warn!(
            component = %record.name,
            pid,
            started_from = %record.program.display(),
            runs = %BinaryFile::name(pid).display(),
            "the process is running a different binary than it was started from; replacing it"
        );
        record.digest.clear();
    }
}

fn random_id() -> io::Result<String> {
    Ok(hex::encode(khactl_sys::entropy::bytes::<16>()?))
}
