//! Feature levels: what agents may write, so that every agent of the cluster can read it.
//!
//! The cluster's level is replicated state, and only goes up. The leader raises it to
//! [`BASE_LEVEL`] by itself, and an operator raises it further.

mod requirement;

use khactl_errors::codes;
use khactl_model::state::BASE_LEVEL;
use khactl_model::status::{ClusterStatus, Problem};
use std::collections::BTreeMap;

pub use khactl_model::state::SUPPORTED_LEVEL;
pub use requirement::{Requirement, requirement, spec_requirement};

/// The hosts that are not known to support `level`, each with the reason: `cp2 (khad 0.7.0)`, `cp3 (not reporting)`.
pub fn hosts_below(status: &ClusterStatus, level: u32) -> Vec<String> {
    let hosts = status.hosts.iter();
    hosts
        .filter_map(|host| match host.feature_level {
            Some(supported) if supported >= level => None,
            Some(_) => Some(format!("{} (khad {})", host.name, host.version)),
            None => Some(format!("{} (not reporting)", host.name)),
        })
        .collect()
}

/// What an operator has to do to bring the cluster to `level`.
pub fn steps_to(status: &ClusterStatus, level: u32) -> String {
    match hosts_below(status, level).as_slice() {
        [] if level <= BASE_LEVEL => {
            "wait: once an upgraded member leads and no restore is running, khad raises the level \
             by itself; or run `khactl upgrade features` on a member that runs 0.7.0"
                .to_owned()
        }
        hosts if level <= BASE_LEVEL => format!(
            "upgrade and start khad on {}, or remove a permanently lost host with \
             `khactl remove`; khad then raises the level by itself",
            hosts.join(", ")
        ),
        [] => "run `khactl upgrade features`; khad cannot be downgraded afterwards".to_owned(),
        hosts => format!(
            "upgrade and start khad on {}, then run `khactl upgrade features`",
            hosts.join(", ")
        ),
    }
}

/// Advisories about mixed versions and an available level. They are not problems, because an upgrade in progress must not alert.
pub fn advisories(status: &ClusterStatus) -> Vec<Problem> {
    let mut by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for host in status.hosts.iter().filter(|host| !host.version.is_empty()) {
        let hosts = by_version.entry(&host.version).or_default();
        hosts.push(&host.name);
    }
    let mut advisories = Vec::new();
    if by_version.len() > 1 {
        let versions: Vec<String> = by_version
            .iter()
            .map(|(version, hosts)| format!("{version} on {}", hosts.join(", ")))
            .collect();
        let text = format!(
            "the hosts run different versions of khad: {}",
            versions.join("; ")
        );
        advisories.push(Problem::new(codes::MIXED_VERSIONS, text));
    }
    if !status.hosts.is_empty() && status.feature_level < SUPPORTED_LEVEL {
        let present = status.feature_level;
        let (level, consequence) = if present < BASE_LEVEL {
            let paused = format!("the automation is paused until it reaches level {BASE_LEVEL}");
            (BASE_LEVEL, paused)
        } else {
            (
                SUPPORTED_LEVEL,
                format!("level {SUPPORTED_LEVEL} is available"),
            )
        };
        let text = format!("the cluster is at feature level {present}, and {consequence}");
        let advice = steps_to(status, level);
        advisories.push(Problem::new(codes::LEVEL_AVAILABLE, text).with_advice(advice));
    }
    advisories
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_model::status::HostStatus;

    fn status(feature_level: u32, hosts: &[(&str, Option<u32>)]) -> ClusterStatus {
        let hosts = hosts.iter().enumerate();
        ClusterStatus {
            feature_level,
            hosts: hosts
                .map(|(at, (version, feature_level))| HostStatus {
                    name: format!("cp{}", at + 1),
                    version: (*version).to_owned(),
                    feature_level: *feature_level,
                    ..HostStatus::default()
                })
                .collect(),
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn older_and_silent_hosts_are_named_with_the_command_to_run() {
        let mixed = status(
            BASE_LEVEL,
            &[
                ("0.8.0", Some(SUPPORTED_LEVEL)),
                ("0.7.0", Some(BASE_LEVEL)),
                ("", None),
            ],
        );
        let [versions, level] = &advisories(&mixed)[..] else {
            panic!("{:?}", advisories(&mixed));
        };
        assert!(versions.text.ends_with("0.7.0 on cp2; 0.8.0 on cp1"));
        assert_eq!(
            level.advice,
            "upgrade and start khad on cp2 (khad 0.7.0), cp3 (not reporting), then run `khactl upgrade features`"
        );
    }

    #[test]
    fn an_old_cluster_says_what_its_raise_waits_for() {
        let advice = |third| {
            let hosts = [("0.8.0", Some(SUPPORTED_LEVEL)), ("0.7.0", Some(6)), third];
            let found = advisories(&status(2, &hosts)).pop().unwrap();
            assert!(found.text.contains("paused until it reaches level 6"));
            found.advice
        };
        let silent = advice(("", None));
        assert!(silent.contains("khad on cp3 (not reporting), or remove"));
        assert!(advice(("0.6.0", Some(5))).contains("khad on cp3 (khad 0.6.0), or"));
        assert!(advice(("0.7.0", Some(6))).starts_with("wait: once an upgraded member leads"));
    }

    #[test]
    fn an_upgraded_cluster_is_advised_to_raise_its_level_until_it_has() {
        let hosts = [("0.8.0", Some(SUPPORTED_LEVEL)); 3];
        let advised = advisories(&status(SUPPORTED_LEVEL - 1, &hosts));
        assert_eq!(advised.len(), 1);
        assert!(advised[0].advice.starts_with("run `khactl upgrade"));
        assert_eq!(advisories(&status(SUPPORTED_LEVEL, &hosts)), []);
    }
}
