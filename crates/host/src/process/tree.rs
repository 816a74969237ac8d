//! A component's process and its descendants, found in /proc and referenced by pidfds.

use std::io;
use std::time::Duration;

use khactl_sys::pidfd::PidFd;
use khactl_sys::process_stat::ProcessStat;
use rustix::process::Signal;

use super::ProcessName;
use crate::procfs;

/// Marks a child with its component.
pub(crate) const COMPONENT: &str = "KHACTL_COMPONENT";
/// Marks a child with its cluster. Other clusters' processes are left alone.
pub(crate) const CLUSTER: &str = "KHACTL_CLUSTER";
/// Marks a child with its supervisor's ID, because hosts that are network namespaces share one /proc.
pub(crate) const SUPERVISOR: &str = "KHACTL_SUPERVISOR";
/// Marks a child with a unique ID for this start.
pub(crate) const START: &str = "KHACTL_START";
/// Marks a child with its spec digest, because a full disk may prevent writing the record.
pub(crate) const DIGEST: &str = "KHACTL_DIGEST";

/// A process with khactl's environment markers.
#[derive(Debug)]
pub(crate) struct Marked {
    pub(crate) fd: PidFd,
    pub(crate) stat: ProcessStat,
    /// The ID of the start that created it.
    pub(crate) start: String,
    /// The cluster it was started for.
    pub(crate) cluster: String,
    /// The digest of its binary and arguments; empty if an older khad started it.
    pub(crate) digest: String,
}

/// The processes that belong to one component of one supervisor and one cluster.
#[derive(Debug, Clone)]
pub(crate) struct ProcessTree {
    component: String,
    supervisor: String,
    /// Empty: any.
    cluster: String,
    /// False: the tree is only the supervised process itself.
    descendants: bool,
}

impl ProcessTree {
    pub(crate) fn new(name: ProcessName, supervisor: String, cluster: String) -> Self {
        Self {
            component: name.to_string(),
            supervisor,
            cluster,
            descendants: name.component().is_some(),
        }
    }

    pub(crate) fn with_descendants(self) -> Self {
        Self {
            descendants: true,
            ..self
        }
    }

    /// Whether processes started for `cluster` belong to this tree.
    pub(crate) fn matches_cluster(&self, cluster: &str) -> bool {
        self.cluster.is_empty() || self.cluster == cluster
    }

    /// Returns all live processes with matching markers: the component and the descendants that inherited its environment.
    pub(crate) fn marked(&self) -> io::Result<Vec<Marked>> {
        let mut found = self.of_every_cluster()?;
        found.retain(|marked| self.matches_cluster(&marked.cluster));
        Ok(found)
    }

    /// Returns the processes that the same supervisor started for another cluster.
    pub(crate) fn foreign(&self) -> io::Result<Vec<Marked>> {
        let mut found = self.of_every_cluster()?;
        found.retain(|marked| !self.matches_cluster(&marked.cluster));
        Ok(found)
    }

    fn of_every_cluster(&self) -> io::Result<Vec<Marked>> {
        let mut found = Vec::new();
        let own = procfs::pid_namespace("self");
        for pid in procfs::pids()? {
            // Skip containers, which never run components. Reading a process's environment needs its memory lock, and can block forever
            // on a dead file system.
            if procfs::pid_namespace(&pid.to_string()) != own {
                continue;
            }
            // A descendant that has made itself a daemon leads a session too, so the name must match.
            let is_main = |stat: ProcessStat| stat.session == pid && stat.name == self.component;
            if !self.descendants && !ProcessStat::of(pid).is_some_and(is_main) {
                continue;
            }
            let environment = procfs::environment(pid);
            let value = |key: &str| {
                environment
                    .iter()
                    .find(|(k, _)| k == key)
                    .map_or("", |(_, value)| value.as_str())
            };
            if value(COMPONENT) != self.component || value(SUPERVISOR) != self.supervisor {
                continue;
            }
            let Some((fd, stat)) = open_live(pid)? else {
                continue;
            };
            // Reread after opening the pidfd, in case the PID was reused.
            if procfs::environment(pid) != environment {
                continue;
            }
            found.push(Marked {
                fd,
                stat,
                start: value(START).to_owned(),
                cluster: value(CLUSTER).to_owned(),
                digest: value(DIGEST).to_owned(),
            });
        }
        Ok(found)
    }

    /// Returns `leader`, the rest of its session, and all marked processes, each once: at a second SIGTERM, a Kubernetes component
    /// exits without finishing its requests.
    fn all(&self, leader: Option<&PidFd>) -> io::Result<Vec<PidFd>> {
        let mut found: Vec<PidFd> = self.marked()?.into_iter().map(|marked| marked.fd).collect();
        let Some(leader) = leader else {
            return Ok(found);
        };
        let mut session = Vec::new();
        for pid in procfs::pids()? {
            if (self.descendants || pid == leader.pid())
                && ProcessStat::of(pid).is_some_and(|stat| stat.session == leader.pid())
                && let Some((fd, stat)) = open_live(pid)?
                && stat.session == leader.pid()
            {
                session.push(fd);
            }
        }
        // The session ID is only safe from reuse while the leader is alive.
        if !leader.has_exited()? {
            found.retain(|marked| session.iter().all(|fd| fd.pid() != marked.pid()));
            found.extend(session);
        }
        Ok(found)
    }

    /// Signals all processes and returns them.
    pub(crate) fn signal(&self, leader: Option<&PidFd>, signal: Signal) -> io::Result<Vec<PidFd>> {
        let all = self.all(leader)?;
        for fd in &all {
            fd.send(signal)?;
        }
        Ok(all)
    }

    /// Kills all processes, including `known`, and waits for them to exit. Repeats to catch new children. Returns the PID of a process
    /// that is still alive after `deadline`.
    pub(crate) fn kill(
        &self,
        leader: Option<&PidFd>,
        mut known: Vec<PidFd>,
        deadline: Duration,
    ) -> io::Result<Option<u32>> {
        let until = khactl_sys::clock::monotonic() + deadline;
        loop {
            known.extend(self.signal(leader, Signal::KILL)?);
            let mut left = None;
            for fd in &known {
                fd.send(Signal::KILL)?;
            }
            for fd in &known {
                let time = until.saturating_sub(khactl_sys::clock::monotonic());
                if !fd.wait(time)? {
                    left = Some(fd.pid());
                }
            }
            if left.is_some() || known.is_empty() {
                return Ok(left);
            }
            known.clear();
        }
    }
}

/// Opens a pidfd if the process is alive. Errors are propagated, so that running out of descriptors is not mistaken for an exit.
fn open_live(pid: u32) -> io::Result<Option<(PidFd, ProcessStat)>> {
    let fd = match PidFd::open(pid) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    // Read the stat after opening the pidfd, then check that the process is alive. That proves that both refer to the same process.
    let Some(stat) = ProcessStat::of(pid) else {
        return Ok(None);
    };
    let alive = stat.is_alive() && !fd.has_exited()?;
    Ok(alive.then_some((fd, stat)))
}

/// Opens a pidfd for a recorded process. The start time must match, to rule out PID reuse.
pub(crate) fn open_recorded(pid: u32, start_ticks: u64) -> io::Result<Option<PidFd>> {
    let held = open_live(pid)?.filter(|(_, stat)| stat.start_ticks == start_ticks);
    Ok(held.map(|(fd, _)| fd))
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_model::component::ComponentName;
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    #[test]
    fn a_reused_pid_is_not_mistaken_for_the_recorded_process() {
        let pid = std::process::id();
        let ticks = ProcessStat::of(pid).unwrap().start_ticks;
        assert!(open_recorded(pid, ticks).unwrap().is_some());
        assert!(open_recorded(pid, ticks + 1).unwrap().is_none());
    }

    #[test]
    fn a_marked_session_leader_is_signaled_once() {
        let tag = format!("{:016x}", khactl_sys::entropy::seed().unwrap());
        let mut child = Command::new("setsid")
            .args(["sleep", "600"])
            .env(COMPONENT, "etcd")
            .env(SUPERVISOR, &tag)
            .spawn()
            .unwrap();
        let tree = ProcessTree::new(ComponentName::Etcd.into(), tag, String::new());
        let deadline = khactl_sys::clock::monotonic() + Duration::from_secs(20);
        let sleeps = |marked: &Marked| marked.stat.name == "sleep";
        while !tree.marked().unwrap().iter().any(sleeps) {
            assert!(khactl_sys::clock::monotonic() < deadline, "no process");
            std::thread::yield_now();
        }
        let leader = PidFd::open(child.id()).unwrap();
        let signaled = tree.signal(Some(&leader), Signal::TERM).unwrap();
        child.wait().unwrap();
        assert_eq!(
            signaled.iter().map(PidFd::pid).collect::<Vec<_>>(),
            [child.id()]
        );
    }

    #[test]
    fn marked_grandchildren_are_killed_and_other_supervisors_processes_are_not() {
        let tag = format!("{:016x}", khactl_sys::entropy::seed().unwrap());
        let start = |supervisor: &str| {
            let mut command = Command::new("sh");
            command
                .args(["-c", "sleep 600 & sleep 600 & wait"])
                .env(COMPONENT, "etcd")
                .env(SUPERVISOR, supervisor)
                .stdin(Stdio::null())
                .process_group(0);
            command.spawn().unwrap()
        };
        let mut ours = start(&tag);
        let mut other = start("someone-else");
        let tree = ProcessTree::new(ComponentName::Etcd.into(), tag, String::new());
        // The shell needs a moment to start its children.
        let deadline = khactl_sys::clock::monotonic() + Duration::from_secs(20);
        while tree.marked().unwrap().len() < 3 {
            assert!(
                khactl_sys::clock::monotonic() < deadline,
                "the shell started nothing"
            );
            std::thread::yield_now();
        }
        assert_eq!(
            tree.kill(None, Vec::new(), Duration::from_secs(20))
                .unwrap(),
            None
        );
        assert!(tree.marked().unwrap().is_empty());
        ours.wait().unwrap();
        assert!(other.try_wait().unwrap().is_none(), "the other one goes on");
        let others = ProcessTree::new(
            ComponentName::Etcd.into(),
            "someone-else".to_owned(),
            String::new(),
        );
        others
            .kill(None, Vec::new(), Duration::from_secs(20))
            .unwrap();
        other.wait().unwrap();
    }
}
