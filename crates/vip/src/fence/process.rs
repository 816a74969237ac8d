//! A pidfd for a fenced process, verified against PID reuse.

use std::io;

use khactl_sys::pidfd::PidFd;
use khactl_sys::process_stat::ProcessStat;
use rustix::process::Signal;

use super::Order;

/// Names a process of this boot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId {
    /// May be reused after the process exits.
    pub pid: u32,
    /// Clock ticks between boot and its start.
    pub start_ticks: u64,
}

/// A descriptor of exactly that process.
#[derive(Debug)]
pub(crate) struct FencedProcess {
    pub(crate) id: ProcessId,
    pub(crate) order: Order,
    descriptor: PidFd,
}

impl FencedProcess {
    /// Returns `None` if the process has exited, even if its PID was reused.
    pub(crate) fn open(id: ProcessId) -> io::Result<Option<Self>> {
        let descriptor = match PidFd::open(id.pid) {
            Ok(descriptor) => descriptor,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        // Check the start time after opening, so that a match proves that the descriptor refers to this process.
        let matches =
            ProcessStat::of(id.pid).is_some_and(|stat| stat.start_ticks == id.start_ticks);
        Ok(matches.then_some(Self {
            id,
            order: Order::default(),
            descriptor,
        }))
    }

    /// Sends SIGSTOP. Returns false if the process may keep running.
    pub(crate) fn stop(&self) -> bool {
        self.descriptor.send(Signal::STOP).is_ok()
    }

    /// Sends SIGCONT. If that fails, the process fails its liveness probe and is restarted.
    pub(crate) fn resume(&self) {
        let _ = self.descriptor.send(Signal::CONT);
    }

    /// Sends SIGKILL without blocking or allocating. Returns true if the process has exited or is about to.
    pub(crate) fn kill(&self) -> bool {
        self.descriptor.send(Signal::KILL).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};

    use super::*;

    fn sleeper() -> (Child, ProcessId) {
        let child = Command::new("sleep").arg("60").spawn().expect("starts");
        let id = ProcessId {
            pid: child.id(),
            start_ticks: ProcessStat::of(child.id()).expect("runs").start_ticks,
        };
        (child, id)
    }

    #[test]
    fn the_identified_process_is_killed() {
        let (mut child, id) = sleeper();
        let process = FencedProcess::open(id).expect("opens").expect("runs");
        assert!(process.kill());
        assert!(!child.wait().expect("waited for").success());
        assert!(process.kill(), "one that has ended needs no more");
        assert!(FencedProcess::open(id).expect("looks").is_none());
    }

    #[test]
    fn a_reused_pid_does_not_match() {
        let (mut child, id) = sleeper();
        let earlier = ProcessId {
            start_ticks: id.start_ticks - 1,
            ..id
        };
        assert!(FencedProcess::open(earlier).expect("looks").is_none());
        child.kill().expect("killed");
        child.wait().expect("waited for");
    }
}
