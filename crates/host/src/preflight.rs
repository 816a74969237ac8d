//! Gathers facts about a host and its connectivity before it runs a control plane. Writes nothing but one temporary file.
//! `khactl_plan::preflight` validates the facts.

mod bgp;
mod cgroups;
mod clock;
mod disk_sync;
mod echo;
mod firewalld;
mod leftovers;
mod names;
mod paths;
mod swap;
mod users;

use khactl_model::preflight::{CgroupFacts, ClockFacts, Leftovers, SwapArea, UserFacts};
use std::env;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

pub use bgp::has_bgp_session;
pub use disk_sync::disk_sync;
pub use names::names;
pub use paths::{PathTarget, accepts, path};

use crate::offload::offload;
use crate::procfs;

/// The read limit for third-party files.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Facts gathered from a machine's files and processes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineFacts {
    /// The kernel's release.
    pub kernel: String,
    /// The cgroup support available to components.
    pub cgroups: CgroupFacts,
    pub swap: Vec<SwapArea>,
    /// Time synchronization status.
    pub clock: ClockFacts,
    /// Remains of other cluster software.
    pub leftovers: Leftovers,
    /// The components' accounts.
    pub users: UserFacts,
    /// firewalld runs, and none of its permanent zones names the agent's service or port.
    pub firewalld_closed: bool,
}

/// Inspects the file system rooted at `machine`, which is `/` except in tests. Process and kernel facts always come from the real host.
pub async fn inspect(machine: PathBuf) -> MachineFacts {
    offload(move || MachineFacts {
        kernel: kernel_release(),
        cgroups: cgroups::facts(&machine),
        swap: swap::areas(&machine),
        clock: clock::facts(&machine, &procfs::names()),
        leftovers: leftovers::facts(&machine, &procfs::names_in_own_network()),
        firewalld_closed: procfs::names_in_own_network().contains("firewalld")
            && !firewalld::names_agent(&machine),
        users: users::facts(&machine, &env::var_os("PATH").unwrap_or_default()),
    })
    .await
}

fn kernel_release() -> String {
    rustix::system::uname()
        .release()
        .to_string_lossy()
        .into_owned()
}

/// Converts `path` to an absolute path within `machine`.
fn display_path(machine: &Path, path: &Path) -> String {
    let below = path.strip_prefix(machine).unwrap_or(path);
    Path::new("/").join(below).display().to_string()
}

/// The files of a directory, by name; none if it is not there.
fn files_of(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.sort();
    files
}

/// Reads a text file up to a limit that no config file exceeds. Empty if the file is missing.
fn text_of(file: &Path) -> String {
    let mut bytes = Vec::new();
    if let Ok(file) = fs::File::open(file) {
        // On error, use what was read so far.
        let _ = file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_empty_machine_reports_only_the_kernel() {
        let machine = tempfile::tempdir().unwrap();
        let seen = inspect(machine.path().to_owned()).await;
        assert_eq!(seen.cgroups, CgroupFacts::default());
        assert!(seen.swap.is_empty());
        assert_eq!(seen.clock.chrony_slew_ppm, None);
        assert!(seen.leftovers.static_pods.is_empty());
        assert!(seen.kernel.starts_with(|c: char| c.is_ascii_digit()));
    }
}
