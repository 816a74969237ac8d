//! Whether components get their own cgroups, and with them a share of the CPU.

use khactl_errors::codes;
use khactl_model::preflight::CgroupFacts;

use super::{Finding, Level};

const CHECK: &str = "cgroups";

/// The controllers that give the heartbeats of the lease and of etcd priority.
const WANTED: [&str; 2] = ["cpu", "io"];

pub fn check(facts: &CgroupFacts) -> Finding {
    let Some(unified) = &facts.unified else {
        return none("the unified hierarchy (cgroup v2) is not mounted");
    };
    if !facts.writable {
        return none(&format!("cannot create a cgroup under {unified}"));
    }
    let missing: Vec<&str> = WANTED
        .into_iter()
        .filter(|wanted| !facts.controllers.contains(*wanted))
        .collect();
    if missing.is_empty() {
        return Finding::fine(
            CHECK,
            format!("components get their own cgroups under {unified}"),
        );
    }
    Finding::new(
        Level::Info,
        CHECK,
        codes::CGROUP_CONTROLLER_MISSING,
        format!(
            "components get their own cgroups under {unified}, but these controllers are unavailable: {}; \
             cgroup v1 may be using them",
            missing.join(", ")
        ),
        "no action is needed unless the host is busy; boot with systemd.unified_cgroup_hierarchy=1 to enable them",
    )
}

fn none(why: &str) -> Finding {
    Finding::new(
        Level::Warning,
        CHECK,
        codes::CGROUPS_UNAVAILABLE,
        format!(
            "components do not get their own cgroups: {why}; they run in process groups, and a busy host may delay heartbeats"
        ),
        "boot with systemd.unified_cgroup_hierarchy=1, and let khad write to /sys/fs/cgroup",
    )
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;

    fn facts(controllers: &[&str]) -> CgroupFacts {
        CgroupFacts {
            unified: Some("/sys/fs/cgroup".to_owned()),
            writable: true,
            controllers: controllers.iter().map(|c| (*c).to_owned()).collect(),
        }
    }

    #[test]
    fn a_unified_hierarchy_with_its_controllers_is_fine() {
        let found = check(&facts(&["cpu", "cpuset", "io", "memory"]));
        assert_eq!(levels_and_codes(&[found]), [(Level::Fine, "")]);
    }

    #[test]
    fn a_missing_controller_is_only_informational() {
        let found = check(&facts(&["cpu"]));
        assert!(
            found.finding.contains("unavailable: io;"),
            "{}",
            found.finding
        );
        assert_eq!(levels_and_codes(&[found]), [(Level::Info, "KHA1121")]);
    }

    #[test]
    fn a_missing_or_read_only_hierarchy_is_a_warning() {
        let unwritable = CgroupFacts {
            writable: false,
            ..facts(&["cpu", "io"])
        };
        for facts in [CgroupFacts::default(), unwritable] {
            assert_eq!(
                levels_and_codes(&[check(&facts)]),
                [(Level::Warning, "KHA1120")]
            );
        }
    }
}
