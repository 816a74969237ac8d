//! The packages under test, those of the released version, and those that `make package` made.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use crate::binaries::cache;
use crate::hosts::repository;
use crate::running::Running;
use crate::versions::Version;

const BUILD: Duration = Duration::from_mins(3);

/// The output of `packaging/build` for one set of binaries.
#[derive(Debug, Clone)]
pub struct Packages {
    /// `khactl_VERSION_ARCH.deb`
    pub deb: PathBuf,
    /// `khactl-VERSION-1.MACHINE.rpm`
    pub rpm: PathBuf,
    /// `khactl-VERSION-linux-ARCH.tar.gz`
    pub tarball: PathBuf,
}

impl Packages {
    /// Makes them below `scratch` out of the binaries of a version.
    #[track_caller]
    pub fn build(scratch: &Path, version: Version) -> Self {
        let (binaries, version) = (version.binaries(), version.package());
        let mut command = Command::new(repository().join("packaging/build"));
        command
            .env("KHACTL_PORTABLE", "0")
            .args(["--quick", "--version", &version, "--programs"])
            .arg(binaries)
            .arg("--into")
            .arg(scratch);
        Running::start("packaging/build", command).wait(BUILD).ok();
        let made = |start: String, end| {
            let found = newest(scratch, &start, end);
            found.unwrap_or_else(|| panic!("no {start}*{end} was made"))
        };
        Self {
            deb: made(format!("khactl_{version}_"), ".deb"),
            rpm: made(format!("khactl-{version}-"), ".rpm"),
            tarball: made(format!("khactl-{version}-linux-"), ".tar.gz"),
        }
    }

    /// The newest `.deb` that `make package` made; none before the first.
    pub fn released() -> Option<PathBuf> {
        newest(&cache().join("packages"), "khactl_", ".deb")
    }
}

/// The newest file in a directory with this prefix and suffix.
fn newest(directory: &Path, start: &str, end: &str) -> Option<PathBuf> {
    fs::read_dir(directory)
        .ok()?
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(start) && name.ends_with(end)
        })
        .max_by_key(|path| {
            let changed = path.metadata().and_then(|facts| facts.modified());
            changed.unwrap_or(SystemTime::UNIX_EPOCH)
        })
}
