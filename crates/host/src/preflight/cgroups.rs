//! Detects the unified cgroup (v2) hierarchy.

use khactl_model::preflight::CgroupFacts;
use rustix::fs::{Access, access};
use std::fs;
use std::path::Path;

use crate::process::cgroup;

pub(super) fn facts(machine: &Path) -> CgroupFacts {
    let Some(unified) = cgroup::unified(machine) else {
        return CgroupFacts::default();
    };
    let controllers = fs::read_to_string(unified.join("cgroup.controllers")).unwrap_or_default();
    CgroupFacts {
        // For root, this fails only on a read-only mount.
        writable: access(unified.as_path(), Access::WRITE_OK).is_ok(),
        controllers: controllers.split_whitespace().map(str::to_owned).collect(),
        unified: Some(super::display_path(machine, &unified)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hierarchy_is_found_in_unified_and_hybrid_mode() {
        for mount in ["sys/fs/cgroup", "sys/fs/cgroup/unified"] {
            let machine = tempfile::tempdir().unwrap();
            let directory = machine.path().join(mount);
            fs::create_dir_all(&directory).unwrap();
            // A cgroup v1 root has no `cgroup.controllers`.
            assert_eq!(facts(machine.path()), CgroupFacts::default());
            fs::write(directory.join("cgroup.controllers"), "cpu io\n").unwrap();
            let expected = CgroupFacts {
                unified: Some(format!("/{mount}")),
                writable: true,
                controllers: ["cpu", "io"].map(str::to_owned).into(),
            };
            assert_eq!(facts(machine.path()), expected);
        }
    }
}
