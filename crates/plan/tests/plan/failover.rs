//! The failover's state machines, as khad runs them, on a model of etcd, the agents' Raft group and the network.

mod agent;
mod hold;
mod network;
mod raft;
mod world;

use khactl_model::command::{Command, OperationKind};
use khactl_model::state::Role;
use std::sync::LazyLock;

use crate::fake::FakeCluster;
use agent::{AGENTS, ETCD};
use world::{Control, Fault, Outcome, TIMEOUT_MS, World};

/// A write that still waits this long after its member knows the new leader was missed. A member that has no warning of the change
/// finds it with its next regular poll.
const OVERDUE_MS: u64 = 1_300;

fn seeds(quick: u64) -> std::ops::Range<u64> {
    0..quick
        * if std::env::var_os("KHACTL_ALL").is_some() {
            10
        } else {
            1
        }
}

/// The runs with three and five hosts.
fn outcomes(fault: Fault, control: Control, quick_seeds: u64) -> impl Iterator<Item = Outcome> {
    static CLUSTERS: LazyLock<[FakeCluster; 2]> = LazyLock::new(|| [3, 5].map(FakeCluster::of));
    seeds(quick_seeds).flat_map(move |seed| {
        CLUSTERS
            .iter()
            .map(move |cluster| World::new(cluster, seed, fault, control).run())
    })
}

fn sorted(fault: Fault, control: Control, figure: impl Fn(&Outcome) -> u64) -> Vec<u64> {
    let mut all: Vec<u64> = outcomes(fault, control, 15).map(|it| figure(&it)).collect();
    all.sort_unstable();
    all
}

fn percentile(sorted: &[u64], percent: usize) -> u64 {
    sorted[sorted.len() * percent / 100]
}

#[test]
fn a_lost_leader_is_replaced_before_any_timeout_expires() {
    for (fault, group) in [
        (Fault::Loss, ETCD),
        (Fault::Loss, AGENTS),
        (Fault::LossAfterStall, ETCD),
    ] {
        let [early, plain] = [Control::None, Control::Off]
            .map(|it| sorted(fault, it, |run| run.leaderless_ms[group]));
        assert!(percentile(&early, 50) < 450, "{fault:?} {group}: {early:?}");
        assert!(
            percentile(&early, 90) < plain[0],
            "{fault:?} {group}: {early:?} {plain:?}"
        );
    }
}

#[test]
fn a_lost_host_costs_writers_half_a_second_and_loses_its_endpoint_and_its_lease() {
    assert!(
        percentile(
            &sorted(Fault::Loss, Control::None, |run| run.longest_write_ms),
            50
        ) <= 500
    );
    for run in outcomes(Fault::Loss, Control::None, 15) {
        assert_eq!(run.withdrawn_ms.keys().collect::<Vec<_>>(), [&1], "{run:?}");
        let served_ms = run.leaderless_ms[ETCD].max(run.leaderless_ms[AGENTS]);
        assert!(run.withdrawn_ms[&1] < served_ms + 1_000, "{run:?}");
        assert!(
            run.lease_cleared_ms
                .is_some_and(|ms| ms < served_ms + 2_000),
            "{run:?}"
        );
    }
}

#[test]
fn late_messages_partitions_and_older_agents_cost_at_most_one_round_of_turns() {
    for fault in [
        Fault::LossWithLateMessages,
        Fault::LossWithPartition,
        Fault::LossWithOlderAgents,
    ] {
        let [early, plain] = [Control::None, Control::Off]
            .map(|it| sorted(fault, it, |run| run.leaderless_ms[ETCD]));
        assert!(
            early.iter().sum::<u64>() <= plain.iter().sum(),
            "{fault:?}: {early:?} {plain:?}"
        );
        assert!(
            percentile(&early, 90) <= percentile(&plain, 90) + 1_000,
            "{fault:?}: {early:?} {plain:?}"
        );
    }
}

#[test]
fn two_candidates_share_a_term_only_if_consents_are_forgotten() {
    let shares = |run: Outcome| run.elections.values().any(|count| *count > 1);
    for fault in [Fault::LossWithLateMessages, Fault::LossWithPartition] {
        assert!(!outcomes(fault, Control::None, 60).any(shares), "{fault:?}");
    }
    assert!(outcomes(Fault::LossWithLateMessages, Control::ForgottenConsents, 200).any(shares));
}

#[test]
fn a_leader_that_is_not_lost_for_a_majority_is_left_alone_and_each_rule_is_needed_for_that() {
    for (fault, needed) in [
        (Fault::Stall(600), Control::NoKernelProbe),
        (Fault::BlockedProbes, Control::NoSilence),
        (Fault::InterruptionOfAll, Control::NoOtherKernels),
        (Fault::MinorityCutOff, Control::NoConsent),
    ] {
        for run in outcomes(fault, Control::None, 15) {
            assert!(
                run.elections.is_empty() && run.lease_cleared_ms.is_none(),
                "{fault:?}: {run:?}"
            );
            assert!(
                run.withdrawn_ms.is_empty() || fault == Fault::InterruptionOfAll,
                "{fault:?}: {run:?}"
            );
        }
        let elects = |run: Outcome| !run.elections.is_empty();
        assert!(
            outcomes(fault, needed, 60).any(elects),
            "{fault:?} with {needed:?}"
        );
    }
}

#[test]
fn no_interruption_one_way_cut_or_stall_leaves_a_write_waiting() {
    for ms in [100, 250, 350, 500, 800, 1_500, 3_000, 10_000] {
        for fault in [
            Fault::Interruption,
            Fault::CannotSend,
            Fault::CannotReceive,
            Fault::Stall,
        ]
        .map(|it| it(ms))
        {
            for run in outcomes(fault, Control::None, 3) {
                assert!(run.overdue_ms < OVERDUE_MS, "{fault:?}: {run:?}");
                // TCP retransmits up to twice as late as the link returns.
                assert!(
                    run.longest_write_ms < 2 * ms + 200 + OVERDUE_MS,
                    "{fault:?}: {run:?}"
                );
                assert!(ms > 100 || run.failed_writes == 0, "{fault:?}: {run:?}");
                // A writer fails once for each change of the leader, and at each of etcd's timeouts.
                let timeouts = usize::try_from((2 * ms + 200 + OVERDUE_MS) / TIMEOUT_MS).unwrap();
                let limit = run.writers * (run.new_terms + timeouts);
                assert!(run.failed_writes <= limit, "{fault:?}: {run:?}");
            }
        }
    }
}

#[test]
fn a_move_or_a_quick_restart_leaves_no_write_waiting() {
    for (fault, limit_ms) in [
        (Fault::PlannedMove, 500),
        (Fault::FailedMove, 2_000),
        (Fault::QuickRestart, 2_500),
    ] {
        for run in outcomes(fault, Control::None, 15) {
            assert!(
                run.longest_write_ms < limit_ms && run.withdrawn_ms.is_empty(),
                "{fault:?}: {run:?}"
            );
        }
    }
}

/// The longest time for which an API server may be stopped.
const HOLD_MS_MAX: u64 = 300;

#[test]
fn a_held_move_fails_no_write_and_closes_nothing() {
    for control in [Control::None, Control::SlowPoller] {
        for run in outcomes(Fault::PlannedMove, control, 15) {
            let counts = (run.new_terms, run.failed_writes, run.closings);
            assert_eq!(counts, (1, 0, 0), "{control:?}: {run:?}");
            assert!((1..HOLD_MS_MAX).contains(&run.longest_hold_ms), "{run:?}");
            assert!(run.elections.is_empty(), "{control:?}: {run:?}");
        }
    }
    assert!(outcomes(Fault::PlannedMove, Control::NoHold, 15).any(|run| run.failed_writes > 0));
}

#[test]
fn a_transfer_that_overtakes_its_confirmation_fails_no_write() {
    for ms in [40, 80, 120] {
        for run in outcomes(Fault::LateConfirmation(ms), Control::None, 15) {
            let counts = (run.new_terms, run.failed_writes, run.closings);
            assert_eq!(counts, (1, 0, 0), "{ms} ms: {run:?}");
            assert!(run.longest_hold_ms > ms, "{ms} ms: {run:?}");
        }
    }
}

#[test]
fn nothing_is_held_under_overload_with_a_member_down_or_beside_an_older_agent() {
    for fault in [
        Fault::MoveUnderOverload,
        Fault::MoveWithMemberDown,
        Fault::MoveWithOlderAgent,
    ] {
        for run in outcomes(fault, Control::None, 5) {
            assert_eq!(run.longest_hold_ms, 0, "{fault:?}: {run:?}");
            assert!(run.longest_write_ms < OVERDUE_MS, "{fault:?}: {run:?}");
            assert!(run.failed_writes <= run.writers, "{fault:?}: {run:?}");
        }
    }
}

#[test]
fn a_hold_ends_in_time_if_khad_dies_or_hangs_or_the_successor_stalls() {
    for ms in [15, 40, 70, 100] {
        // Host 1 is the mover, and host 2 its successor.
        let absences = (1..=3).flat_map(|id| {
            [Fault::DeathDuringHold, Fault::HangDuringHold].map(|fault| fault(id, ms))
        });
        for fault in absences.chain([Fault::StallDuringHold(ms)]) {
            // A khad that has died knows nothing of earlier writes, so etcd's timeout ends them.
            let has_died = matches!(fault, Fault::DeathDuringHold(..));
            for run in outcomes(fault, Control::None, 2) {
                let case = format!("{fault:?}: {run:?}");
                assert!((1..HOLD_MS_MAX).contains(&run.longest_hold_ms), "{case}");
                assert!(has_died || run.longest_write_ms < TIMEOUT_MS, "{case}");
                assert!(run.elections.is_empty(), "{case}");
                assert!(run.withdrawn_ms.is_empty(), "{case}");
            }
        }
    }
    for fault in [Fault::DeathDuringHold(3, 15), Fault::HangDuringHold(3, 15)] {
        let mut runs = outcomes(fault, Control::NoKernelTimer, 1);
        assert!(runs.all(|run| run.longest_hold_ms > HOLD_MS_MAX));
    }
}

#[test]
fn a_move_waits_for_a_member_that_misses_the_hold_and_fails_no_write() {
    for run in outcomes(Fault::HangDuringHold(3, 1), Control::None, 10) {
        let counts = (run.new_terms, run.failed_writes, run.closings);
        assert_eq!(counts, (1, 0, 0), "{run:?}");
    }
}

#[test]
fn a_slow_poller_leaves_no_write_waiting_for_etcds_timeout() {
    for fault in [Fault::Loss, Fault::FailedMove, Fault::MoveWithOlderAgent] {
        for run in outcomes(fault, Control::SlowPoller, 5) {
            assert!(run.longest_write_ms < TIMEOUT_MS, "{fault:?}: {run:?}");
        }
    }
}

/// The negative controls. Each is a way in which khad has left writes waiting for etcd's timeout.
#[test]
fn each_fault_of_the_wiring_leaves_a_write_waiting_for_seven_seconds() {
    let times_out = |run: Outcome| run.longest_write_ms >= TIMEOUT_MS;
    for (fault, control) in [
        (Fault::Stall(2_500), Control::OnlyFollowersClose),
        (Fault::QuickRestart, Control::OnlyOtherLeadersCount),
        (Fault::QuickRestart, Control::ReusedDescriptor),
        (Fault::Interruption(350), Control::DatedByLastSent),
        (Fault::CannotReceive(3_000), Control::DatedByLastContact),
        (Fault::PlannedMove, Control::NoHoldAndNoClosing),
    ] {
        assert!(
            outcomes(fault, control, 15).any(times_out),
            "{fault:?} with {control:?}"
        );
        assert!(
            !outcomes(fault, Control::None, 15).any(times_out),
            "{fault:?}"
        );
    }
    // That control alone does not explain the third one.
    assert!(!outcomes(Fault::QuickRestart, Control::DatedByLastContact, 15).any(times_out));
}

#[test]
fn a_khavip_that_has_just_restarted_is_no_witness_of_a_loss() {
    let cluster = FakeCluster::of(3);
    for (control, counts) in [
        (Control::None, false),
        (Control::RestartedKhavipCounts, true),
    ] {
        let run = World::new(&cluster, 0, Fault::LossWithKhavipRestart, control).run();
        let acted = (!run.withdrawn_ms.is_empty(), run.lease_cleared_ms.is_some());
        assert_eq!(acted, (counts, counts), "{run:?}");
    }
}

/// The cluster at each point of an operation at which its membership or the host in turn differs.
fn stages(kind: OperationKind) -> Vec<FakeCluster> {
    let mut cluster = if kind == OperationKind::Join {
        let mut cluster = FakeCluster::of(3);
        cluster.admit(4, Role::ControlPlane);
        cluster.propose(Command::StartOperation {
            kind,
            host_name: "cp4".to_owned(),
        });
        cluster
    } else {
        crate::engine::begin(kind)
    };
    let shape = |cluster: &FakeCluster| {
        let state = &cluster.state;
        let hosts = state
            .hosts
            .values()
            .map(|host| (host.etcd.stage, state.is_drained(host.id)));
        (
            hosts.collect::<Vec<_>>(),
            state.lease.clone(),
            cluster.raft.voters.clone(),
            state.host_in_turn(),
        )
    };
    let mut stages = vec![cluster.clone()];
    for _ in 0..400 {
        if cluster.state.running(kind).is_none() {
            break;
        }
        cluster.round();
        cluster.skip_verification(&cluster.plan_cluster());
        if stages.iter().all(|known| shape(known) != shape(&cluster)) {
            stages.push(cluster.clone());
        }
    }
    stages
}

#[test]
fn the_leader_is_lost_at_each_stage_of_a_join_an_upgrade_and_a_rotation() {
    for kind in [
        OperationKind::Join,
        OperationKind::Upgrade,
        OperationKind::Rotate,
    ] {
        let stages = stages(kind);
        assert!(stages.len() >= 4, "{kind:?} has {} stages", stages.len());
        for (index, cluster) in stages.iter().enumerate() {
            for seed in seeds(4) {
                let run = World::new(cluster, seed, Fault::Loss, Control::None).run();
                let case = format!("{kind:?}, stage {index}, seed {seed}: {run:?}");
                assert!(
                    run.overdue_ms < OVERDUE_MS && run.longest_write_ms < TIMEOUT_MS,
                    "{case}"
                );
                assert!(run.elections.values().all(|count| *count == 1), "{case}");
                let is_serving = |id: &u64| *id > 2 && !cluster.state.is_drained(*id);
                assert!(!run.withdrawn_ms.keys().any(is_serving), "{case}");
                assert!(
                    run.withdrawn_ms
                        .keys()
                        .any(|id| !cluster.state.is_drained(*id)),
                    "{case}"
                );
            }
        }
    }
}
