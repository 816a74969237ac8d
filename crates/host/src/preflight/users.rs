//! The accounts that components run as, and what would keep khad from making those that are missing.

use khactl_model::preflight::UserFacts;
use rustix::fs::{Access, access};
use std::env;
use std::ffi::OsStr;
use std::path::Path;

use crate::users::{COMPONENT_USERS, find};

const USERADD: &str = "useradd";

/// `directories` is the value of khad's `PATH`.
pub(super) fn facts(machine: &Path, directories: &OsStr) -> UserFacts {
    let accounts = super::text_of(&machine.join("etc/passwd"));
    let id = |name: &str| find(&accounts, name).map(|user| user.uid);
    UserFacts {
        ids: COMPONENT_USERS
            .into_iter()
            .map(|name| (name.to_owned(), id(name)))
            .collect(),
        blocker: blocker(machine, directories),
    }
}

fn blocker(machine: &Path, directories: &OsStr) -> Option<String> {
    let found = env::split_paths(directories).any(|directory| {
        let below = directory.strip_prefix("/").unwrap_or(&directory);
        machine.join(below).join(USERADD).is_file()
    });
    if !found {
        return Some(format!("`{USERADD}` is not in khad's PATH"));
    }
    // For root, this fails only on a read-only mount.
    let written = access(machine.join("etc"), Access::WRITE_OK).is_ok();
    (!written).then(|| "/etc is not writable".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn accounts_are_found_by_name_and_useradd_in_path() {
        let machine = tempfile::tempdir().unwrap();
        let gather = || facts(machine.path(), OsStr::new("/usr/bin:/usr/sbin"));
        assert!(gather().blocker.unwrap().contains("`useradd`"));
        assert!(gather().ids.values().all(Option::is_none));

        for directory in ["etc", "usr/sbin"] {
            fs::create_dir_all(machine.path().join(directory)).unwrap();
        }
        fs::write(machine.path().join("usr/sbin/useradd"), "").unwrap();
        let accounts = "root:x:0:0:root:/root:/bin/bash\nkhactl-etcd:x:998:997::/nonexistent:/x\n";
        fs::write(machine.path().join("etc/passwd"), accounts).unwrap();
        let found = gather();
        assert_eq!(found.blocker, None);
        assert_eq!(found.ids.len(), COMPONENT_USERS.len());
        assert_eq!(found.ids["khactl-etcd"], Some(998));
        assert_eq!(found.ids["khactl-scheduler"], None);
    }
}
