//! Drops a child's privileges between fork and exec, where only system calls are allowed: switches the user, permanently drops unneeded
//! capabilities, and sets no_new_privs.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

/// Capability sets have 64 bits.
const CAPABILITIES_MAX: libc::c_ulong = 64;

/// A child's identity and limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confinement {
    /// The UID and GID to switch to, without capabilities. `None` keeps the parent's.
    pub user: Option<(u32, u32)>,
    /// The supplementary groups of that user. It gets no others.
    pub groups: Vec<u32>,
    /// The bounding set: the capabilities that a root child keeps. File capabilities and setuid bits cannot restore others.
    pub capabilities: CapabilitySet,
    /// The soft and hard limit on open files, capped at what the kernel allows.
    pub files_max: u64,
}

/// Confines the child of `command`. Do not set a user on `command` itself: the standard library changes it before
/// anything could be given up.
///
/// The child is not started if it cannot become that user. That a limit or the bounding set cannot be changed (the
/// parent is not root) is no error.
pub fn confine(command: &mut Command, confinement: Confinement) {
    let act = move || {
        let limit = libc::rlimit {
            rlim_cur: confinement.files_max,
            rlim_max: confinement.files_max,
        };
        // SAFETY: the kernel reads the structure, which lives until the call has returned.
        if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) } == -1 {
            // Without CAP_SYS_RESOURCE as many as the inherited hard limit allows.
            let mut inherited = limit;
            // SAFETY: the kernel writes into the structure, which lives until the call has returned.
            unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut inherited) };
            inherited.rlim_cur = inherited.rlim_max.min(confinement.files_max);
            // SAFETY: as above. Refused, the limit stays as it was inherited.
            unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const inherited) };
        }
        for capability in 0..CAPABILITIES_MAX {
            if (confinement.capabilities.bits() >> capability) & 1 == 0 {
                // SAFETY: takes numbers only. It fails beyond the last capability, and without CAP_SETPCAP.
                unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) };
            }
        }
        // Inheritable capabilities bypass the bounding set. The others are dropped at exec, and may be needed until then to access the
        // binary or to switch the user.
        if let Ok(mut sets) = capabilities(None) {
            sets.inheritable &= confinement.capabilities;
            let _stays = set_capabilities(None, sets);
        }
        if let Some((user, group)) = confinement.user {
            switch_user(user, group, &confinement.groups)?;
        }
        // SAFETY: takes numbers only. Every kernel since 3.5 has it.
        if unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) } == -1 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    };
    // SAFETY: the closure makes system calls and, on failure, an `io::Error` from an errno, which does not allocate;
    // all of that is async-signal-safe.
    unsafe { command.pre_exec(act) };
}

/// The child of `command` runs as that user, with these supplementary groups. Do not set a user on `command` itself. As with the
/// standard library, a parent that is not root keeps its own groups.
pub fn run_as(command: &mut Command, user: u32, group: u32, groups: Vec<u32>) {
    if rustix::process::geteuid().is_root() {
        // SAFETY: as in `confine`.
        unsafe { command.pre_exec(move || switch_user(user, group, &groups)) };
    } else {
        command.uid(user).gid(group);
    }
}

/// Between fork and exec only.
fn switch_user(user: u32, group: u32, groups: &[u32]) -> io::Result<()> {
    // SAFETY: the kernel reads `groups.len()` IDs from the slice. The child is single-threaded, so libc signals no other thread.
    if unsafe { libc::setgroups(groups.len(), groups.as_ptr()) } == -1 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: takes numbers only.
    if unsafe { libc::setgid(group) } == -1 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: takes a number only. Must come last, because the calls above need root.
    if unsafe { libc::setuid(user) } == -1 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// The child of `command` gains no privileges, and is killed when the thread that starts it exits. A user may be set on `command`.
pub fn subordinate(command: &mut Command) {
    let parent = rustix::process::getpid();
    let act = move || {
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
        // The parent may have died before that.
        if rustix::process::getppid() != Some(parent) {
            return Err(rustix::io::Errno::SRCH.into());
        }
        Ok(rustix::thread::set_no_new_privs(true)?)
    };
    // SAFETY: as in `confine`.
    unsafe { command.pre_exec(act) };
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Stdio;

    #[test]
    fn confined_child_gets_no_new_privileges_and_has_its_limit() {
        let mut command = Command::new("sh");
        command
            .args(["-c", "grep NoNewPrivs /proc/self/status; ulimit -n"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        confine(
            &mut command,
            Confinement {
                user: None,
                groups: Vec::new(),
                capabilities: CapabilitySet::empty(),
                files_max: 100,
            },
        );
        let output = command.spawn().unwrap().wait_with_output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(
            text.split_whitespace().collect::<Vec<_>>(),
            ["NoNewPrivs:", "1", "100"]
        );
    }
}
