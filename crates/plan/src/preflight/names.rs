//! Whether the hosts' names resolve. khactl connects by address, but users and other tools use the names.

use khactl_errors::codes;
use khactl_model::preflight::{NameAnswer, NameFacts};
use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Finding, Level};

const CHECK: &str = "names";

pub fn check(names: &[NameFacts], own_addresses: &BTreeSet<IpAddr>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut unknown = Vec::new();
    let mut late = None;
    for facts in names {
        let name = &facts.name;
        match &facts.answer {
            NameAnswer::Addresses(found) if facts.own => {
                let elsewhere: Vec<String> = found
                    .iter()
                    .filter(|address| !address.is_loopback() && !own_addresses.contains(*address))
                    .map(ToString::to_string)
                    .collect();
                if !elsewhere.is_empty() {
                    findings.push(Finding::new(
                        Level::Warning,
                        CHECK,
                        codes::NAME_RESOLVES_ELSEWHERE,
                        format!(
                            "this host's name {name} resolves to {}, which is not its address: clients that \
                             use the name reach another host",
                            elsewhere.join(", ")
                        ),
                        "correct /etc/hosts or DNS, or set hostName in /etc/khactl/khad.yaml and restart khad",
                    ));
                }
            }
            NameAnswer::Addresses(_) => {}
            NameAnswer::Nothing(_) => unknown.push(name.as_str()),
            NameAnswer::Late(ms) => late = late.max(Some((*ms, name.as_str()))),
        }
    }
    if let Some((ms, name)) = late {
        findings.push(Finding::new(
            Level::Warning,
            CHECK,
            codes::RESOLVER_SLOW,
            format!(
                "the resolver did not answer for {name} within {ms} ms: other name lookups may be as slow"
            ),
            "fix the name servers in /etc/resolv.conf",
        ));
    }
    if !unknown.is_empty() {
        findings.push(Finding::new(
            Level::Info,
            CHECK,
            codes::NAMES_UNRESOLVED,
            format!(
                "cannot resolve {}; khactl itself does not need name resolution",
                unknown.join(", ")
            ),
            "add them to /etc/hosts or DNS if users or other tools need them",
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::fine(
            CHECK,
            match names.len() {
                1 => "this host's name resolves to its address".to_owned(),
                _ => "the names of this host and of the hosts in the spec resolve".to_owned(),
            },
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;

    fn known(name: &str, own: bool, addresses: &[&str]) -> NameFacts {
        let addresses = addresses.iter().map(|a| a.parse::<IpAddr>().unwrap());
        NameFacts {
            name: name.to_owned(),
            own,
            answer: NameAnswer::Addresses(addresses.collect()),
        }
    }

    fn with(name: &str, own: bool, answer: NameAnswer) -> NameFacts {
        NameFacts {
            answer,
            ..known(name, own, &[])
        }
    }

    fn own_addresses() -> BTreeSet<IpAddr> {
        ["10.77.0.11", "fd00::11"]
            .map(|a| a.parse::<IpAddr>().unwrap())
            .into()
    }

    #[test]
    fn an_own_name_may_lead_to_the_host_or_to_loopback() {
        for addresses in [&["10.77.0.11", "fd00::11"][..], &["127.0.1.1"], &["::1"]] {
            let names = [
                known("cp1", true, addresses),
                known("cp2", false, &["10.77.0.12"]),
            ];
            assert_eq!(
                levels_and_codes(&check(&names, &own_addresses())),
                [(Level::Fine, "")]
            );
        }
    }

    #[test]
    fn an_own_name_that_leads_elsewhere_is_warned_of_with_the_address() {
        let names = [known("cp1", true, &["10.77.0.11", "192.0.2.9"])];
        let found = check(&names, &own_addresses());
        assert!(found[0].finding.contains("to 192.0.2.9,"), "{found:?}");
        assert_eq!(levels_and_codes(&found), [(Level::Warning, "KHA1127")]);
    }

    #[test]
    fn names_without_an_address_are_listed_once_for_information() {
        let nothing = || NameAnswer::Nothing("no such name".to_owned());
        let names = [
            with("cp1", true, nothing()),
            with("cp2", false, nothing()),
            known("cp3", false, &["10.77.0.13"]),
        ];
        let found = check(&names, &own_addresses());
        assert!(found[0].finding.contains("resolve cp1, cp2;"), "{found:?}");
        assert_eq!(levels_and_codes(&found), [(Level::Info, "KHA1128")]);
    }

    #[test]
    fn a_resolver_that_does_not_answer_is_warned_of_once() {
        let names = ["cp1", "cp2"].map(|name| with(name, name == "cp1", NameAnswer::Late(2_000)));
        let found = check(&names, &own_addresses());
        assert_eq!(levels_and_codes(&found), [(Level::Warning, "KHA1129")]);
    }
}
