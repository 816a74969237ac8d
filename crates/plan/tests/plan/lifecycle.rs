//! A simulation of a cluster's whole life: the real planning code under seeded sequences of operations and faults, checked against
//! the three rules for data. `KHACTL_LIFECYCLE_SEEDS` sets the number of seeds, and `KHACTL_SIM_FIRST` the first one.

mod actions;
mod backups;
mod data;
mod membership;
mod restores;
mod world;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use actions::{Action, Fault, Request};
use world::World;

/// The violation, if there is one.
type Checked = Result<(), String>;

/// A fault of a released version, put back by altering what the real code is given or what it returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    /// A member that fails etcd's startup check counts as the corrupt one, without a comparison of hashes.
    BlamesExitingMember,
    /// Retention counts the backups that a join token or a rotation triggers.
    CountsTriggeredBackups,
    /// A committed restore waits for every component of every host.
    RestoreAwaitsAllHosts,
    /// A restore on a clean host stores a rotation's second key under the name of the first.
    SecondKeyReplacesFirst,
    /// A rotation does not notice that a host has missed its turn.
    IgnoresMissedTurn,
    /// Backups have no lineage, so their history is inferred from names and clocks.
    InfersLineage,
    /// Continuous backup resumes from the current timeline's newest full backup.
    ResumesAtNewestFull,
}

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(violation()) }
}

fn run(start: &World, actions: &[Action]) -> Checked {
    let mut world = start.clone();
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        actions.iter().try_for_each(|action| {
            action.apply(&mut world)?;
            world.target.check_restores()
        })?;
        world.finish()
    }));
    outcome.unwrap_or_else(|_| Err("panic: see above".to_owned()))
}

/// Removes actions for as long as the same rule is violated.
fn minimize(start: &World, mut actions: Vec<Action>, violation: &str) -> String {
    let rule = violation.split(':').next().unwrap_or_default();
    let shorter = (0..actions.len()).rev().find_map(|index| {
        let mut shorter = actions.clone();
        shorter.remove(index);
        run(start, &shorter)
            .err()
            .filter(|found| found.starts_with(rule))
            .map(|found| (index, found))
    });
    match shorter {
        Some((index, violation)) => {
            actions.remove(index);
            minimize(start, actions, &violation)
        }
        None => format!("{violation}\nminimal sequence: {actions:?}"),
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

#[test]
fn no_sequence_violates_the_rules_for_data() {
    simulate(&World::new(None), actions::sequence);
}

#[test]
fn no_sequence_with_reboots_and_nodes_violates_the_rules_for_data() {
    let mut start = World::new(None);
    start.cluster.add_nodes(&["cp2", "n1", "n2"], 1);
    simulate(&start, actions::sequence_with_nodes);
}

#[test]
fn no_sequence_with_recoveries_joins_and_removals_violates_the_rules_for_data() {
    simulate(&World::new(None), actions::sequence_with_recoveries);
}

#[test]
fn no_sequence_at_the_base_level_violates_the_rules_for_data() {
    let mut start = World::new(None);
    start.cluster.state.feature_level = khactl_model::state::BASE_LEVEL;
    simulate(&start, actions::sequence);
    simulate(&start, actions::sequence_with_recoveries);
    start.cluster.add_nodes(&["cp2", "n1", "n2"], 1);
    simulate(&start, actions::sequence_with_nodes);
}

fn simulate(start: &World, sequence: fn(u64) -> Vec<Action>) {
    let (first, count) = (
        setting("KHACTL_SIM_FIRST", 0),
        setting("KHACTL_LIFECYCLE_SEEDS", 25),
    );
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for thread in 0..threads {
            scope.spawn(move || {
                for seed in (first..first + count).skip(thread).step_by(threads) {
                    let actions = sequence(seed);
                    if let Err(violation) = run(start, &actions) {
                        panic!("seed {seed}: {}", minimize(start, actions, &violation));
                    }
                    if (seed - first) % 5_000 == 4_999 {
                        println!(
                            "life cycle simulation: {} of {count} seeds",
                            seed - first + 1
                        );
                    }
                }
            });
        }
    });
}

#[test]
fn the_simulation_finds_each_defect_that_is_put_back() {
    // Some defects do harm in one seed of several hundred, so each search starts near one.
    for (defect, rule, first_seed) in [
        (Defect::BlamesExitingMember, "last copy", 442),
        (Defect::CountsTriggeredBackups, "restorable range", 411),
        (Defect::RestoreAwaitsAllHosts, "convergence", 411),
        (Defect::SecondKeyReplacesFirst, "restorable keys", 411),
        (Defect::IgnoresMissedTurn, "readable Secrets", 1_138),
    ] {
        assert_found(defect, rule, actions::sequence, first_seed..4_000);
    }
}

#[test]
fn the_simulation_finds_each_defect_of_the_lineage_that_is_put_back() {
    for (defect, rule) in [
        (Defect::InfersLineage, "mixed restore"),
        (Defect::ResumesAtNewestFull, "whole range"),
    ] {
        // Inference mixes a restore in about one seed of 200, so the search starts near one.
        assert_found(defect, rule, actions::sequence_with_recoveries, 166..1_000);
    }
}

fn assert_found(
    defect: Defect,
    rule: &str,
    sequence: fn(u64) -> Vec<Action>,
    mut seeds: Range<u64>,
) {
    let start = World::new(Some(defect));
    let violates =
        |seed: &u64| run(&start, &sequence(*seed)).is_err_and(|found| found.starts_with(rule));
    let seed = seeds
        .find(violates)
        .unwrap_or_else(|| panic!("{defect:?} goes unnoticed"));
    println!("{defect:?}: seed {seed}");
    assert_eq!(
        run(&World::new(None), &sequence(seed)),
        Ok(()),
        "seed {seed} without {defect:?}"
    );
}

#[test]
fn a_copy_restored_during_a_second_quick_restore_is_foreign() {
    use Action::{ForeignBackup, MissTurn, Operator, Rounds};
    let start = World::new(None);
    for host in 1..=3 {
        let restore = Operator(Request::Restore(host, true));
        let actions = [restore, Rounds(15), MissTurn, restore, ForeignBackup];
        assert_eq!(run(&start, &actions), Ok(()), "on cp{host}");
    }
}

#[test]
fn defragmentation_never_makes_a_corrupt_member_the_leader() {
    let mut world = World::new(None);
    world.cluster.etcd_leader = 2;
    // The full disk prevents the repair.
    for action in [
        Action::Host(1, Fault::FillDisk),
        Action::Host(1, Fault::Corrupt),
        Action::TwoHours,
        Action::Operator(Request::Defragment),
    ] {
        action.apply(&mut world).unwrap();
    }
    for _ in 0..40 {
        world.rounds(1).unwrap();
        assert_ne!(world.cluster.etcd_leader, 1);
    }
    assert_eq!(world.cluster.etcd_leader, 3);
}

#[test]
fn corruption_is_silent_until_a_backup_compares_the_members() {
    let mut world = World::new(None);
    for (action, is_damaged) in [
        (Action::Host(2, Fault::Corrupt), true),
        (Action::TwoHours, false),
    ] {
        action.apply(&mut world).unwrap();
        world.rounds(40).unwrap();
        assert_eq!(world.data.is_damaged(&world.cluster), is_damaged);
    }
}
