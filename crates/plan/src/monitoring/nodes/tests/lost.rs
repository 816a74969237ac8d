use khactl_model::event;
use khactl_model::nodes::Reach;

use super::*;
use crate::nodes::lost::Verdict;

const LOST: Reach = Reach::Unreachable {
    since_ms: BOOT_MS - 7_000,
    answered_before: true,
};

/// Stores a verdict on n1, and returns its events.
fn assess(world: &mut World, reach: Reach, mass_loss: bool) -> Vec<(String, Option<u64>)> {
    let reach = [("n1".to_owned(), reach)].into();
    let verdict = Verdict { reach, mass_loss };
    let events = world.view().reach_events(&verdict).into_iter();
    (world.facts.reach, world.facts.mass_loss) = (verdict.reach, mass_loss);
    events.map(|it| (it.kind, it.duration_ms)).collect()
}

#[test]
fn a_lost_node_is_silent_at_once_and_has_one_event_for_each_change() {
    let mut world = World::new("", 2);
    assert_eq!(assess(&mut world, Reach::Answers, false), []);
    let lost = [(event::NODE_LOST.to_owned(), None)];
    assert_eq!(assess(&mut world, LOST, false), lost);
    assert_eq!(assess(&mut world, LOST, false), []);
    assert_eq!(world.codes(), [codes::NODE_STATUS_LOST]);
    assert_eq!(world.view().list()[1].state, "silent");
    let returned = [(event::NODE_REACHABLE.to_owned(), Some(7_000))];
    assert_eq!(assess(&mut world, Reach::Answers, false), returned);
    assert!(world.codes().is_empty());

    assert_eq!(assess(&mut world, LOST, true), lost);
    assert_eq!(assess(&mut world, LOST, true), []);
    assert_eq!(world.codes(), [codes::NODE_STATUS_MASS_LOSS]);
}

#[test]
fn a_planned_reboot_is_no_loss() {
    let mut world = World::new("", 2);
    world.reboot("n1", WALL_MS);
    assert_eq!(assess(&mut world, LOST, false), []);
    assert!(world.codes().is_empty());
}
