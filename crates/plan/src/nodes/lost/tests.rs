use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use khactl_model::command::{Command, CreateCluster, Entry};
use khactl_model::health::Observation;
use khactl_model::nodes::{NodeProbes, NodeReport};
use khactl_model::spec::ValidSpec;
use khactl_model::state::NodeRecord;
use proptest::prelude::*;

use super::*;
use crate::health::{FRESH_MS, Observations};

const STEP_MS: u64 = 500;
const VOTERS: [u64; 3] = [1, 2, 3];

fn address(index: u16) -> IpAddr {
    let [high, low] = index.to_be_bytes();
    [10, 78, high, low].into()
}

/// The nodes n1, n2 and so on, of which n1 is the member with ID 1. Each member runs the real [`Probes`].
struct World {
    spec: ValidSpec,
    state: ClusterState,
    facts: NodeFacts,
    members: BTreeMap<u64, Probes>,
    observations: Observations,
    now_ms: u64,
}

impl World {
    fn new(nodes: u16, settings: &str) -> Self {
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n}}\n  {settings}\n"
        );
        let (spec, mut state) = (ClusterSpec::parse(&text).unwrap(), ClusterState::default());
        let command = Command::CreateCluster(CreateCluster {
            id: "00".into(),
            name: "prod".into(),
            spec_yaml: text,
            host_name: "n1".into(),
            address: address(1),
            key_pin: String::new(),
            authorities: Vec::new(),
            secrets: Vec::new(),
        });
        let (actor, at_ms) = (String::new(), 0);
        state
            .apply(&Entry {
                actor,
                at_ms,
                command,
            })
            .unwrap();
        assert_eq!(state.hosts["n1"].id, 1);
        state.feature_level = khactl_model::state::SUPPORTED_LEVEL;
        for index in 1..=nodes {
            let record = NodeRecord {
                address: address(index),
                key_pin: String::new(),
                pod_cidrs: Vec::new(),
                admitted_at_ms: 0,
                stopping: false,
            };
            state.nodes.records.insert(format!("n{index}"), record);
        }
        let mut world = Self {
            spec,
            state,
            facts: NodeFacts::default(),
            members: VOTERS.map(|id| (id, Probes::default())).into(),
            observations: Observations::new(),
            now_ms: 100_000,
        };
        world.follow();
        world
    }

    fn healthy(nodes: u16) -> Self {
        let mut world = Self::new(nodes, "");
        world.run(8, |_, _| true);
        world
    }

    fn follow(&mut self) {
        for probes in self.members.values_mut() {
            probes.follow(&self.spec, &self.state);
        }
    }

    /// Runs rounds in which a member reaches a node if `reaches` says so.
    fn run(&mut self, rounds: usize, reaches: impl Fn(u64, IpAddr) -> bool) {
        for _ in 0..rounds {
            self.now_ms += STEP_MS;
            for (_, age_ms) in self.observations.values_mut() {
                *age_ms += STEP_MS;
            }
            for (id, probes) in &mut self.members {
                let round = probes.next_round().into_iter().map(|it| it.address);
                let (up, down): (Vec<_>, Vec<_>) = round.partition(|to| reaches(*id, *to));
                for node in up {
                    probes.answered(node, self.now_ms);
                }
                probes.failed(&down, self.now_ms, self.now_ms);
                let observation = Observation {
                    nodes: probes.report(self.now_ms),
                    ..Observation::default()
                };
                self.observations.insert(*id, (Arc::new(observation), 0));
            }
            self.assess();
        }
    }

    fn assess(&mut self) {
        let evidence = Evidence {
            spec: &self.spec,
            state: &self.state,
            voters: &VOTERS.into(),
            observations: &self.observations,
            facts: &self.facts,
            now_ms: self.now_ms,
        };
        let verdict = evidence.verdict();
        (self.facts.reach, self.facts.mass_loss) = (verdict.reach, verdict.mass_loss);
    }

    fn withdrawn(&self) -> String {
        Vec::from_iter(withdrawn(&self.spec, &self.state, &self.facts)).join(" ")
    }

    fn resets(&self) -> usize {
        to_reset(&self.spec, &self.state, &self.facts, self.now_ms).len()
    }
}

fn without(index: u16) -> impl Fn(u64, IpAddr) -> bool {
    move |_, to| to != address(index)
}

#[test]
fn a_lost_node_is_withdrawn_at_once_and_reset_later_until_it_returns() {
    let mut world = World::healthy(4);
    world.run(1, without(4));
    assert_eq!((world.withdrawn().as_str(), world.resets()), ("n4", 0));
    assert!(!can_take_over(&world.state, &world.facts, "n4"));
    assert!(can_take_over(&world.state, &world.facts, "n3"));
    world.run(19, without(4));
    assert_eq!(world.resets(), 0);
    world.run(1, without(4));
    assert_eq!(world.resets(), 1);
    world.run(1, |id, to| id == 3 || to != address(4));
    assert_eq!((world.withdrawn().as_str(), world.resets()), ("", 0));
}

#[test]
fn a_new_leader_withdraws_its_predecessor_whose_last_observation_is_still_fresh() {
    let mut world = World::healthy(3);
    world.members.remove(&1);
    world.run(1, without(1));
    world.facts = NodeFacts::default();
    world.assess();
    assert_eq!(world.withdrawn(), "n1");
}

#[test]
fn a_member_that_reached_the_node_objects_until_its_observation_is_stale() {
    let mut world = World::healthy(4);
    world.members.remove(&3);
    let rounds = usize::try_from(FRESH_MS / STEP_MS).unwrap();
    world.run(rounds, without(4));
    assert_eq!(world.facts.reach("n4"), Reach::Answers);
    world.run(1, without(4));
    let expected = Reach::Unreachable {
        since_ms: world.now_ms,
        answered_before: true,
    };
    assert_eq!(world.facts.reach("n4"), expected);
    // One voter of three is left, as if the others had older agents.
    world.members.remove(&2);
    world.run(rounds + 1, without(4));
    assert_eq!(world.facts.reach("n4"), Reach::Unknown);
}

#[test]
fn a_node_that_never_answered_or_whose_agent_reports_is_not_lost() {
    let mut world = World::new(4, "");
    world.run(4, without(4));
    assert!(matches!(world.facts.reach("n4"), Reach::Unreachable { .. }));
    assert_eq!(world.withdrawn(), "");

    let mut world = World::healthy(4);
    for expected in ["n4", ""] {
        let report = (NodeReport::default(), world.now_ms);
        world.facts.reports.insert("n4".into(), report);
        world.run(2, without(4));
        assert_eq!(world.withdrawn(), expected);
    }
}

#[test]
fn another_machine_at_the_same_address_has_not_answered_before() {
    let mut world = World::healthy(4);
    world.state.nodes.records.get_mut("n4").unwrap().key_pin = "new".into();
    world.follow();
    world.run(2, without(4));
    assert_eq!(world.withdrawn(), "");
}

#[test]
fn report_and_lower_levels_have_the_verdict_without_its_consequences() {
    for (settings, level) in [
        (
            "failover: {lostNodes: report}",
            khactl_model::state::SUPPORTED_LEVEL,
        ),
        ("", 2),
    ] {
        let mut world = World::new(4, settings);
        world.state.feature_level = level;
        world.run(1, |_, _| true);
        world.run(30, without(4));
        assert!(world.facts.reach("n4").is_lost());
        assert_eq!((world.withdrawn().as_str(), world.resets()), ("", 0));
    }
}

#[test]
fn a_mass_loss_withdraws_nothing_in_any_round() {
    for (nodes, last_up) in [(4, 2), (400, 200), (1_000, 1), (1_000, 500), (1_000, 700)] {
        let mut world = World::healthy(nodes);
        for _ in 0..30 {
            world.run(1, |_, to| to <= address(last_up));
            assert_eq!(world.withdrawn(), "", "{nodes} {last_up}");
        }
        assert!(world.facts.mass_loss, "{nodes} {last_up}");
    }
}

#[test]
fn the_last_node_to_return_from_an_interruption_is_not_lost() {
    for rounds in 1..=10 {
        let mut world = World::healthy(5);
        for round in 0..rounds + 4 {
            world.run(1, |_, to| round >= rounds && to != address(5));
            assert_eq!(world.withdrawn(), "", "{rounds} {round}");
        }
        world.run(1, |_, to| to < address(4));
        assert_eq!(world.withdrawn(), "n4", "a new loss does not wait");
        world.run(12, without(5));
        assert_eq!(world.withdrawn(), "n5", "it has never returned");
    }
}

#[test]
fn missed_pings_show_an_interruption_unless_they_are_always_blocked() {
    for (answering, expected) in [(4, ""), (0, "n4")] {
        let mut world = World::healthy(4);
        for probes in world.members.values_mut() {
            let (round, replies) = (probes.next_round(), (1..=answering).map(address).collect());
            probes.pinged(&round, &replies, world.now_ms);
            probes.pinged(&round, &BTreeSet::new(), world.now_ms);
        }
        world.run(2, without(4));
        assert_eq!(world.withdrawn(), expected);
    }
}

#[test]
fn a_rack_of_a_large_cluster_or_a_node_beside_one_in_maintenance_is_withdrawn() {
    let mut world = World::healthy(1_000);
    world.run(12, |_, to| to <= address(900));
    assert_eq!(world.withdrawn().split(' ').count(), 100);

    let mut world = World::healthy(4);
    world.state.nodes.maintenance.insert("n3".into(), 0);
    world.follow();
    world.run(1, |_, to| to <= address(2));
    assert_eq!(world.withdrawn(), "n3 n4");
}

#[test]
fn results_expire_and_a_gap_restarts_the_silence() {
    let mut world = World::healthy(2);
    world.run(4, without(2));
    let (later_ms, probes) = (world.now_ms + 60_000, world.members.get_mut(&1).unwrap());
    let expected = NodeProbes {
        untested: [address(1), address(2)].into(),
        ..NodeProbes::default()
    };
    assert_eq!(probes.report(later_ms), Some(expected));
    assert!(probes.failed(&[address(2)], later_ms, later_ms));
    assert_eq!(
        probes.report(later_ms).unwrap().silent[&address(2)].for_ms,
        0
    );
    // The failure of an earlier round arrives after the answer to a later one.
    assert!(probes.answered(address(2), later_ms + 500));
    assert!(!probes.failed(&[address(2)], later_ms, later_ms + 700));
}

#[test]
fn the_wan_profile_probes_more_slowly() {
    let world = World::healthy(1);
    let text = world.spec.to_yaml().replace("profile: lan", "profile: wan");
    let mut probes = Probes::default();
    probes.follow(&ClusterSpec::parse(&text).unwrap(), &world.state);
    assert_eq!(
        (probes.round_ms(), world.members[&1].round_ms()),
        (1_500, 500)
    );
}

proptest! {
    /// Each round says which members reach the node, and whether a new leader is elected.
    #[test]
    fn a_node_is_unreachable_only_while_and_since_no_member_reaches_it(
        rounds in prop::collection::vec((prop::array::uniform3(prop::bool::weighted(0.2)), prop::bool::weighted(0.1)), 1..60),
    ) {
        let mut world = World::healthy(4);
        let mut reached_ms = world.now_ms;
        for (reaches, is_new_leader) in rounds {
            if is_new_leader {
                world.facts = NodeFacts::default();
            }
            world.run(1, |id, to| to != address(4) || reaches[usize::try_from(id).unwrap() - 1]);
            if reaches.contains(&true) {
                reached_ms = world.now_ms;
                prop_assert_eq!(world.facts.reach("n4"), Reach::Answers);
            } else {
                let is_later = matches!(world.facts.reach("n4"), Reach::Unreachable { since_ms, .. } if since_ms > reached_ms);
                prop_assert!(is_later);
            }
        }
    }
}
