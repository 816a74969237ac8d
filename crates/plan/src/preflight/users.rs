//! Whether the components' accounts exist or can be created. A component does not start without its account, and one with UID 0 would
//! not be isolated from the others.

use khactl_errors::codes;
use khactl_model::preflight::UserFacts;
use khactl_model::spec::Mode;

use super::{Finding, Level};

const CHECK: &str = "users";

/// `mode` is `None` if there is no spec yet.
pub fn check(facts: &UserFacts, mode: Option<Mode>) -> Vec<Finding> {
    let level = match mode {
        Some(Mode::External) => {
            return vec![Finding::fine(
                CHECK,
                "khavip runs as root and needs no account",
            )];
        }
        Some(Mode::Managed) => Level::Blocking,
        // It may be a host that runs no component.
        None => Level::Warning,
    };
    let with = |wanted: fn(Option<u32>) -> bool| {
        let ids = facts.ids.iter().filter(|(_, id)| wanted(**id));
        ids.map(|(name, _)| name.as_str())
            .collect::<Vec<_>>()
            .join(", ")
    };
    let mut findings = Vec::new();
    let root = with(|id| id == Some(0));
    if !root.is_empty() {
        findings.push(Finding::new(
            level,
            CHECK,
            codes::ACCOUNT_IS_ROOT,
            format!("{root}: the user id is 0, and components would run as root"),
            "assign a unique user id in /etc/passwd",
        ));
    }
    let missing = with(|id| id.is_none());
    if !missing.is_empty() {
        findings.push(match &facts.blocker {
            Some(blocker) => Finding::new(
                level,
                CHECK,
                codes::ACCOUNTS_NOT_CREATABLE,
                format!("{missing}: no such account, and khad cannot create one: {blocker}"),
                "create system accounts with these names, each with its own group, or fix what prevents khad \
                 from creating them",
            ),
            None => Finding::new(
                Level::Info,
                CHECK,
                codes::ACCOUNTS_MISSING,
                format!("{missing}: no such account yet"),
                "no action is needed: khad creates the account on demand",
            ),
        });
    }
    if findings.is_empty() {
        findings.push(Finding::fine(CHECK, "every component has its own account"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;

    fn facts(ids: &[(&str, Option<u32>)], blocker: Option<&str>) -> UserFacts {
        UserFacts {
            ids: ids
                .iter()
                .map(|(name, id)| ((*name).to_owned(), *id))
                .collect(),
            blocker: blocker.map(str::to_owned),
        }
    }

    #[test]
    fn accounts_that_are_there_are_fine_also_where_none_could_be_made() {
        let there = facts(&[("khactl-etcd", Some(998))], Some("no useradd"));
        let found = check(&there, Some(Mode::Managed));
        assert_eq!(levels_and_codes(&found), [(Level::Fine, "")]);
    }

    #[test]
    fn an_account_that_is_missing_blocks_only_where_it_cannot_be_made() {
        let ids = [("khactl-etcd", Some(998)), ("khactl-scheduler", None)];
        let found = check(&facts(&ids, None), Some(Mode::Managed));
        assert_eq!(levels_and_codes(&found), [(Level::Info, "KHA1162")]);
        let found = check(&facts(&ids, Some("no useradd")), Some(Mode::Managed));
        assert_eq!(levels_and_codes(&found), [(Level::Blocking, "KHA1161")]);
        let text = &found[0].finding;
        assert!(
            text.starts_with("khactl-scheduler: ") && text.ends_with("no useradd"),
            "{text}"
        );
    }

    #[test]
    fn a_component_that_would_run_as_root_blocks_where_components_run() {
        let ids = facts(
            &[("khactl-etcd", Some(0)), ("khactl-scheduler", None)],
            None,
        );
        for (mode, expected) in [
            (
                Some(Mode::Managed),
                vec![(Level::Blocking, "KHA1160"), (Level::Info, "KHA1162")],
            ),
            (
                None,
                vec![(Level::Warning, "KHA1160"), (Level::Info, "KHA1162")],
            ),
            (Some(Mode::External), vec![(Level::Fine, "")]),
        ] {
            assert_eq!(levels_and_codes(&check(&ids, mode)), expected, "{mode:?}");
        }
    }
}
