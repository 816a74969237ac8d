//! Being scheduled at once and never waiting for a page: asked for, and told honestly if refused.

use std::io;

use crate::realtime_group;
use rustix::mm::{MlockAllFlags, mlockall};

/// What the kernel answered to a request that a host may not permit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Permit {
    /// In force.
    Granted,
    /// Not permitted on this host; the text says by what, for `preflight` and `status`.
    Refused(String),
}

impl Permit {
    /// Whether it is in force.
    pub fn is_granted(&self) -> bool {
        matches!(self, Self::Granted)
    }
}

/// Whom a thread's real-time priority goes to besides itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Heirs {
    /// Nobody: what it starts has ordinary priority.
    None,
    /// The threads and processes that it starts.
    Started,
}

/// Puts the calling thread under `SCHED_FIFO` with `priority` (1–99), and nothing that it starts.
///
/// On kernels with real-time group scheduling it also needs `cpu.rt_runtime_us` in the thread's cpu cgroup, without which
/// the kernel answers EPERM even to root; then the group is given some, if this process may.
pub fn fifo_thread(priority: i32) -> Permit {
    fifo(priority, Heirs::None)
}

/// The same, and the threads and processes that it starts have that priority too: for a program that must not wait for the
/// processor before it could ask for it.
pub fn fifo_thread_and_started(priority: i32) -> Permit {
    fifo(priority, Heirs::Started)
}

/// Runs a few microseconds of `work` on a thread of ordinary priority, and lets no other such thread have its processor meanwhile,
/// not even one that it wakes. Where real-time priority is not permitted, it runs like anything else.
pub fn uninterrupted<T>(work: impl FnOnce() -> T) -> T {
    let raised = set_fifo(1, Heirs::None).is_ok();
    let result = work();
    if raised {
        // Every thread may step down. The flag stays, since clearing it takes a privilege.
        let _ = set_scheduler(libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK, 0);
    }
    result
}

fn fifo(priority: i32, heirs: Heirs) -> Permit {
    let mut refusal = match set_fifo(priority, heirs) {
        Ok(()) => return Permit::Granted,
        Err(refusal) => refusal,
    };
    let mut group = String::new();
    if refusal.kind() == io::ErrorKind::PermissionDenied {
        match realtime_group::grant() {
            Ok(()) => match set_fifo(priority, heirs) {
                Ok(()) => return Permit::Granted,
                Err(again) => refusal = again,
            },
            Err(error) => group = format!(", which cannot be set: {error}"),
        }
    }
    Permit::Refused(format!(
        "SCHED_FIFO priority {priority}: {refusal}; it needs CAP_SYS_NICE and cpu.rt_runtime_us in the process's cpu cgroup{group}"
    ))
}

fn set_fifo(priority: i32, heirs: Heirs) -> io::Result<()> {
    let policy = match heirs {
        Heirs::None => libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK,
        Heirs::Started => libc::SCHED_FIFO,
    };
    set_scheduler(policy, priority)
}

fn set_scheduler(policy: libc::c_int, priority: i32) -> io::Result<()> {
    // SAFETY: `sched_param` is plain data for which all zeroes is valid.
    let mut param: libc::sched_param = unsafe { std::mem::zeroed() };
    param.sched_priority = priority;
    // SAFETY: `param` lives through the call; pid 0 means the calling thread.
    let answer = unsafe { libc::sched_setscheduler(0, policy, &raw const param) };
    if answer == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Locks every page into memory as it is first touched (`mlockall` with `MCL_ONFAULT`, without
/// which every thread's whole stack would be made resident), and the program and its libraries at once: what runs for the first
/// time in an emergency must not wait for a disk that may be what fails.
pub fn lock_memory() -> Permit {
    let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    match mlockall(flags)
        .map_err(io::Error::from)
        .and_then(|()| lock_program())
    {
        Ok(()) => Permit::Granted,
        Err(error) => Permit::Refused(format!(
            "mlockall: {error}; it needs CAP_IPC_LOCK or a larger RLIMIT_MEMLOCK"
        )),
    }
}

/// Reads everything that is mapped from files, and keeps it.
fn lock_program() -> io::Result<()> {
    let maps = std::fs::read_to_string("/proc/self/maps")?;
    for (start, end) in maps.lines().filter_map(of_file) {
        let start = std::ptr::without_provenance_mut(start);
        // SAFETY: `mlock` changes nothing that the program could see, and refuses what is not mapped.
        unsafe { rustix::mm::mlock(start, end - start.addr()) }?;
    }
    Ok(())
}

/// Start and end of a mapping that can be read and comes from a file, out of its line in `/proc/self/maps` (proc(5)).
fn of_file(line: &str) -> Option<(usize, usize)> {
    let mut words = line.split_ascii_whitespace();
    let (start, end) = words.next()?.split_once('-')?;
    let readable = words.next()?.starts_with('r');
    let path = words.nth(3)?;
    let address = |text| usize::from_str_radix(text, 16).ok();
    (readable && path.starts_with('/')).then_some((address(start)?, address(end)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_impossible_priority_is_refused_with_its_reason() {
        let Permit::Refused(reason) = fifo_thread(1000) else {
            panic!("priority 1000 does not exist");
        };
        assert!(reason.contains("SCHED_FIFO priority 1000"), "{reason}");
    }

    #[test]
    fn what_is_mapped_from_files_is_told_from_the_rest() {
        let program = "5581-55a0 r-xp 00001000 fe:00 1234    /usr/bin/khavip";
        assert_eq!(of_file(program), Some((0x5581, 0x55a0)));
        for other in [
            "7f00-7f10 rw-p 00000000 00:00 0 ",
            "7ffc-7ffd rw-p 00000000 00:00 0                  [stack]",
            "7f10-7f20 ---p 00001000 fe:00 1234               /usr/lib/libc.so.6",
            "",
        ] {
            assert_eq!(of_file(other), None, "{other}");
        }
    }

    #[test]
    fn a_thread_under_fifo_is_reported_by_the_kernel() {
        // Which answer comes depends on the host; that the kernel agrees with it does not.
        std::thread::spawn(|| {
            let permit = fifo_thread(1);
            // SAFETY: takes a number and returns one.
            let class = unsafe { libc::sched_getscheduler(0) } & !libc::SCHED_RESET_ON_FORK;
            assert_eq!(permit.is_granted(), class == libc::SCHED_FIFO);
        })
        .join()
        .unwrap();
    }
}
