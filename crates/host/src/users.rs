//! The unprivileged system users that components run as.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use khactl_errors::{Phrase, Quoted};
use rustix::fs::{FlockOperation, flock};

use crate::error::HostError;
use crate::files::{self, Owner};
use crate::offload::offload;

/// Users that a control-plane host has, one per component.
pub const COMPONENT_USERS: [&str; 4] = [
    "khactl-etcd",
    "khactl-apiserver",
    "khactl-controller-manager",
    "khactl-scheduler",
];

/// The local accounts.
const PASSWD: &str = "/etc/passwd";

/// The local groups.
const GROUP: &str = "/etc/group";

/// The system's lock file for account changes (lckpwdf(3)).
const LOCK: &str = "/etc/.pwd.lock";

/// The size limit for the account files.
const PASSWD_BYTES_MAX: u64 = 16 << 20;

/// How long another `useradd` may hold the lock of `/etc/passwd`.
const LOCK_DEADLINE: Duration = Duration::from_secs(20);

/// An account of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemUser {
    /// Login name.
    pub name: String,
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
}

impl SystemUser {
    pub fn owner(&self) -> Owner {
        Owner {
            uid: self.uid,
            gid: self.gid,
        }
    }
}

/// The local account `name`, if there is one.
pub async fn lookup(name: &str) -> Result<Option<SystemUser>, HostError> {
    let passwd = files::read(PASSWD, PASSWD_BYTES_MAX)
        .await?
        .unwrap_or_default();
    Ok(find(&String::from_utf8_lossy(&passwd), name))
}

/// The supplementary groups that `/etc/group` gives the account `name`; none if that file cannot be read.
pub(crate) fn groups_of(name: &str) -> Vec<u32> {
    let text = files::read_now(Path::new(GROUP), PASSWD_BYTES_MAX)
        .ok()
        .flatten();
    memberships(&String::from_utf8_lossy(&text.unwrap_or_default()), name)
}

fn memberships(groups: &str, name: &str) -> Vec<u32> {
    let of_line = |line: &str| {
        let mut fields = line.split(':');
        let gid = fields.nth(2)?.parse().ok()?;
        let mut members = fields.next()?.split(',');
        members.any(|member| member == name).then_some(gid)
    };
    groups.lines().filter_map(of_line).collect()
}

/// Returns the system user `name`, creating it if needed with its own group and no login shell or home.
pub async fn ensure(name: &str) -> Result<SystemUser, HostError> {
    if let Some(user) = lookup(name).await? {
        return Ok(user);
    }
    let name = name.to_owned();
    offload(move || create(&name)).await
}

/// `useradd` checks whether the user exists before it locks, and would assign a new ID to a user created in between. All agents on a
/// machine therefore serialize their calls.
fn create(name: &str) -> Result<SystemUser, HostError> {
    let fail = |output: String| HostError::CreateUser {
        name: name.to_owned(),
        output,
    };
    let _lock = lock_accounts().map_err(|error| fail(format!("locking {LOCK}: {error}")))?;
    let deadline = khactl_sys::clock::monotonic() + LOCK_DEADLINE;
    loop {
        let passwd = files::read_now(Path::new(PASSWD), PASSWD_BYTES_MAX)?.unwrap_or_default();
        if let Some(user) = find(&String::from_utf8_lossy(&passwd), name) {
            return Ok(user);
        }
        let output = Command::new("useradd")
            .args(["--system", "--no-create-home", "--home-dir", "/nonexistent"])
            .args(["--shell", "/usr/sbin/nologin", "--user-group", name])
            .stdin(Stdio::null())
            .output()
            .map_err(|error| fail(format!("cannot run useradd: {error}")))?;
        let text = String::from_utf8_lossy(&output.stderr)
            .trim()
            .replace('\n', "; ");
        let quoted = Quoted::new(Phrase::Exit(output.status), &text);
        let created = output.status.success();
        if khactl_sys::clock::monotonic() > deadline {
            return Err(fail(format!("it does not appear in {PASSWD}: {quoted}")));
        }
        if created {
            continue;
        }
        // If another `useradd` holds its lock, polling is the only way to wait.
        if !text.contains("lock") {
            return Err(fail(quoted.to_string()));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Uses flock, which is independent of the fcntl lock that `useradd` takes on the same file.
fn lock_accounts() -> io::Result<File> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(LOCK)?;
    flock(&file, FlockOperation::LockExclusive)?;
    Ok(file)
}

/// The account `name` in the text of `/etc/passwd`.
pub(crate) fn find(passwd: &str, name: &str) -> Option<SystemUser> {
    passwd.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next()? == name;
        let uid = fields.nth(1)?.parse().ok()?;
        let gid = fields.next()?.parse().ok()?;
        found.then(|| SystemUser {
            name: name.to_owned(),
            uid,
            gid,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_that_list_the_whole_name_count() {
        let groups = "root:x:0:\nkms:x:901:a,khactl-etcd\nother:x:902:khactl-etcd2\nbroken\n";
        assert_eq!(memberships(groups, "khactl-etcd"), [901]);
    }

    #[test]
    fn user_is_found_by_its_whole_name_and_broken_lines_are_passed_over() {
        let passwd = "root:x:0:0:root:/root:/bin/bash\nkhactl-etcd2:x:7:7::/:/x\nbroken\n\
                      khactl-etcd:x:998:997::/nonexistent:/usr/sbin/nologin\n";
        let user = find(passwd, "khactl-etcd").unwrap();
        assert_eq!((user.uid, user.gid), (998, 997));
        assert_eq!(find(passwd, "khactl"), None);
    }

    #[tokio::test]
    async fn root_is_an_account_of_this_host() {
        assert_eq!(lookup("root").await.unwrap().unwrap().owner(), Owner::ROOT);
        assert_eq!(lookup("khactl-no-such-user").await.unwrap(), None);
    }
}
