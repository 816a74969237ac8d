//! When lost probes show that this host does not forward, and what the status then says. Pure.

use khactl_errors::codes;
use khactl_model::status::Problem;

use crate::firewall;

/// A fault must show in this many rounds in a row.
const ROUNDS_MIN: u32 = 3;

/// One round of probes on one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    Forwarded,
    /// Another host answers this host, but not its Pods.
    Dropped,
    /// No other host answers this host either, which says nothing about forwarding.
    Inconclusive,
}

/// How many rounds in a row were dropped.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Losses(u32);

impl Losses {
    pub(super) fn record(&mut self, round: Round) {
        self.0 = match round {
            Round::Dropped => self.0.saturating_add(1),
            Round::Forwarded | Round::Inconclusive => 0,
        };
    }

    pub(super) fn has_any(self) -> bool {
        self.0 > 0
    }

    pub(super) fn is_fault(self) -> bool {
        self.0 >= ROUNDS_MIN
    }
}

/// `paths` names the paths that drop. `chains` is the output of `nft list chains`.
pub(super) fn dropped(paths: &[&str], chains: &str) -> Problem {
    let suspects = match forward_chains(chains).join(", ") {
        names if names.is_empty() => names,
        names => format!(". These chains filter forwarded packets: {names}"),
    };
    let text = format!(
        "it does not forward its Pods' packets {}, although its own get through{suspects}",
        paths.join(" or ")
    );
    Problem::new(codes::OVERLAY_NOT_FORWARDED, text)
}

/// Only the interface with the host's address is khactl's to set.
pub(super) fn turned_off(interface: &str) -> Problem {
    let text = format!(
        "forwarding is off on {interface}, the interface of its default route, so its Pods get no \
         packets from there"
    );
    Problem::new(codes::OVERLAY_NOT_FORWARDED, text)
        .about(interface)
        .with_advice(format!(
            "run `sysctl -w net/ipv4/conf/{interface}/forwarding=1` on the host, and keep its \
             network manager from turning that off"
        ))
}

/// The chains on the forward hook, except khactl's own, each as its family, table and name.
fn forward_chains(listed: &str) -> Vec<String> {
    let (mut table, mut chain, mut found) = ("", "", Vec::new());
    for line in listed
        .lines()
        .map(|line| line.trim().trim_end_matches(" {"))
    {
        if let Some(name) = line.strip_prefix("table ") {
            table = name;
        } else if let Some(name) = line.strip_prefix("chain ") {
            chain = name;
        } else if line.contains(" hook forward ") && !table.ends_with(firewall::TABLE) {
            let policy = if line.contains("policy drop") {
                " (policy drop)"
            } else {
                ""
            };
            found.push(format!("{table} {chain}{policy}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::Round::{Dropped, Forwarded, Inconclusive};
    use super::*;

    #[test]
    fn only_a_loss_that_lasts_and_spares_the_host_itself_is_a_fault() {
        for (rounds, expected) in [
            (&[Dropped, Dropped, Dropped][..], true),
            (&[Dropped, Dropped, Forwarded, Dropped, Dropped], false),
            (&[Dropped, Dropped, Inconclusive, Dropped], false),
            (&[Inconclusive; 5], false),
            (&[Dropped, Dropped, Dropped, Forwarded], false),
        ] {
            let mut losses = Losses::default();
            for round in rounds {
                losses.record(*round);
            }
            assert_eq!(losses.is_fault(), expected, "{rounds:?}");
        }
    }

    #[test]
    fn the_forward_chains_of_other_tables_are_named() {
        let listed = "table inet khactl-pods {\n\tchain forward {\n\t\ttype filter hook forward priority -10; policy accept;\n\t}\n}\n\
                      table inet site {\n\tchain in {\n\t\ttype filter hook input priority 0; policy drop;\n\t}\n\
                      \tchain through {\n\t\ttype filter hook forward priority 0; policy drop;\n\t}\n}\n";
        assert_eq!(forward_chains(listed), ["inet site through (policy drop)"]);
    }
}
