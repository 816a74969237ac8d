//! A process handle that, unlike a PID, can never refer to another process.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// A process descriptor (`pidfd_open(2)`), readable once the process has exited.
#[derive(Debug)]
pub struct PidFd {
    fd: OwnedFd,
    pid: u32,
}

/// The first version of `struct pidfd_info` (`linux/pidfd.h`).
#[repr(C)]
#[derive(Debug, Default)]
struct Info {
    /// The requested fields on input, and the valid fields on output.
    mask: u64,
    cgroup: u64,
    ids: [u32; 11],
    /// In the format of wait(2).
    exit_code: i32,
}

/// `PIDFD_INFO_EXIT`
const INFO_EXIT: u64 = 1 << 3;
/// `PIDFD_GET_INFO`
const GET_INFO: Opcode = opcode::read_write::<Info>(0xFF, 11);

impl PidFd {
    /// Opens the process that currently has `pid`. Fails with `NotFound` if there is none.
    ///
    /// The caller has to compare the start time *after* this, to be sure which process it got.
    pub fn open(pid: u32) -> io::Result<Self> {
        let number = i32::try_from(pid)
            .ok()
            .and_then(Pid::from_raw)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "not a process id"))?;
        match pidfd_open(number, PidfdFlags::NONBLOCK) {
            Ok(fd) => Ok(Self { fd, pid }),
            // Some kernels return EINVAL for an ID that is only in use by a thread, process group or session.
            Err(rustix::io::Errno::SRCH | rustix::io::Errno::INVAL) => {
                Err(io::ErrorKind::NotFound.into())
            }
            Err(errno) => Err(errno.into()),
        }
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Duplicates the descriptor, for waiting elsewhere.
    pub fn descriptor(&self) -> io::Result<OwnedFd> {
        self.fd.try_clone()
    }

    /// Returns `false` if the process no longer exists.
    pub fn send(&self, signal: Signal) -> io::Result<bool> {
        match pidfd_send_signal(&self.fd, signal) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::SRCH) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Whether the process has exited (it may still be a zombie).
    pub fn has_exited(&self) -> io::Result<bool> {
        self.wait(Duration::ZERO)
    }

    /// Waits up to `timeout` for the process to exit. Returns true if it has.
    pub fn wait(&self, timeout: Duration) -> io::Result<bool> {
        self.poll(PollFlags::IN, timeout)
    }

    /// The exit status of a process that need not be our child. It is available once the parent has reaped the process, which this
    /// waits up to `timeout` for. Returns `None` on timeout, and before Linux 6.15.
    pub fn exit_status(&self, timeout: Duration) -> Option<ExitStatus> {
        if let Some(status) = self.query_exit_status().ok()? {
            return Some(status);
        }
        // Reaping raises POLLHUP, which is reported without being requested.
        self.poll(PollFlags::empty(), timeout).ok()?;
        self.query_exit_status().ok()?
    }

    fn query_exit_status(&self) -> rustix::io::Result<Option<ExitStatus>> {
        let mut info = Info {
            mask: INFO_EXIT,
            ..Info::default()
        };
        // SAFETY: the opcode is that of this structure and holds its size, beyond which the kernel writes nothing.
        unsafe { ioctl(&self.fd, Updater::<GET_INFO, Info>::new(&mut info)) }?;
        let reported = info.mask & INFO_EXIT != 0;
        Ok(reported.then(|| ExitStatus::from_raw(info.exit_code)))
    }

    fn poll(&self, flags: PollFlags, timeout: Duration) -> io::Result<bool> {
        let mut fds = [PollFd::new(&self.fd, flags)];
        let timeout = Timespec::try_from(timeout)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "timeout too long"))?;
        loop {
            match poll(&mut fds, Some(&timeout)) {
                Ok(ready) => return Ok(ready > 0),
                Err(rustix::io::Errno::INTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }
}

impl AsFd for PidFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl AsRawFd for PidFd {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn pidfd_distinguishes_a_running_process_from_an_exited_one() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let fd = PidFd::open(child.id()).unwrap();
        assert!(!fd.has_exited().unwrap());
        assert!(fd.send(Signal::KILL).unwrap());
        assert!(fd.wait(Duration::from_secs(10)).unwrap());
        child.wait().unwrap();
        assert!(!fd.send(Signal::KILL).unwrap(), "reaped: nothing to signal");
    }

    #[test]
    fn the_exit_status_is_available_once_the_process_is_reaped() {
        let mut child = Command::new("sh").args(["-c", "exit 7"]).spawn().unwrap();
        let fd = PidFd::open(child.id()).unwrap();
        assert!(fd.wait(Duration::from_secs(10)).unwrap());
        assert_eq!(fd.exit_status(Duration::ZERO), None);
        let status = child.wait().unwrap();
        // Older kernels report the status only to the parent.
        let reported = fd.exit_status(Duration::from_secs(10));
        assert!(
            reported.is_none_or(|reported| reported == status),
            "{reported:?}"
        );
    }

    #[test]
    fn no_process_is_not_found() {
        // Above the kernel's largest possible pid (2^22).
        let error = PidFd::open(1 << 23).unwrap_err();
        assert!(matches!(
            error.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::InvalidInput
        ));
        assert!(PidFd::open(0).is_err());
    }
}
