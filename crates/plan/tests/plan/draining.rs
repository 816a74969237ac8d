//! Reboots, node rollouts and maintenance.

use khactl_errors::codes;
use khactl_model::command::{Command, OperationKind as Kind, UpgradeCommand};
use khactl_model::component::ComponentName::Etcd;
use khactl_model::state::{OperationState, RecordCommand, TurnCommand};
use khactl_model::status::Problem;
use khactl_plan::operation::{
    RebootSelection, abort, lacking_images, retry_node_rollout, skipped_reboots,
};

use crate::engine::begin;
use crate::fake::{FakeCluster, plan_as_new_leader};
use crate::fake_nodes::{BROKEN, REJECTED};
use crate::repair::{problem_text, rounds};

fn with_nodes(max_unavailable: u16) -> FakeCluster {
    let mut cluster = FakeCluster::of(3);
    cluster.add_nodes(&["n1", "n2", "n3"], max_unavailable);
    cluster
}

fn finish(cluster: &mut FakeCluster) {
    rounds(cluster, 3);
    cluster.run_until(|cluster| cluster.state.running_operations().next().is_none());
}

/// cp2 has been told to reboot, and has not done so yet.
fn told_to_reboot() -> FakeCluster {
    let mut cluster = begin(Kind::Reboot);
    cluster.run_until(|cluster| cluster.state.reboot_from("cp2").is_some());
    cluster
}

#[test]
fn a_reboot_selects_its_hosts_and_ends_with_the_one_that_follows_it() {
    let mut cluster = with_nodes(1);
    let selection = RebootSelection {
        if_required: true,
        follower: "cp2",
        ..RebootSelection::default()
    };
    assert_eq!(cluster.reboot(&selection), Ok(0));
    cluster.nodes.reboot_required = ["cp1", "cp2", "n2", "n3"].map(str::to_owned).into();
    cluster.set_maintenance("n3", true);
    cluster.round();
    cluster.reboot(&selection).unwrap();
    cluster.run_until(|cluster| cluster.state.reboot_from("cp1").is_some());
    assert!(cluster.leader_id != 1 && cluster.etcd_leader != 1 && cluster.state.is_drained(1));
    finish(&mut cluster);
    assert_eq!(cluster.nodes.rebooted, ["n2", "cp1", "cp2"]);
}

#[test]
fn a_node_that_has_not_reported_is_not_taken_to_need_no_reboot() {
    let mut cluster = with_nodes(1);
    cluster.set_maintenance("n3", true);
    let (_, at_ms) = cluster.nodes.facts.reports.remove("n2").unwrap();
    cluster.nodes.facts.since_ms = at_ms;
    let selection = RebootSelection {
        if_required: true,
        ..RebootSelection::default()
    };
    assert_eq!(
        cluster.reboot(&selection).unwrap_err(),
        codes::REBOOT_UNSAFE
    );
    let skipped = cluster.with_reports(&cluster.reports(), skipped_reboots);
    assert_eq!(skipped, ["n2", "n3"]);
}

#[test]
fn only_a_cluster_without_redundancy_can_accept_an_interruption() {
    let hosts = ["cp1".to_owned()];
    let accepted = RebootSelection {
        hosts: &hosts,
        accept_interruption: true,
        ..RebootSelection::default()
    };
    for size in [1, 2] {
        let mut cluster = FakeCluster::of(size);
        assert_eq!(cluster.reboot_all(), Err(codes::INTERRUPTION_NOT_CONFIRMED));
        cluster.reboot(&accepted).unwrap();
        finish(&mut cluster);
        assert_eq!(cluster.nodes.rebooted, hosts);
    }
    let faults: [fn(&mut FakeCluster); 4] = [
        |cluster| cluster.silent = [3].into(),
        |cluster| cluster.exit("cp3", Etcd, 1),
        |cluster| cluster.set_maintenance("cp3", true),
        |cluster| cluster.unable_to_reboot = [1].into(),
    ];
    for fault in faults {
        let mut cluster = FakeCluster::of(3);
        fault(&mut cluster);
        assert_eq!(cluster.reboot(&accepted), Err(codes::REBOOT_UNSAFE));
    }
}

#[test]
fn a_member_does_not_reboot_if_another_has_failed_since_it_was_told_to() {
    let mut cluster = told_to_reboot();
    cluster.silent.insert(3);
    rounds(&mut cluster, 10);
    assert!(cluster.nodes.rebooted.is_empty());
    cluster.silent.clear();
    finish(&mut cluster);
    assert_eq!(cluster.nodes.rebooted.len(), 3);
}

#[test]
fn nothing_restarts_while_an_aborted_reboot_may_still_take_place() {
    let mut cluster = told_to_reboot();
    cluster.propose(abort(&cluster.state, 1, "test"));
    assert_eq!(cluster.restart(Etcd), Err(codes::RESTART_UNSAFE));
    assert_eq!(cluster.reboot_all(), Err(codes::REBOOT_UNSAFE));
    cluster.wall_s += 301;
    cluster.restart(Etcd).unwrap();
}

#[test]
fn a_member_that_does_not_reboot_fails_the_operation() {
    let mut cluster = told_to_reboot();
    cluster.nodes.command_fails = true;
    rounds(&mut cluster, 20);
    assert_eq!(cluster.state.host_in_turn(), Some(2));
    cluster.wall_s += 301;
    finish(&mut cluster);
    assert_eq!(cluster.state.operations[&1].state, OperationState::Failed);
}

#[test]
fn the_operation_shows_why_a_reboot_command_fails() {
    let failure = Problem {
        code: codes::REBOOT_COMMAND_FAILED.to_owned(),
        host: String::new(),
        subject: String::new(),
        text: "an inhibitor blocks it".to_owned(),
        advice: String::new(),
    };
    let planned = |cluster: &FakeCluster| {
        let mut reports = cluster.reports();
        reports
            .get_mut(&2)
            .unwrap()
            .0
            .problems
            .push(failure.clone());
        format!("{:?}", cluster.with_reports(&reports, plan_as_new_leader))
    };
    let mut member = told_to_reboot();
    let plan = planned(&member);
    assert!(
        plan.contains("cp2 has not rebooted, because an inhibitor"),
        "{plan}"
    );
    member.wall_s += 301;
    let plan = planned(&member);
    assert!(
        plan.contains("five minutes, because an inhibitor"),
        "{plan}"
    );

    let mut node = with_nodes(1);
    node.reboot_all().unwrap();
    node.run_until(|cluster| cluster.state.reboot_from("n1").is_some());
    let (report, _) = node.nodes.facts.reports.get_mut("n1").unwrap();
    report.problems.push(failure.clone());
    let plan = format!("{:?}", node.plan_cluster());
    assert!(
        plan.contains("n1 has not rebooted, because an inhibitor"),
        "{plan}"
    );
}

#[test]
fn a_node_that_does_not_return_keeps_its_turn_until_it_is_removed() {
    let mut cluster = with_nodes(1);
    cluster.reboot_all().unwrap();
    cluster.run_until(|cluster| cluster.state.reboot_from("n1").is_some());
    cluster.nodes.silent.insert("n1".to_owned());
    cluster.pass(30_000);
    rounds(&mut cluster, 5);
    cluster.wall_s += 601;
    assert!(problem_text(&cluster, codes::OPERATION_STALLED).contains("n1 is not reporting"));
    cluster.propose(
        RecordCommand::Remove {
            name: "n1".to_owned(),
        }
        .into(),
    );
    finish(&mut cluster);
    assert_eq!(cluster.nodes.rebooted, ["n2", "n3", "cp2", "cp3", "cp1"]);
}

#[test]
fn a_broken_configuration_stops_at_max_unavailable_and_a_correction_replaces_it() {
    for (limit, correction) in [(1, "first"), (2, "second")] {
        let mut cluster = with_nodes(limit);
        cluster.nodes.configure(BROKEN);
        rounds(&mut cluster, 20);
        cluster.wall_s += 301;
        rounds(&mut cluster, 5);
        assert_eq!(cluster.nodes.running(BROKEN), usize::from(limit));
        assert!(problem_text(&cluster, codes::OPERATION_HALTED).contains("n1 is not healthy"));
        cluster.nodes.configure(correction);
        finish(&mut cluster);
        assert_eq!(cluster.nodes.running(correction), 3);
    }
}

/// The rollout is paused, because these nodes fail on its configuration.
fn rejected_by(names: &[&str], limit: u16) -> FakeCluster {
    let mut cluster = with_nodes(limit);
    cluster.nodes.intolerant = names.iter().map(|name| (*name).to_owned()).collect();
    cluster.nodes.configure(REJECTED);
    // The first drains end together.
    cluster.nodes.budget_blocks = true;
    rounds(&mut cluster, 5);
    cluster.nodes.budget_blocks = false;
    rounds(&mut cluster, 30);
    cluster
}

fn resume(cluster: &mut FakeCluster) {
    let (operation, _) = cluster.state.running(Kind::NodeRollout).unwrap();
    cluster.propose(Command::PauseOperation {
        operation,
        paused: false,
    });
}

#[test]
fn the_next_turn_waits_for_the_workloads_with_the_node_uncordoned() {
    for reboots in [false, true] {
        let mut cluster = with_nodes(1);
        cluster.nodes.short.insert("n1".to_owned());
        if reboots {
            cluster.reboot_all().unwrap();
        } else {
            cluster.nodes.configure("second");
        }
        rounds(&mut cluster, 20);
        assert_eq!(cluster.state.nodes.turns.len(), 1);
        assert!(!cluster.state.is_cordoned("n1"));
        cluster.nodes.short.clear();
        finish(&mut cluster);
        assert!(cluster.state.nodes.turns["n3"].finished);
    }
}

#[test]
fn workloads_that_seem_broken_only_pause_a_rollout_until_it_is_resumed() {
    let mut cluster = with_nodes(1);
    cluster.nodes.short = ["n1", "n3"].map(str::to_owned).into();
    cluster.nodes.configure("second");
    for updated in [1, 3] {
        rounds(&mut cluster, 30);
        cluster.wall_s += 301;
        rounds(&mut cluster, 5);
        let text = problem_text(&cluster, codes::OPERATION_HALTED);
        assert!(text.contains(&format!("n{updated} is missing")), "{text}");
        assert_eq!(cluster.nodes.running("second"), updated);
        resume(&mut cluster);
    }
    finish(&mut cluster);
}

#[test]
fn a_reboot_of_members_waits_for_workloads_but_does_not_pause_after_the_last() {
    let mut cluster = FakeCluster::of(3);
    cluster.nodes.short = ["cp1", "cp2"].map(str::to_owned).into();
    cluster.reboot_all().unwrap();
    for (name, count) in [("cp2", 1), ("cp1", 3)] {
        cluster.run_until(|cluster| {
            cluster
                .state
                .nodes
                .turns
                .get(name)
                .is_some_and(|turn| turn.finished)
        });
        rounds(&mut cluster, 5);
        assert_eq!(cluster.state.nodes.turns.len(), count);
        assert!(cluster.state.running(Kind::Reboot).is_some());
        cluster.nodes.short.remove("cp2");
    }
    cluster.wall_s += 301;
    finish(&mut cluster);
}

#[test]
fn a_rejection_pauses_the_rollout_with_all_nodes_in_service_until_a_correction() {
    for limit in [1, 2] {
        let mut cluster = rejected_by(&["n1", "n2", "n3"], limit);
        let text = problem_text(&cluster, codes::OPERATION_HALTED);
        assert!(
            text.contains("n1 failed") && text.contains("the kubelet exited"),
            "{text}"
        );
        assert!(!text.contains("secret"), "{text}");
        assert_eq!(problem_text(&cluster, codes::NODE_ROLLOUT_REVERTED), "");
        assert_eq!(cluster.state.nodes.turns.len(), usize::from(limit));
        assert!(
            !["n1", "n2", "n3"]
                .iter()
                .any(|name| cluster.state.is_cordoned(name))
        );
        cluster.nodes.configure("second");
        finish(&mut cluster);
        assert_eq!(cluster.nodes.running("second"), 3);
    }
}

#[test]
fn each_resume_tries_the_rejecting_node_once_before_any_other() {
    let mut cluster = rejected_by(&["n2"], 1);
    resume(&mut cluster);
    rounds(&mut cluster, 30);
    assert!(problem_text(&cluster, codes::OPERATION_HALTED).contains("n2 failed"));
    assert_eq!(
        (
            cluster.state.operations.len(),
            cluster.nodes.running(REJECTED)
        ),
        (2, 1)
    );
    let mut skipped = cluster.clone();
    skipped.set_maintenance("n2", true);
    cluster.nodes.intolerant.clear();
    for (mut cluster, updated) in [(skipped, 2), (cluster, 3)] {
        resume(&mut cluster);
        finish(&mut cluster);
        assert_eq!(cluster.nodes.running(REJECTED), updated);
    }
}

#[test]
fn the_rejection_of_an_earlier_turn_or_configuration_pauses_nothing() {
    let mut cluster = rejected_by(&["n1"], 1);
    let mut corrected = cluster.clone();
    corrected.nodes.configure("second");
    cluster.nodes.intolerant.clear();
    resume(&mut cluster);
    for mut cluster in [cluster, corrected] {
        cluster.run_until(|cluster| cluster.state.node_switches("n1"));
        let (report, _) = cluster.nodes.facts.reports.get_mut("n1").unwrap();
        (report.config_id, report.rejected_id) = ("first".to_owned(), REJECTED.to_owned());
        cluster.wall_s +=
            14 - (cluster.wall_ms() - cluster.state.nodes.turns["n1"].since_ms) / 1000;
        assert_eq!(cluster.plan_cluster().effects, []);
    }
}

#[test]
fn a_blocked_drain_continues_without_an_operator() {
    for kind in [Kind::NodeRollout, Kind::Reboot] {
        let mut cluster = begin(kind);
        cluster.nodes.budget_blocks = true;
        rounds(&mut cluster, 5);
        cluster.wall_s += 3_600;
        rounds(&mut cluster, 5);
        assert!(problem_text(&cluster, codes::OPERATION_STALLED).contains("being evicted"));
        cluster.nodes.budget_blocks = false;
        finish(&mut cluster);
        assert_eq!(cluster.state.operations[&1].state, OperationState::Done);
    }
}

#[test]
fn the_addons_wait_for_the_images_of_the_nodes_that_can_import_them() {
    let mut all = with_nodes(1);
    all.nodes.configure("second");
    all.nodes.facts.since_ms = 1;
    for (report, at_ms) in all.nodes.facts.reports.values_mut() {
        (report.imported_id, *at_ms) = (Some("second".to_owned()), 60_000);
    }
    let cause = |change: &dyn Fn(&mut FakeCluster)| {
        let mut cluster = all.clone();
        change(&mut cluster);
        lacking_images(
            &cluster.spec,
            &cluster.state,
            &cluster.nodes.facts,
            &cluster.nodes.facts.configs,
            60_000,
        )
    };
    let imports = |cluster: &mut FakeCluster, id: Option<&str>| {
        cluster
            .nodes
            .facts
            .reports
            .get_mut("n2")
            .unwrap()
            .0
            .imported_id = id.map(str::to_owned);
    };
    let hears = |cluster: &mut FakeCluster, names: &[&str], since_ms: u64| {
        cluster.nodes.facts.since_ms = since_ms;
        cluster
            .nodes
            .facts
            .reports
            .retain(|name, _| names.contains(&name.as_str()));
    };
    assert_eq!(cause(&|_| {}), None);
    for id in [Some("first"), None] {
        assert!(
            cause(&|cluster| imports(cluster, id))
                .unwrap()
                .contains("n2")
        );
        let skipped = cause(&|cluster| {
            imports(cluster, id);
            cluster.set_maintenance("n2", true);
        });
        assert_eq!(skipped, None);
    }
    for (names, since_ms, waits) in [
        (&["n1", "n2"][..], 1, false),
        (&["n1", "n2"], 50_000, true),
        (&["n1", "n2"], 0, true),
        (&["n1"], 1, true),
        (&["n1", "n2", "n3"], 50_000, false),
    ] {
        let found = cause(&|cluster| hears(cluster, names, since_ms));
        assert_eq!(found.is_some(), waits, "{names:?} {since_ms}");
    }
}

#[test]
fn an_update_does_not_end_on_a_ready_condition_that_may_be_stale() {
    let mut cluster = begin(Kind::NodeRollout);
    cluster.run_until(|cluster| cluster.state.node_switches("n1"));
    cluster.nodes_act();
    for (early_s, version, ends) in [
        (0, "v1.34.3+build", true),
        (5, "v1.34.3", false),
        (0, "v1.33.4", false),
    ] {
        let mut cluster = cluster.clone();
        cluster.wall_s -= early_s;
        let facts = &mut cluster.nodes.facts;
        facts.reports.get_mut("n1").unwrap().0.kubelet_version = "v1.34.3".into();
        let objects = facts.objects.as_mut().unwrap();
        objects.get_mut("n1").unwrap().kubelet_version = version.into();
        for effect in cluster.plan_cluster().effects {
            cluster.carry_out("cp1", &effect);
        }
        assert_eq!(cluster.state.nodes.turns["n1"].finished, ends, "{version}");
    }
}

#[test]
fn a_node_that_fails_after_its_turn_holds_up_the_rollout() {
    for silent in [false, true] {
        let mut cluster = with_nodes(1);
        cluster.nodes.configure("second");
        cluster.run_until(|cluster| cluster.state.node_switches("n2"));
        if silent {
            cluster.nodes.silent.insert("n1".to_owned());
            cluster.pass(30_000);
        } else {
            cluster.nodes.not_ready.insert("n1".to_owned());
        }
        rounds(&mut cluster, 20);
        assert_eq!(cluster.nodes.running("second"), 2);
        cluster.set_maintenance("n1", true);
        finish(&mut cluster);
        assert_eq!(cluster.nodes.running("second"), 3);
    }
}

#[test]
fn an_updated_node_begins_another_rollout_only_after_maintenance() {
    let mut cluster = begin(Kind::NodeRollout);
    finish(&mut cluster);
    cluster
        .nodes
        .configs
        .insert("n1".to_owned(), "first".to_owned());
    finish(&mut cluster);
    assert_eq!(cluster.nodes.running("second"), 1);
    assert!(problem_text(&cluster, codes::NODE_ROLLOUT_REVERTED).contains("n1 was updated"));
    cluster.set_maintenance("n1", true);
    cluster.set_maintenance("n1", false);
    finish(&mut cluster);
    assert_eq!(cluster.nodes.running("second"), 2);
}

#[test]
fn a_member_whose_node_stays_not_ready_fails_the_reboot() {
    let mut cluster = FakeCluster::of(3);
    cluster.add_nodes(&["cp2"], 1);
    cluster.nodes.not_ready.insert("cp2".to_owned());
    let id = cluster.reboot_all().unwrap();
    rounds(&mut cluster, 60);
    assert_eq!(cluster.state.host_in_turn(), Some(2));
    cluster.pass(301_000);
    cluster.wall_s += 301;
    finish(&mut cluster);
    assert_eq!(cluster.state.operations[&id].state, OperationState::Failed);
    assert_eq!(cluster.nodes.rebooted, ["cp2"]);
    assert!(!cluster.state.is_drained(2));
}

#[test]
fn no_member_leaves_while_an_aborted_reboot_may_still_take_place() {
    let mut cluster = told_to_reboot();
    cluster.propose(abort(&cluster.state, 1, "test"));
    cluster.propose(Command::StartRemoval {
        host_name: "cp3".to_owned(),
        forced: true,
        leaves: true,
    });
    rounds(&mut cluster, 20);
    assert!(cluster.state.lease.members.contains(&3) && cluster.runs("cp3", Etcd));
    cluster.wall_s += 301;
    cluster.run_until(|cluster| !cluster.state.hosts.contains_key("cp3"));
}

#[test]
fn no_turn_makes_the_quorum_depend_on_a_member_in_maintenance() {
    for (size, allowed) in [(3, false), (5, true)] {
        let mut cluster = FakeCluster::of(size);
        cluster.set_maintenance("cp3", true);
        assert_eq!(cluster.clone().defragment("").is_ok(), allowed);
        assert_eq!(cluster.restart(Etcd).is_ok(), allowed);
    }
    for kind in [Kind::Rollout, Kind::Upgrade, Kind::Rotate] {
        let mut cluster = begin(kind);
        cluster.set_maintenance("cp3", true);
        for _ in 0..60 {
            cluster.round();
            assert!(
                !cluster.state.is_drained(1) && !cluster.state.is_drained(2),
                "{kind:?}"
            );
        }
        cluster.set_maintenance("cp3", false);
        cluster.run_until(|cluster| cluster.state.is_drained(2));
    }
}

#[test]
fn silent_nodes_and_those_in_maintenance_get_a_later_rollout() {
    let mut cluster = with_nodes(1);
    cluster.nodes.silent.insert("n1".to_owned());
    cluster.set_maintenance("n2", true);
    cluster.nodes.configure("second");
    finish(&mut cluster);
    assert_eq!(cluster.nodes.running("second"), 1);
    cluster.nodes.silent.clear();
    cluster.set_maintenance("n2", false);
    finish(&mut cluster);
    assert_eq!(cluster.nodes.running("second"), 3);
}

#[test]
fn an_aborted_rollout_is_reported_and_continues_only_on_request() {
    let mut cluster = begin(Kind::NodeRollout);
    cluster.propose(abort(&cluster.state, 1, "test"));
    finish(&mut cluster);
    assert_eq!(cluster.nodes.running("second"), 0);
    assert!(problem_text(&cluster, codes::NODE_ROLLOUT_ABORTED).contains("was aborted"));
    cluster.propose(retry_node_rollout(&cluster.state).unwrap());
    finish(&mut cluster);
    assert_eq!(cluster.nodes.running("second"), 2);
}

#[test]
fn the_node_bundle_changes_only_when_an_upgrade_is_finalized() {
    let bundle = |cluster: &FakeCluster| cluster.spec.nodes.clone().unwrap().bundle;
    let mut emulating = with_nodes(1);
    emulating.propose(
        TurnCommand::SetNextBundle {
            directory: Some("/next".to_owned()),
        }
        .into(),
    );
    emulating.propose(crate::upgrading::begin("3.5.40", true));
    finish(&mut emulating);
    assert_eq!(bundle(&emulating), "/nodes");
    for (command, expected) in [
        (UpgradeCommand::Finalize, "/next"),
        (UpgradeCommand::RollBack { why: String::new() }, "/nodes"),
    ] {
        let mut cluster = emulating.clone();
        cluster.propose(Command::Upgrade(command));
        finish(&mut cluster);
        assert_eq!(bundle(&cluster), expected);
        assert_eq!(cluster.state.nodes.next_bundle, None);
    }
}

#[test]
fn members_in_maintenance_give_up_their_roles_unless_none_is_left() {
    let mut cluster = FakeCluster::of(3);
    for (name, leader, drained) in [
        ("cp1", 2, [true, false, false]),
        ("cp2", 3, [true, true, false]),
        ("cp3", 3, [false; 3]),
    ] {
        cluster.set_maintenance(name, true);
        rounds(&mut cluster, 5);
        assert_eq!([cluster.leader_id, cluster.etcd_leader], [leader; 2]);
        assert_eq!([1, 2, 3].map(|id| cluster.state.is_drained(id)), drained);
    }
}
