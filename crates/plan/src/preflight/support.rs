//! Whether upstream still supports a Kubernetes version, and whether khactl has been tested with it.

use khactl_errors::codes;
use khactl_model::releases::{LAB_KUBERNETES, Minor, NEWEST};
use khactl_model::spec::KubernetesVersion;
use khactl_model::status::Problem;

use super::{Finding, Level};

const CHECK: &str = "support";
/// About the length of upstream's maintenance mode.
const NOTICE_DAYS: i64 = 60;

/// Never blocks: a restore, a join and each step of an upgrade must work with an old version.
pub fn check(version: KubernetesVersion, wall_ms: i64) -> Vec<Finding> {
    let (row, minor) = (Minor::nearest(version), version.minor);
    let untested = |level, text: String| {
        let advice = format!(
            "test the running cluster with `khactl check`; the newest tested release is {LAB_KUBERNETES}"
        );
        Finding::new(level, CHECK, codes::KUBERNETES_UNTESTED, text, advice)
    };
    if minor > NEWEST.number {
        let text = format!(
            "Kubernetes 1.{minor} is newer than any that this khactl knows, and gets the flags and CoreDNS of 1.{}",
            row.number
        );
        return vec![untested(Level::Warning, text)];
    }
    let mut findings = vec![match end_of_life(version, wall_ms) {
        Some(text) => Finding::new(
            Level::Warning,
            CHECK,
            codes::KUBERNETES_END_OF_LIFE,
            text,
            advice(
                "for a new cluster, pass `--kubernetes stable` to `khactl init --vip` or `khactl bundle create`; upgrade an existing one",
                wall_ms,
            ),
        ),
        None => Finding::fine(
            CHECK,
            format!(
                "Kubernetes 1.{minor} is supported until {}",
                row.end_of_life
            ),
        ),
    }];
    if !row.tested {
        let text = format!("khactl has not been tested with Kubernetes 1.{minor}");
        findings.push(untested(Level::Info, text));
    }
    findings
}

/// Not among the status's problems, because those raise alerts and nothing has failed.
pub fn advisory(version: KubernetesVersion, wall_ms: i64) -> Option<Problem> {
    let text = end_of_life(version, wall_ms)?;
    let upgrade = format!(
        "run `khactl upgrade plan --kubernetes v1.{}`",
        version.minor + 1
    );
    Some(Problem::new(codes::KUBERNETES_END_OF_LIFE, text).with_advice(advice(&upgrade, wall_ms)))
}

fn end_of_life(version: KubernetesVersion, wall_ms: i64) -> Option<String> {
    let row = Minor::nearest(version);
    if row.number != version.minor {
        return None;
    }
    let (verb, effect) = match row.days_left(wall_ms)? {
        ..=0 => ("reached", "gets"),
        1..=NOTICE_DAYS => ("reaches", "then gets"),
        _ => return None,
    };
    Some(format!(
        "Kubernetes 1.{} {verb} its end of life on {}, and {effect} no security fixes",
        row.number, row.end_of_life
    ))
}

fn advice(step: &str, wall_ms: i64) -> String {
    if NEWEST
        .days_left(wall_ms)
        .is_some_and(|days| days <= NOTICE_DAYS)
    {
        format!("install a newer khactl first; {step}")
    } else {
        step.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;

    /// Days after 2026-10-27, the end of life of 1.34.
    fn day(offset: i64) -> i64 {
        (20_753 + offset) * 86_400_000
    }

    #[test]
    fn the_advisory_begins_sixty_days_before_the_end_of_life() {
        let at = |offset| advisory(KubernetesVersion::parse("v1.34.3").unwrap(), day(offset));
        assert_eq!(at(-61), None);
        for (offset, verb) in [(-60, "reaches"), (-1, "reaches"), (0, "reached")] {
            let found = at(offset).unwrap();
            assert!(found.text.contains(verb), "{found:?}");
            assert!(
                found
                    .advice
                    .starts_with("run `khactl upgrade plan --kubernetes v1.35`")
            );
        }
        assert!(at(9000).unwrap().advice.contains("a newer khactl"));
    }

    #[test]
    fn old_and_unknown_versions_warn_and_never_block() {
        let fine = (Level::Fine, "");
        for (version, offset, expected) in [
            ("v1.34.3", -61, &[fine][..]),
            ("v1.34.3", 0, &[(Level::Warning, "KHA1173")]),
            ("v1.37.4", 0, &[fine, (Level::Info, "KHA1174")]),
            ("v1.99.0", 9000, &[(Level::Warning, "KHA1174")]),
        ] {
            let found = check(KubernetesVersion::parse(version).unwrap(), day(offset));
            assert_eq!(levels_and_codes(&found), expected, "{version}");
        }
    }
}
