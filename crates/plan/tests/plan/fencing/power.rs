//! The graces before a fence, the waits during it, and the power-on after it.

use khactl_model::health::Observation;
use khactl_model::state::{FenceStage, PowerCommand, TurnCommand};
use khactl_plan::health::Observations;
use khactl_plan::nodes::fencing::{
    DETACH_WAIT_MS, Remains, Step, Verdict, advisory, is_deletion_due,
};

use super::Leader;

const EMPTY: Remains = Remains {
    tainted: true,
    pods: 0,
    attachments: 0,
    back_ms: 0,
    cached: false,
};

/// The second at which n1 is powered off if it stays lost; `None` if that takes over 20 minutes.
fn fenced_at_s(mut leader: Leader) -> Option<u64> {
    (leader.now_ms / 1_000..1_200).find(|second| {
        leader.now_ms = second * 1_000;
        leader
            .leases
            .observe("n1", Some("7".to_owned()), leader.now_ms);
        matches!(leader.verdict("n1"), Verdict::Due(_))
    })
}

fn fence(leader: &mut Leader, automatic: bool) {
    leader.state.nodes.fencing.fences.clear();
    let id = leader.apply(leader.view().begin("n1", automatic).unwrap());
    leader.advance("n1", id.unwrap(), FenceStage::Off).unwrap();
}

fn power_on(leader: &Leader) -> Option<PowerCommand> {
    leader
        .view()
        .power_on("n1", EMPTY, leader.now_ms.cast_signed())
}

#[test]
fn a_rebooting_node_only_seems_lost_and_its_next_start_ends_the_grace() {
    let mut leader = Leader::with_lost_nodes();
    leader.facts.reports.get_mut("n1").unwrap().0.shutting_down = true;
    // A cluster that awaits its raise would refuse the entry.
    let mut old = leader.clone();
    old.state.feature_level = khactl_model::state::POWER_LEVEL - 1;
    assert_eq!(old.view().shutdowns(), None);
    assert_eq!(fenced_at_s(leader.clone()), Some(600));
    assert!(leader.view().manual("n1").is_ok());

    let mut leader = leader.with_power(", shutdownGrace: 2m");
    leader.apply(leader.view().shutdowns().unwrap()).unwrap();
    // The next leader has no reports.
    leader.facts.reports.clear();
    assert_eq!(fenced_at_s(leader.clone()), Some(120));

    leader.hear("n1", "first", |_| {});
    leader.apply(leader.view().shutdowns().unwrap()).unwrap();
    leader.facts.reports.clear();
    leader.lose("n1", 15_000, true);
    assert_eq!(fenced_at_s(leader), Some(30));
}

#[test]
fn a_node_that_is_missing_after_a_cold_start_is_fenced_after_five_minutes() {
    let mut leader = Leader::with_lost_nodes().with_power("");
    leader.lose("n1", 0, false);
    assert_eq!(fenced_at_s(leader.clone()), None);
    let names = ["n1".to_owned()].into();
    leader.apply(PowerCommand::Answered { names }).unwrap();
    assert_eq!(fenced_at_s(leader), Some(300));
}

#[test]
fn a_node_that_has_answered_keeps_its_grace_after_a_cold_start() {
    let leader = Leader::with_lost_nodes();
    // n1 joined at the time 0.
    for (uptimes_ms, wall_ms, is_excused) in [
        ([1_000, 299_999], 900_000, true),
        ([1_000, 300_000], 900_000, false),
        ([1_000, 60_000], 30_000, false),
        ([1_000, 60_000], -900_000, true),
    ] {
        let mut observations = Observations::new();
        for (agent_ms, id) in uptimes_ms.into_iter().zip(1..) {
            let mut seen = Observation::default();
            seen.up.agent_ms = agent_ms;
            observations.insert(id, (seen.into(), 0));
        }
        let view = leader.view();
        let excuse = view.excuse_of_cold_start("n1", &observations, wall_ms);
        assert_eq!(excuse.is_some(), is_excused, "{uptimes_ms:?} {wall_ms}");
    }
}

#[test]
fn the_delay_and_the_total_are_settings() {
    let leader = Leader::with_lost_nodes();
    assert!(advisory(&leader.spec).is_some());
    assert_eq!(
        fenced_at_s(leader.clone().with_power(", delay: 1m")),
        Some(60)
    );
    let mut leader = leader.with_power(", maxFenced: 2");
    assert!(advisory(&leader.spec).is_none());
    fence(&mut leader, true);
    assert!(matches!(leader.verdict("n2"), Verdict::Due(_)));
}

#[test]
fn the_planner_and_the_log_both_refuse_an_unwanted_power_on() {
    let changes: [fn(&mut Leader); 5] = [
        |leader| fence(leader, false),
        |leader| leader.state.nodes.records.get_mut("n1").unwrap().stopping = true,
        |leader| leader.state.nodes.fencing.restore = Some(leader.clone().restore()),
        |leader| {
            let name = "n1".to_owned();
            leader.apply(PowerCommand::KeepOff { name });
        },
        |leader| {
            let name = "n1".to_owned();
            leader.apply(TurnCommand::SetMaintenance { name, active: true });
        },
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let mut leader = Leader::with_lost_nodes().with_power("");
        fence(&mut leader, true);
        let late = power_on(&leader).unwrap();
        change(&mut leader);
        assert_eq!(power_on(&leader), None, "{index}");
        assert_eq!(leader.apply(late), None, "{index}");
    }
}

#[test]
fn a_node_is_powered_on_three_times_across_fences() {
    let mut leader = Leader::with_lost_nodes().with_power("");
    fence(&mut leader, true);
    for _ in 0..3 {
        leader.apply(power_on(&leader).unwrap()).unwrap();
        leader.now_ms += 60_000;
        assert_eq!(power_on(&leader), None);
        fence(&mut leader, true);
    }
    leader.now_ms += 86_400_000;
    assert_eq!(power_on(&leader), None);
    fence(&mut leader, true);
    assert!(power_on(&leader).is_some());
}

#[test]
fn a_node_returns_although_only_it_can_run_the_storage_controller() {
    let mut leader = Leader::with_lost_nodes();
    fence(&mut leader, true);
    leader.hear("n1", "second", |report| report.stopped = true);
    let mut remains = Remains {
        attachments: 1,
        back_ms: DETACH_WAIT_MS,
        ..EMPTY
    };
    assert!(matches!(
        leader.view().step("n1", remains),
        Step::Propose(_)
    ));
    remains.cached = true;
    assert_eq!(leader.view().step("n1", remains), Step::Wait);
}

#[test]
fn the_taint_controller_goes_first_but_is_not_needed() {
    assert!(!is_deletion_due(true, 0) && is_deletion_due(true, 1_000));
    assert!(!is_deletion_due(false, 19_000) && is_deletion_due(false, 20_000));
}
