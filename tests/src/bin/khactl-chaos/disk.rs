//! A host's data directory on a file system of its own, which survives power cuts and can be filled, damaged and rolled back.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use khactl_lab::LabHost;

use crate::schedule::{Harm, PARTS, Part};

/// Inside the host.
const DATA: &str = "/var/lib/khactl";
/// `nobody`
const NOBODY_UID: u32 = 65_534;
/// Covers the header of every format, and both of bbolt's meta pages.
const CORRUPT_BYTES: u64 = 16 << 10;

pub(crate) struct Disk<'a>(pub(crate) &'a LabHost);

impl Disk<'_> {
    /// Gives the host an empty disk, and removes its files as a node.
    pub(crate) fn create(&self) -> Result<()> {
        self.0.replace_disk()?;
        remove(&self.0.layout().disk.join("node"))?;
        Ok(self.0.start()?)
    }

    pub(crate) fn fill(&self) -> Result<()> {
        // fallocate keeps what it has allocated when it fails, and cat takes the last blocks.
        self.shell(&format!(
            "fallocate -l 7G {DATA}/filler || cat /dev/zero >>{DATA}/filler || true"
        ))
    }

    /// Leaves room for segments, but not for a copy of etcd's data.
    pub(crate) fn fill_nearly(&self) -> Result<()> {
        self.shell(&format!(
            "fallocate -l $(($(df -m --output=avail {DATA} | tail -n 1) - $(du -sm {DATA}/etcd/member | cut -f1) - 150))M {DATA}/filler"
        ))
    }

    pub(crate) fn empty(&self) -> Result<()> {
        self.shell(&format!("rm {DATA}/filler"))
    }

    pub(crate) fn has_copy(&self) -> bool {
        self.copy().exists()
    }

    pub(crate) fn drop_copy(&self) -> Result<()> {
        Ok(remove(&self.copy())?)
    }

    /// Copies the data while the host is paused, like a snapshot of a virtual machine.
    pub(crate) fn save_copy(&self) -> Result<()> {
        self.drop_copy()?;
        self.0.pause()?;
        let copied = copy_tree(&self.data()?, &self.copy());
        self.0.resume()?;
        copied
    }

    pub(crate) fn roll_back(&self, part: Option<Part>) -> Result<()> {
        for part in part.map_or(PARTS.to_vec(), |part| vec![part]) {
            let path = self.data()?.join(directory(part));
            remove(&path)?;
            copy_tree(&self.copy().join(directory(part)), &path)?;
        }
        Ok(())
    }

    /// Returns what was harmed.
    pub(crate) fn damage(&self, part: Part, harm: Harm, file: Option<usize>) -> Result<String> {
        let root = self.data()?.join(directory(part));
        let mut files = files_below(&root)?;
        files.retain(|path| is_in_use(part, path));
        files.sort();
        ensure!(!files.is_empty(), "{} has no files", root.display());
        let mut harmed = directory(part).to_owned();
        if let Some(index) = file {
            files = vec![files.swap_remove(index % files.len())];
            harmed = format!("{harmed}/{}", files[0].strip_prefix(&root)?.display());
        } else if matches!(harm, Harm::Missing | Harm::WrongOwner | Harm::WrongMode) {
            files.push(root);
        }
        for path in &files {
            inflict(harm, path).with_context(|| format!("damaging {}", path.display()))?;
        }
        Ok(harmed)
    }

    fn data(&self) -> Result<PathBuf> {
        Ok(self.0.root_dir()?.join(&DATA[1..]))
    }

    fn copy(&self) -> PathBuf {
        self.0.log_dir().join("disk/copy")
    }

    fn shell(&self, script: &str) -> Result<()> {
        run(self.0.exec("sh")?.args(["-ec", script]))
    }
}

fn directory(part: Part) -> &'static str {
    match part {
        Part::Etcd => "etcd",
        Part::Raft => "raft",
        Part::Certificates => "pki",
        Part::State => "state",
        Part::Identity => "identity",
    }
}

/// Leaves out what nothing reads at the next start: its damage would test nothing, or surface in a later round.
fn is_in_use(part: Part, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let extension = path.extension().unwrap_or_default();
    match part {
        Part::Etcd => {
            let current = path.ancestors().any(|above| above.ends_with("etcd/member"));
            let newest = || {
                let siblings = path.parent().and_then(|wal| files_below(wal).ok());
                let logs = siblings.into_iter().flatten();
                let logs = logs.filter(|other| other.extension() == path.extension());
                logs.max().as_deref() == Some(path)
            };
            current && (name == "db" || (extension == "wal" && newest()))
        }
        Part::Raft => {
            let current = path.parent().is_some_and(|above| above.ends_with("raft"));
            current && (name == "CURRENT" || name.starts_with("MANIFEST") || extension == "log")
        }
        Part::Certificates | Part::State | Part::Identity => extension != "damaged",
    }
}

fn inflict(harm: Harm, path: &Path) -> Result<()> {
    match harm {
        Harm::Missing => remove(path)?,
        Harm::Empty => drop(File::create(path)?),
        Harm::Corrupt => {
            let length = path.metadata()?.len().clamp(1, CORRUPT_BYTES);
            let garbage: Vec<u8> = (0..length)
                .map(|at| (at * 167 + 13).to_le_bytes()[0])
                .collect();
            File::options()
                .write(true)
                .open(path)?
                .write_all(&garbage)?;
        }
        Harm::WrongOwner => chown(path, Some(NOBODY_UID), Some(NOBODY_UID))?,
        Harm::WrongMode => fs::set_permissions(path, Permissions::from_mode(0o000))?,
    }
    Ok(())
}

fn files_below(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            files.extend(files_below(&entry.path())?);
        } else {
            files.push(entry.path());
        }
    }
    Ok(files)
}

fn remove(path: &Path) -> std::io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    run(Command::new("cp")
        .args(["-a", "--sparse=always"])
        .args([from, to]))
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {error}");
    Ok(())
}
