//! The automation as a whole is never worse than doing nothing.

mod server;
mod world;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use world::{CLIENTS, END_MS, Mode, Outcome, Situation, Trouble, simulate};

/// Each client loses three seconds.
const ONE_FAILOVER: usize = 3 * CLIENTS;

fn only(trouble: Trouble) -> Situation {
    Situation {
        trouble,
        host: 0,
        has_dead_host: false,
        has_rollout: false,
        load: 1,
    }
}

/// The outcome, unless it breaks the rule.
fn validate(situation: Situation, mode: Mode) -> Result<Outcome, String> {
    let (own, paused) = (simulate(situation, mode), simulate(situation, Mode::Paused));
    if own.actions.iter().any(|(at_ms, _)| *at_ms > END_MS * 2 / 3) {
        Err(format!("the actions do not end: {own:?}"))
    } else if own.served + ONE_FAILOVER < paused.served
        || own.heavy_served + 3 < paused.heavy_served
    {
        Err(format!("{own:?} is worse than {paused:?}"))
    } else {
        Ok(own)
    }
}

#[test]
fn an_overload_is_reported_and_nothing_is_done() {
    for trouble in [
        Trouble::Greedy(80),
        Trouble::Greedy(900),
        Trouble::Herd(400),
    ] {
        let outcome = validate(only(trouble), Mode::On).unwrap();
        assert!(
            outcome.actions.is_empty() && outcome.is_overloaded,
            "{trouble:?}: {outcome:?}"
        );
    }
}

/// The negative control.
#[test]
fn without_the_measurement_of_progress_an_overload_cascades() {
    let greedy = only(Trouble::Greedy(400));
    assert!(
        validate(greedy, Mode::Blind)
            .unwrap_err()
            .starts_with("the actions do not end")
    );
    let [blind, paused] =
        [Mode::Blind, Mode::Paused].map(|mode| simulate(only(Trouble::Herd(400)), mode));
    assert!(blind.count("kill") > 0, "{blind:?}");
    assert!(
        blind.heavy_served < paused.heavy_served,
        "{blind:?}, {paused:?}"
    );
}

#[test]
fn a_wrong_measurement_of_the_demand_costs_one_reset() {
    for weight in [80, 400, 900] {
        let outcome = simulate(only(Trouble::Greedy(weight)), Mode::EqualDemand);
        assert_eq!(
            (outcome.actions.len(), outcome.count("reset")),
            (1, 1),
            "{outcome:?}"
        );
    }
}

#[test]
fn a_broken_server_loses_its_clients_once_and_keeps_the_roles() {
    for (trouble, kills) in [(Trouble::Slower(40), 0), (Trouble::Frozen(END_MS), 1)] {
        let (own, paused) = (
            simulate(only(trouble), Mode::On),
            simulate(only(trouble), Mode::Paused),
        );
        assert_eq!(
            ["reset", "kill", "move"].map(|kind| own.count(kind)),
            [1, kills, 0],
            "{own:?}"
        );
        assert!(
            paused.actions.is_empty() && own.served > paused.served + ONE_FAILOVER,
            "{own:?}, {paused:?}"
        );
    }
}

#[test]
fn clients_return_after_a_stall_only_if_they_overload_another_server() {
    for (ms, has_dead_host, load, returns) in [
        (20_735, true, 5, 1),
        // No other server is healthy, so only the restart displaces the clients.
        (28_378, true, 10, 1),
        (3_000, true, 3, 1),
        (3_000, false, 10, 2),
        (20_735, false, 1, 0),
    ] {
        let situation = Situation {
            has_dead_host,
            load,
            ..only(Trouble::Frozen(ms))
        };
        let outcome = validate(situation, Mode::On).unwrap();
        assert_eq!(
            (outcome.count("return"), outcome.is_overloaded),
            (returns, false),
            "{situation:?}: {outcome:?}"
        );
    }
}

#[test]
fn a_rolling_restart_under_load_resets_no_server_that_has_taken_clients() {
    for load in [5, 6] {
        let situation = Situation {
            host: 1,
            has_rollout: true,
            load,
            ..only(Trouble::Frozen(13_000))
        };
        let outcome = simulate(situation, Mode::On);
        assert_eq!(
            (outcome.count("reset"), outcome.starts),
            (1, 4),
            "{situation:?}: {outcome:?}"
        );
    }
}

#[test]
fn a_slow_member_that_every_write_needs_keeps_its_clients_and_its_roles() {
    for (host, load) in [(0, 1), (1, 1), (1, 3), (0, 15), (1, 15)] {
        let situation = Situation {
            host,
            load,
            has_dead_host: true,
            ..only(Trouble::SlowDisk)
        };
        let outcome = validate(situation, Mode::On).unwrap();
        assert_eq!(outcome.actions, [], "{situation:?}");
    }
}

#[test]
fn a_slow_host_loses_its_clients_only_if_the_others_can_take_them() {
    for (load, resets) in [(1, 1), (2, 1), (8, 0), (15, 0), (40, 0)] {
        let situation = Situation {
            host: 1,
            load,
            ..only(Trouble::SlowDisk)
        };
        let outcome = validate(situation, Mode::On).unwrap();
        assert_eq!(outcome.count("reset"), resets, "{situation:?}: {outcome:?}");
    }
}

#[test]
fn a_short_interruption_of_all_hosts_causes_no_action_and_blames_no_link() {
    for ms in [500, 1_500, 2_000, 3_000, 5_000] {
        let outcome = simulate(only(Trouble::Interruption(ms)), Mode::On);
        assert!(
            outcome.actions.is_empty() && !outcome.has_blamed_link,
            "{ms}: {outcome:?}"
        );
    }
}

#[test]
fn a_change_of_arguments_gets_through_an_overload() {
    for trouble in [Trouble::Greedy(400), Trouble::Herd(300)] {
        let outcome = simulate(
            Situation {
                has_rollout: true,
                ..only(trouble)
            },
            Mode::On,
        );
        assert_eq!(
            (outcome.starts, outcome.count("kill")),
            (3, 0),
            "{trouble:?}: {outcome:?}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if std::env::var_os("KHACTL_ALL").is_some() { 400 } else { 30 }, rng_seed: RngSeed::Fixed(86), max_shrink_iters: 0, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_actions_end_and_serve_no_fewer_requests_than_a_pause(
        trouble in prop_oneof![
            (20..1_200_u64).prop_map(Trouble::Greedy),
            (20..400_u64).prop_map(Trouble::Herd),
            (2..200_u64).prop_map(Trouble::Slower),
            (2..100_u64).prop_map(Trouble::AllSlower),
            Just(Trouble::SlowDisk),
            (500..30_000_u64).prop_map(Trouble::Frozen),
            (500..30_000_u64).prop_map(Trouble::Interruption),
        ],
        host in 0..2_usize,
        beside in 0..3,
        load in prop_oneof![Just(1), 2..25_u64],
    ) {
        let situation = Situation { trouble, host, has_dead_host: beside == 1, has_rollout: beside == 2, load };
        prop_assert_eq!(validate(situation, Mode::On).err(), None);
    }
}
