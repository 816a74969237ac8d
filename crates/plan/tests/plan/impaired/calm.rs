//! The choice of a successor, and what an overload or a pause holds back.

use khactl_errors::codes;
use khactl_model::command::Command;
use khactl_model::component::ComponentName;
use khactl_model::facts::{CauseFact, ComponentState, CrashFact};
use khactl_model::health::{Avoided, Demand};
use khactl_plan::ClusterCx;
use khactl_plan::effect::Effect;
use khactl_plan::health::{
    Backends, BackendsCx, Cause, Health, LinkFault, Mark, MovableRole, Need, Overload, Port,
    Slowness, Succession, Traffic, successor,
};
use std::sync::Arc;

use super::after;
use super::world::Fault::{Cpu, Disk, EtcdPort, Mtu};
use crate::fake::{FakeCluster, plan_as_new_leader};

fn overloaded() -> Health {
    let fault = Overload {
        check_ms: 3_000,
        demand: Demand::default(),
    };
    Health {
        overloaded: (1..=3)
            .map(|id| {
                (
                    id,
                    Mark {
                        fault,
                        is_active: true,
                    },
                )
            })
            .collect(),
        ..Health::default()
    }
}

#[test]
fn a_slow_api_server_is_avoided_and_moves_no_role() {
    let world = after(&[Disk(1)], false);
    let (mut health, state) = (world.health[&1].clone(), &world.cluster.state);
    health.hosts.get_mut(&1).unwrap().fault = Cause::ApiServer(Slowness::Stuck { ms: 900 });
    assert!(health.avoided(state, 2).contains_key(&1));
    assert_eq!(health.next_holder(state, &world.cluster.spec, 1), None);
    assert_eq!(health.next_leader(state, Traffic::Etcd, 1), None);
    assert_eq!(health.next_leader(state, Traffic::Agents, 1), None);
    assert_eq!(health.blocks_stop(state, 2), None);
}

#[test]
fn a_slow_api_server_keeps_its_connections_unless_the_slowness_lasts() {
    let world = after(&[Disk(1)], false);
    let (mut health, mut backends) = (world.health[&1].clone(), Backends::default());
    let fault = Cause::ApiServer(Slowness::Slow {
        median_us: 808_000,
        usual_us: 16_000,
    });
    for (at_ms, is_active, expected) in [
        (0, true, Avoided::Drained),
        (4_500, true, Avoided::Drained),
        (5_000, false, Avoided::Drained),
        (10_000, true, Avoided::Drained),
        (15_000, true, Avoided::Evicted),
    ] {
        let fault = fault.clone();
        health.hosts.insert(1, Mark { fault, is_active });
        let cx = BackendsCx {
            health: &health,
            state: &world.cluster.state,
            own_id: 1,
            silent: &[].into(),
            gate: &world.cluster,
            now_ms: world.now_ms + at_ms,
        };
        let (treatment, _) = backends.decide(&cx);
        assert_eq!(treatment.avoided, [(1, expected)].into(), "{at_ms} ms");
    }
}

#[test]
fn a_blocked_port_interrupts_only_what_needs_it() {
    let world = after(&[Disk(3)], false);
    let (mut health, state) = (world.health[&1].clone(), &world.cluster.state);
    for (port, how, stops_controllers) in [
        (Port::Agent, Avoided::Drained, false),
        (Port::Lease, Avoided::Drained, true),
        (Port::Etcd, Avoided::Evicted, true),
    ] {
        let cause = Cause::Network(LinkFault::Blocked(vec![port]));
        assert_eq!(cause.affects_controllers(), stops_controllers);
        health.hosts.get_mut(&3).unwrap().fault = cause;
        assert_eq!(health.avoided(state, 1), [(3, how)].into());
    }
}

#[test]
fn probes_that_time_out_for_lack_of_cpu_time_blame_no_link_unless_that_lasts() {
    let starved = [Cpu(1), Cpu(2), Cpu(3)];
    for kind in [Mtu, EtcdPort] {
        let mut world = after(&starved, false);
        world.set(&[&starved[..], &[kind(1, 2), kind(1, 3)]].concat());
        world.pass(7_000);
        assert!(world.health.values().all(|health| health.links.is_empty()));
        assert_eq!(world.holder, 1);
        world.pass(7_000);
        assert_ne!(world.holder, 1);
    }
}

#[test]
fn an_agent_that_lacks_cpu_time_gives_no_reason_to_reset_connections() {
    for (faults, is_exempt) in [(&[][..], false), (&[Cpu(1), Cpu(2), Cpu(3)], true)] {
        let world = after(faults, false);
        let mut health = world.health[&1].clone();
        let second = Arc::make_mut(&mut health.observations.get_mut(&2).unwrap().0);
        (second.demand, second.etcd) = (Some(Demand::default()), None);
        let cx = BackendsCx {
            health: &health,
            state: &world.cluster.state,
            own_id: 1,
            silent: &[].into(),
            gate: &world.cluster,
            now_ms: world.now_ms,
        };
        let (treatment, _) = Backends::default().decide(&cx);
        assert_eq!(treatment.exempt.contains(&2), is_exempt);
    }
}

#[test]
fn an_impaired_host_is_the_last_resort_and_a_comparison_overrules_a_wrong_suspicion() {
    let world = after(&[Disk(2)], false);
    let (mut health, state) = (world.health[&1].clone(), &world.cluster.state);
    let next = |health: &Health, traffic: Traffic, suspects: &[u64]| {
        let mut facts = Succession::new(state, health, 1, Need::Any, state.staying().collect());
        facts.suspects.extend(suspects);
        successor(MovableRole::Leader(traffic), &facts).map(|host| host.id)
    };
    assert_eq!(next(&health, Traffic::Agents, &[]), Some(3));
    let third = Arc::make_mut(&mut health.observations.get_mut(&3).unwrap().0);
    third.is_full = true;
    third.suspect_data = [1, 2, 3].into();
    assert_eq!(next(&health, Traffic::Agents, &[]), Some(2));
    assert_eq!(next(&health, Traffic::Etcd, &[]), None);
    assert_eq!(next(&health, Traffic::Etcd, &[1]), Some(3));
}

#[test]
fn a_restart_that_is_held_back_does_not_delay_an_operators_maintenance() {
    let mut cluster = FakeCluster::of(3);
    cluster.set_maintenance("cp1", true);
    let mut reports = cluster.reports();
    for component in &mut reports.get_mut(&2).unwrap().0.components {
        component.ran_ms = 301 * 24 * 3_600_000;
    }
    let paused = Health {
        is_paused: true,
        ..Health::default()
    };
    for (health, restarts) in [
        (Health::none(), true),
        (&paused, false),
        (&overloaded(), false),
    ] {
        let plan = cluster.with_reports(&reports, |cx| {
            plan_as_new_leader(&ClusterCx { health, ..*cx })
        });
        let expected = if restarts { "restarts" } else { "leadership" };
        assert!(plan.status.why().contains(expected), "{plan:?}");
    }
}

#[test]
fn a_rollout_waits_for_a_broken_api_server_but_not_for_a_busy_one() {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(cluster.change_of_arguments("max-requests-inflight: '20'"));
    let mut reports = cluster.reports();
    for component in &mut reports.get_mut(&2).unwrap().0.components {
        if component.name == ComponentName::KubeApiserver {
            component.state = ComponentState::Starting;
        } else if component.name == ComponentName::KubeScheduler {
            let cause = CauseFact {
                code: codes::CRASH_LEASE_LOST.to_owned(),
                text: String::new(),
                advice: String::new(),
            };
            component.state = ComponentState::BackOff;
            component.crash = Some(CrashFact {
                ends: 2,
                cause: Some(cause),
                ..CrashFact::default()
            });
        }
    }
    for (health, proceeds) in [(Health::none(), false), (&overloaded(), true)] {
        let plan = cluster.with_reports(&reports, |cx| {
            plan_as_new_leader(&ClusterCx { health, ..*cx })
        });
        let drains = matches!(
            plan.effects[..],
            [Effect::Propose(Command::DrainHost { .. })]
        );
        assert_eq!(drains, proceeds, "{plan:?}");
    }
}
