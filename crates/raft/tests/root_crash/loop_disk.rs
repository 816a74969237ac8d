//! A small ext4 file system on a loop device. Needs root.
//!
//! Unmounted and detached when dropped; what a killed run left behind is swept by the next.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Names carry the owner's process id: the sweep must leave running tests alone.
const PREFIX: &str = "khactl-disk-";

/// A mounted ext4 and the file under it.
#[derive(Debug)]
pub(crate) struct LoopDisk {
    directory: PathBuf,
    device: String,
}

fn run(binary: &str, args: &[&str]) -> Result<String, String> {
    let output = Command::new(binary)
        .args(args)
        .output()
        .map_err(|error| format!("cannot run {binary}: {error}"))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!(
            "{binary} {} failed: {}",
            args.join(" "),
            stderr.trim()
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary paths are UTF-8")
}

fn image(directory: &Path) -> PathBuf {
    directory.join("image")
}

fn mount_point(directory: &Path) -> PathBuf {
    directory.join("mnt")
}

impl LoopDisk {
    /// A fresh file system of `mib` MiB; sparse.
    pub(crate) fn create(name: &str, mib: u64) -> Self {
        let directory = Self::directory(name);
        let image = image(&directory);
        File::create(&image)
            .and_then(|file| file.set_len(mib * 1024 * 1024))
            .expect("a sparse image");
        run(
            "mkfs.ext4",
            &[
                "-q",
                "-F",
                "-m",
                "0",
                "-E",
                "lazy_itable_init=0",
                text(&image),
            ],
        )
        .expect("mkfs.ext4");
        Self::mount(directory)
    }

    /// A copy of this disk as a power cut at this moment would leave it: what lies in the
    /// backing file, without what the file system only has in memory. It is mounted, which
    /// replays its journal.
    pub(crate) fn after_power_cut(&self, name: &str) -> Self {
        let directory = Self::directory(name);
        // A background write by the kernel during the copy would make the image inconsistent. Nothing else writes here, so a few
        // attempts suffice.
        for _ in 0..50 {
            let before = self.sectors_written();
            let (from, to) = (image(&self.directory), image(&directory));
            run("cp", &["--sparse=always", text(&from), text(&to)]).expect("copying the image");
            if self.sectors_written() == before {
                return Self::mount(directory);
            }
        }
        panic!("{} is written to without end", self.device);
    }

    /// Where it is mounted.
    pub(crate) fn path(&self) -> PathBuf {
        mount_point(&self.directory)
    }

    fn directory(name: &str) -> PathBuf {
        sweep();
        let name = format!("{PREFIX}{}-{name}", std::process::id());
        let directory = std::env::temp_dir().join(name);
        fs::create_dir_all(mount_point(&directory)).expect("a directory for the disk");
        directory
    }

    fn mount(directory: PathBuf) -> Self {
        let image = image(&directory);
        let device = run("losetup", &["--find", "--show", text(&image)]).expect("losetup");
        let disk = Self { directory, device };
        // A long commit interval, so that in practice only fsync commits the journal.
        run(
            "mount",
            &[
                "-t",
                "ext4",
                "-o",
                "commit=300",
                &disk.device,
                text(&disk.path()),
            ],
        )
        .expect("mount");
        disk
    }

    fn sectors_written(&self) -> String {
        let name = self.device.trim_start_matches("/dev/");
        let stat = fs::read_to_string(format!("/sys/block/{name}/stat")).expect("block statistics");
        stat.split_whitespace()
            .nth(6)
            .expect("sectors written")
            .to_owned()
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        release(&self.directory, &self.device);
    }
}

/// Unmounts, detaches and deletes a disk, and prints any failure.
fn release(directory: &Path, device: &str) {
    let mount = mount_point(directory);
    // A process that was just killed may hold it for another moment.
    for _ in 0..100 {
        if !mounted(&mount) || run("umount", &[text(&mount)]).is_ok() {
            break;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    if let Err(error) = run("losetup", &["--detach", device]) {
        eprintln!("{error}");
    }
    if mounted(&mount) {
        eprintln!("{} is still mounted", mount.display());
    } else if let Err(error) = fs::remove_dir_all(directory) {
        eprintln!("{} stays: {error}", directory.display());
    }
}

fn mounted(path: &Path) -> bool {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    mounts
        .lines()
        .any(|line| line.split(' ').nth(1) == path.to_str())
}

/// Releases the disks of test processes that are gone.
fn sweep() {
    let listed = run(
        "losetup",
        &["--list", "--noheadings", "--output", "NAME,BACK-FILE"],
    );
    let devices = listed.unwrap_or_default();
    for entry in fs::read_dir(std::env::temp_dir())
        .into_iter()
        .flatten()
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        let owner = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split('-').next());
        let Some(owner) = owner else { continue };
        if Path::new("/proc").join(owner).exists() {
            continue;
        }
        let directory = entry.path();
        let image = image(&directory);
        let device = devices
            .lines()
            .find(|line| line.contains(text(&image)))
            .and_then(|line| line.split_whitespace().next());
        match device {
            Some(device) => release(&directory, device),
            None => drop(fs::remove_dir_all(&directory)),
        }
    }
}
