//! Early elections on a model of etcd's voters, compared with the same faults and no early election.

mod world;

use khactl_model::command::{Command, OperationKind};
use khactl_model::state::Role;
use khactl_plan::failover::early_election::candidates;
use khactl_plan::health::{Health, Traffic};

use crate::fake::FakeCluster;
use world::{Control, Fault, Outcome, World};

const SEEDS: u64 = 60;
const SIZES: [usize; 3] = [3, 5, 7];

fn outcomes(fault: Fault, control: Control) -> impl Iterator<Item = Outcome> {
    let runs = SIZES
        .into_iter()
        .flat_map(|size| (0..SEEDS).map(move |seed| (size, seed)));
    runs.map(move |(size, seed)| World::new(size, seed, fault, control).run())
}

fn outages_ms(fault: Fault, control: Control) -> Vec<u64> {
    let mut all: Vec<u64> = outcomes(fault, control)
        .map(|it| it.leaderless_ms)
        .collect();
    all.sort_unstable();
    all
}

fn elections(fault: Fault, control: Control) -> usize {
    outcomes(fault, control).map(|it| it.early_elections).sum()
}

#[test]
fn a_lost_leader_is_replaced_before_any_timeout_expires() {
    let (early, plain) = (
        outages_ms(Fault::Loss, Control::None),
        outages_ms(Fault::Loss, Control::Off),
    );
    assert!(early[early.len() / 2] < 450, "{early:?}");
    assert!(
        early[early.len() * 9 / 10] < plain[0],
        "{early:?} {plain:?}"
    );
}

#[test]
fn late_messages_partitions_and_older_agents_cost_at_most_one_round_of_turns() {
    for fault in [
        Fault::LossWithLateMessages,
        Fault::LossWithPartition,
        Fault::LossWithOlderAgents,
    ] {
        let (early, plain) = (
            outages_ms(fault, Control::None),
            outages_ms(fault, Control::Off),
        );
        let mean = |all: &[u64]| all.iter().sum::<u64>() / all.len() as u64;
        assert!(
            mean(&early) <= mean(&plain),
            "{fault:?}: {early:?} {plain:?}"
        );
        assert!(
            early[early.len() * 9 / 10] <= plain[plain.len() * 9 / 10] + 1_000,
            "{fault:?}: {early:?} {plain:?}"
        );
        assert!(
            outcomes(fault, Control::None).all(|it| it.candidates_in_one_term <= 1),
            "{fault:?}"
        );
    }
}

#[test]
fn a_leader_that_is_not_lost_for_a_majority_is_left_alone_and_each_rule_is_needed_for_that() {
    for (fault, needed) in [
        (Fault::StalledLeader, Control::NoKernelProbe),
        (Fault::BlockedProbes, Control::NoSilence),
        (Fault::InterruptionOfAll, Control::NoOtherKernels),
        (Fault::MinorityCutOff, Control::NoConsent),
    ] {
        assert_eq!(elections(fault, Control::None), 0, "{fault:?}");
        assert!(elections(fault, needed) > 0, "{fault:?} with {needed:?}");
    }
}

#[test]
fn without_a_limit_on_consents_two_candidates_share_a_term() {
    let mut all = outcomes(Fault::LossWithLateMessages, Control::ForgottenConsents);
    assert!(all.any(|it| it.candidates_in_one_term > 1));
}

#[test]
fn a_witness_is_the_last_candidate_and_a_recovery_has_none() {
    let mut cluster = FakeCluster::of(4);
    cluster.state.hosts.get_mut("cp2").unwrap().role = Role::Witness;
    let order = |cluster: &FakeCluster| {
        let (state, health) = (&cluster.state, Health::default());
        let ids = candidates(
            state,
            &health,
            Traffic::Etcd,
            cluster.host("cp1").id,
            state.hosts.values().collect(),
        );
        ids.into_iter()
            .map(|id| state.host_by_id(id).unwrap().name.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(order(&cluster), ["cp3", "cp4", "cp2"]);
    cluster.propose(Command::StartOperation {
        kind: OperationKind::Recover,
        host_name: "cp1".to_owned(),
    });
    assert_eq!(order(&cluster), [""; 0]);
}
