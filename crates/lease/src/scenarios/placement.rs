//! Tests holder selection and stability: fitness, preference, ID, handovers and releases.

use super::cluster::{Cluster, T, configure};
use crate::random::Random;
use crate::rules::{Rule, Rules};
use crate::timing::MS;
use crate::{Configuration, Effect, Input, Member, Message};

fn fit(fit: bool, penalty: u8) -> Input {
    Input::Fit { fit, penalty }
}

/// Returns the host that replaces host 1, given the others' preferences and penalties. `None` marks an unfit host.
fn successor(preferences: [u8; 2], penalties: [Option<u8>; 2]) -> u64 {
    let mut cluster = Cluster::with_a_holder();
    let [second, third] = preferences;
    let members = [(1, 0), (2, second), (3, third)].map(|(id, preference)| Member {
        id,
        preference,
        proposer: true,
    });
    let configuration = Configuration::new(1, &members).expect("valid");
    for id in 1..=3 {
        cluster.step(id, configure(configuration));
    }
    for (id, penalty) in (2..).zip(penalties) {
        cluster.step(id, fit(penalty.is_some(), penalty.unwrap_or(0)));
    }
    cluster.run(T);
    cluster.host(1).lease = None;
    cluster.takeover_from(1).0
}

#[test]
fn p1_hosts_rank_by_fitness_then_preference_then_id() {
    assert_eq!(successor([0, 0], [Some(0), Some(0)]), 2, "the lower id");
    assert_eq!(successor([1, 0], [Some(0), Some(0)]), 3, "the preferred");
    assert_eq!(successor([1, 0], [Some(0), Some(1)]), 2, "the fitter");
    assert_eq!(successor([0, 1], [None, Some(3)]), 3, "the only fit");
}

#[test]
fn p1_a_last_resort_waits_no_longer_where_the_hosts_are_far_apart() {
    let mut cluster = Cluster::with_a_holder();
    cluster.delay = 15 * MS;
    for id in 2..=3 {
        cluster.step(id, fit(true, 50));
    }
    cluster.run(4 * T);
    cluster.host(1).lease = None;
    let (_, took) = cluster.takeover_from(1);
    assert!(took <= T + 600 * MS, "{took} ns");
}

#[test]
fn flapping_fitness_does_not_move_the_lease() {
    let mut cluster = Cluster::with_a_holder();
    let ballot = cluster.ballot_of(1);
    let mut random = Random::new(7);
    for _ in 0..3_600 {
        let id = 1 + random.below(3);
        let penalty = u8::try_from(random.below(3)).expect("small");
        cluster.step(id, fit(random.percent(50), penalty));
        cluster.run(50 * MS);
        assert_eq!(cluster.holder(), Some(1));
    }
    assert_eq!(cluster.ballot_of(1), ballot, "held all the while");
}

/// The successor that host 1 chooses by default.
fn default_successor(cluster: &mut Cluster) -> u64 {
    let start = cluster.now;
    cluster.step(1, Input::HandOver { successor: None });
    let mut effect_log = cluster.effects_since(1, start).into_iter();
    let name = effect_log.find_map(|effect| match effect {
        Effect::Send {
            message: Message::Release { successor, .. },
            ..
        } => Some(successor),
        _ => None,
    });
    name.expect("released")
}

#[test]
fn p9_the_default_successor_is_the_fittest_responsive_host_and_takes_over_at_once() {
    let mut cluster = Cluster::with_a_holder();
    cluster.run(T);
    assert_eq!(
        default_successor(&mut cluster),
        2,
        "of equals the first in rank"
    );
    let (holder, took) = cluster.takeover_from(1);
    assert_eq!(holder, 2);
    assert!(took <= 2 * MS, "{took} ns");

    let mut cluster = Cluster::with_a_holder();
    cluster.step(2, fit(true, 1));
    cluster.run(T);
    assert_eq!(default_successor(&mut cluster), 3, "the fitter");
    let (holder, took) = cluster.takeover_from(1);
    assert_eq!(holder, 3);
    assert!(took <= 2 * MS, "{took} ns");
}

#[test]
fn p9_an_unfit_or_unresponsive_host_is_not_chosen() {
    let mut cluster = Cluster::with_a_holder();
    cluster.step(2, fit(false, 0));
    cluster.run(T);
    assert_eq!(default_successor(&mut cluster), 3, "the other cannot serve");

    let mut cluster = Cluster::with_a_holder();
    cluster.run(T);
    cluster.host(2).lease = None;
    cluster.run(T / 2);
    assert_eq!(default_successor(&mut cluster), 3, "the other is gone");

    let mut cluster = Cluster::with_a_holder();
    for id in 2..=3 {
        cluster.step(id, fit(false, 0));
    }
    cluster.run(T);
    assert_eq!(default_successor(&mut cluster), 0, "nobody can serve");
}

#[test]
fn p9_if_the_successor_misses_the_release_another_takes_over_after_a_quarter_lease() {
    let mut cluster = Cluster::with_a_holder();
    cluster.cut = vec![(1, 3)];
    cluster.step(1, Input::HandOver { successor: Some(3) });
    let (holder, took) = cluster.takeover_from(1);
    assert_eq!(holder, 2);
    assert!((T / 4..T + 20 * MS).contains(&took), "{took} ns");
}

#[test]
fn p9_a_lost_release_costs_the_rest_of_the_lease() {
    let mut cluster = Cluster::with_a_holder();
    cluster.cut = vec![(1, 2), (1, 3)];
    cluster.step(1, Input::HandOver { successor: Some(3) });
    let (_, took) = cluster.takeover_from(1);
    assert!(took <= T + 20 * MS, "{took} ns");
}

#[test]
fn p7_without_ballot_retirement_a_holder_that_cannot_receive_is_never_replaced() {
    let mut cluster = Cluster::under(Rules::without(Rule::DeadBallot, T));
    cluster.cut = vec![(2, 1), (3, 1)];
    cluster.run(40 * T);
    assert_eq!(cluster.holder(), None);
}

#[test]
fn p7_without_the_release_a_holder_that_cannot_receive_is_replaced_after_two_leases() {
    let mut cluster = Cluster::under(Rules::without(Rule::ReleaseOfTheLost, T));
    cluster.cut = vec![(2, 1), (3, 1)];
    let (_, took) = cluster.takeover_from(1);
    assert!(took > 3 * T / 2, "{took} ns");
}

#[test]
fn p1_the_next_in_rank_lets_a_slow_first_one_propose_before_it_tries_itself() {
    let mut cluster = Cluster::with_a_holder();
    // Exceeds the round trips used for the rank delays, as when hosts suddenly become busy.
    cluster.delay = 6 * MS / 5;
    let ballot = cluster.ballot_of(1);
    // K2, and what K5 sends.
    cluster.host(1).lease = None;
    cluster.host(1).open_until = 0;
    let release = Message::Release {
        ballot,
        successor: 0,
    };
    let arrival = cluster.now + cluster.delay;
    for to in 2..=3 {
        cluster.in_flight.push_back((arrival, 1, to, release));
    }
    let (holder, took) = cluster.takeover_from(1);
    assert_eq!(holder, 2);
    assert!(took <= 10 * MS, "seven ways and no duel: {took} ns");
}

fn interrupt(cluster: &mut Cluster, duration: u64) {
    cluster.cut = vec![(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
    cluster.run(duration);
    assert_eq!(cluster.holder(), None);
    cluster.cut = Vec::new();
}

#[test]
fn p11_the_former_holder_gets_the_lease_back_after_an_interruption_of_all_hosts() {
    let mut cluster = Cluster::with_a_holder();
    cluster.step(1, Input::HandOver { successor: Some(3) });
    cluster.run(2 * T);
    for duration_ms in (350..=5_000).step_by(31) {
        interrupt(&mut cluster, duration_ms * MS);
        cluster.run(2 * T);
        assert_eq!(cluster.holder(), Some(3), "after {duration_ms} ms");
    }
}

#[test]
fn p11_a_holder_that_died_in_the_interruption_is_awaited_only_once() {
    let mut cluster = Cluster::with_a_holder();
    cluster.host(1).lease = None;
    interrupt(&mut cluster, 1_500 * MS);
    let (_, took) = cluster.takeover_from(1);
    assert!(took <= 2 * T, "{took} ns");
}
