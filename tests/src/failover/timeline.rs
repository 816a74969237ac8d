//! Checks which hosts answered for the VIP during a fault against what the fault should cause. No I/O.

use std::time::Duration;

use super::fault::{Fault, Placement};

/// A period in which one host answered for the VIP without a significant gap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Turn {
    /// The host's name, or the MAC address of an unknown machine.
    pub(super) host: String,
    /// Its first answer.
    pub(super) from: Duration,
    /// Its last answer.
    pub(super) to: Duration,
}

/// One fault, from its injection until the cluster was healthy again.
#[derive(Debug)]
pub(super) struct Timeline<'a> {
    pub(super) fault: Fault,
    /// The VIP's holder when the fault was injected.
    pub(super) victim: &'a str,
    /// The hosts that answered from then on, ordered by their first answer.
    pub(super) turns: &'a [Turn],
    /// When the fault was undone.
    pub(super) undone: Duration,
    /// The VIP's holder once the cluster was healthy again.
    pub(super) last: &'a str,
}

impl Timeline<'_> {
    /// Describes how the VIP's placement differs from the expected one, if it does.
    pub(super) fn violation(&self) -> Option<String> {
        match self.fault.expected_placement() {
            Placement::Stays => self.check_stayed(),
            Placement::Moves => self.check_moved(),
            Placement::Anywhere => None,
        }
    }

    /// Whether the victim's original lease was still valid at `at`: the victim answered then or later, in a period that began before
    /// the fault was undone.
    pub(super) fn lease_ran_at(&self, at: Duration) -> bool {
        self.turns
            .iter()
            .any(|turn| turn.host == self.victim && turn.from < self.undone && turn.to >= at)
    }

    /// The VIP must have stayed on the victim throughout.
    fn check_stayed(&self) -> Option<String> {
        let victim = self.victim;
        if let Some(other) = self.first_other() {
            return Some(format!("the VIP left {victim}: {} answered", other.host));
        }
        (self.last != victim).then(|| format!("the VIP left {victim} for {}", self.last))
    }

    /// Another host must have taken the VIP during the fault, and kept it.
    fn check_moved(&self) -> Option<String> {
        let victim = self.victim;
        let Some(moved) = self
            .first_other()
            .map(|turn| turn.from)
            .filter(|at| *at < self.undone)
        else {
            return Some(format!("nobody but {victim} answered while it lasted"));
        };
        let again =
            |turn: &Turn| turn.host == victim && turn.from > moved && turn.from < self.undone;
        if self.turns.iter().any(again) {
            return Some(format!("{victim} answered again while it lasted"));
        }
        (self.last == victim && !self.fault.may_return())
            .then(|| format!("{victim} has the VIP again, and nobody prefers it"))
    }

    fn first_other(&self) -> Option<&Turn> {
        self.turns.iter().find(|turn| turn.host != self.victim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(host: &str, from_ms: u64, to_ms: u64) -> Turn {
        Turn {
            host: host.to_owned(),
            from: Duration::from_millis(from_ms),
            to: Duration::from_millis(to_ms),
        }
    }

    /// The fault is injected on `a` at 0 ms and undone at 1000 ms.
    fn violation(fault: Fault, turns: &[(&str, u64)], last: &str) -> Option<String> {
        let turns: Vec<_> = turns
            .iter()
            .map(|(host, from_ms)| turn(host, *from_ms, *from_ms))
            .collect();
        Timeline {
            fault,
            victim: "a",
            turns: &turns,
            undone: Duration::from_secs(1),
            last,
        }
        .violation()
    }

    #[test]
    fn a_vip_that_must_stay_allows_gaps_but_no_other_holder() {
        let fault = Fault::KhadKilled;
        assert_eq!(violation(fault, &[("a", 0), ("a", 60)], "a"), None);
        let wrong: [&[(&str, u64)]; 3] = [
            &[("a", 0), ("b", 50)],
            &[("a", 0), ("b", 50), ("a", 300)],
            &[("a", 0), ("b", 1500), ("a", 1700)],
        ];
        for turns in wrong {
            assert!(violation(fault, turns, "a").is_some(), "{turns:?}");
        }
        assert!(violation(fault, &[("a", 0)], "b").is_some());
    }

    #[test]
    fn a_vip_that_must_move_does_so_during_the_fault_and_does_not_return() {
        let fault = Fault::BothStopped;
        assert_eq!(violation(fault, &[("a", 0), ("b", 240)], "b"), None);
        let wrong: [(&[(&str, u64)], &str); 4] = [
            (&[("a", 0)], "a"),
            (&[("a", 0), ("b", 1001)], "b"),
            (&[("a", 0), ("b", 240), ("a", 800)], "b"),
            (&[("a", 0), ("b", 240), ("a", 1500)], "a"),
        ];
        for (turns, last) in wrong {
            assert!(violation(fault, turns, last).is_some(), "{turns:?}");
        }
    }

    #[test]
    fn a_partitioned_host_may_regain_the_vip_only_after_the_heal() {
        let fault = Fault::CutOff;
        let after = [("a", 0), ("b", 240), ("a", 1500)];
        assert_eq!(violation(fault, &after, "a"), None);
        let before = [("a", 0), ("b", 240), ("a", 800)];
        assert!(violation(fault, &before, "a").is_some());
    }

    #[test]
    fn a_lease_ran_until_its_holders_last_answer_before_the_heal() {
        let turns = [
            turn("a", 0, 220),
            turn("b", 240, 2000),
            turn("a", 1500, 2000),
        ];
        let timeline = Timeline {
            fault: Fault::VoterRestarted,
            victim: "a",
            turns: &turns,
            undone: Duration::from_secs(1),
            last: "a",
        };
        let ran_at = |ms| timeline.lease_ran_at(Duration::from_millis(ms));
        assert!(ran_at(90) && ran_at(220) && !ran_at(221));
    }

    #[test]
    fn a_vip_that_may_be_anywhere_is_never_a_violation() {
        let turns = [("a", 0), ("b", 20), ("a", 500)];
        assert_eq!(violation(Fault::KhavipKilled, &turns, "a"), None);
    }
}
