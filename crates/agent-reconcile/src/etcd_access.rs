//! The owner and modes of etcd's data, which are corrected before each start.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

use khactl_agent_backup::work;
use khactl_agent_state::config::Config;
use khactl_host::files::Owner;
use khactl_model::component::ComponentName;
use rustix::fs::{Mode, OFlags};

/// Restores the ownership of etcd's files, for example after root copied them. If that fails, etcd's own error names the file.
pub(super) async fn fix(config: &Config) {
    let Ok(owner) = work::owner_of(ComponentName::Etcd).await else {
        return;
    };
    let member = config.data("etcd/member");
    let fixed = tokio::task::spawn_blocking(move || {
        fix_below(rustix::fs::CWD, member.as_os_str(), owner, 2)
    })
    .await;
    if let Ok(Ok(count @ 1..)) = fixed {
        tracing::warn!(
            count,
            "files in etcd's data had the wrong owner or mode, and were corrected"
        );
    }
}

/// etcd's user controls these directories, so no symbolic or hard link is followed. Returns how many entries were wrong.
fn fix_below(parent: BorrowedFd<'_>, name: &OsStr, owner: Owner, depth: u8) -> io::Result<u32> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat(parent, name, flags, Mode::empty())?);
    let found = file.metadata()?;
    let mode = match (found.is_dir(), found.is_file() && found.nlink() == 1) {
        (true, _) => 0o700,
        (_, true) => 0o600,
        _ => return Ok(0),
    };
    // etcd creates its snapshots with wider modes, which the directories' modes make harmless.
    let usable = if found.is_dir() { 0o777 } else { 0o600 };
    let ours = name.as_bytes().starts_with(b"khactl-");
    let mut corrected =
        u32::from(!ours && (found.uid() != owner.uid || found.mode() & usable != mode));
    if corrected > 0 {
        fchown(&file, Some(owner.uid), Some(owner.gid))?;
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    if found.is_dir() && depth > 0 {
        for entry in rustix::fs::Dir::read_from(&file)?.flatten() {
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                corrected += fix_below(file.as_fd(), name, owner, depth - 1).unwrap_or(0);
            }
        }
    }
    Ok(corrected)
}
