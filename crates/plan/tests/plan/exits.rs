//! How exited and hung processes are restarted.

use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::facts::FENCED;
use khactl_model::state::Role;
use khactl_model::status::diagnosis::OOM_KILLED;
use khactl_plan::effect::Effect;
use khactl_plan::{Status, crash_of, exits_of};

use crate::fake::{FakeCluster, parse, spec, started, status};

const APISERVER: ComponentName = ComponentName::KubeApiserver;

fn settled() -> FakeCluster {
    let mut cluster = FakeCluster::new(spec("v1.20.2"));
    cluster.settle(20, |_| 1);
    cluster
}

#[test]
fn after_a_stable_run_it_is_started_at_once() {
    let mut cluster = settled();
    cluster.exit("cp1", APISERVER, 0);
    assert_eq!(started(&cluster.plan("cp1")), [APISERVER]);
}

#[test]
fn after_quick_exits_it_is_started_only_when_the_backoff_is_over() {
    let mut cluster = settled();
    cluster.exit("cp1", APISERVER, 4);
    let exited_ms = cluster.now_ms;
    let plan = cluster.plan("cp1");
    assert!(started(&plan).is_empty());
    let Status::BackOff { until_ms, why } = status(&plan, "kube-apiserver") else {
        panic!("{plan:?}");
    };
    assert_eq!(why, "exit code 1");
    assert!(
        (exited_ms + 2_000..=exited_ms + 2_500).contains(until_ms),
        "{until_ms}"
    );
    assert_eq!(plan.wake, Some(*until_ms));
    assert_eq!(plan.problems[0].code, codes::CRASH_LOOP);
    let until_ms = *until_ms;
    cluster.now_ms = until_ms - 1;
    assert!(started(&cluster.plan("cp1")).is_empty());
    cluster.now_ms = until_ms;
    assert_eq!(started(&cluster.plan("cp1")), [APISERVER]);
}

#[test]
fn new_arguments_skip_the_backoff() {
    let mut cluster = settled();
    cluster.exit("cp1", APISERVER, 4);
    assert_eq!(started(&cluster.plan("cp1")), []);
    let yaml = cluster.spec.to_yaml();
    cluster.spec = parse(&yaml.replace("extraArgs: {}", "extraArgs: {v: '4'}"));
    assert_eq!(started(&cluster.plan("cp1")), [APISERVER]);
}

#[test]
fn a_single_exit_is_not_a_problem() {
    let mut cluster = settled();
    cluster.exit("cp1", APISERVER, 1);
    assert!(cluster.plan("cp1").problems.is_empty());
}

#[test]
fn the_other_components_keep_running() {
    let mut cluster = settled();
    cluster.exit("cp1", ComponentName::Etcd, 6);
    let plan = cluster.plan("cp1");
    assert!(plan.effects.is_empty());
    assert!(matches!(status(&plan, "etcd"), Status::BackOff { .. }));
    assert_eq!(status(&plan, "kube-apiserver"), &Status::Ready);
}

#[test]
fn a_process_that_this_host_has_no_use_for_is_stopped() {
    let mut cluster = settled();
    cluster.state.hosts.get_mut("cp1").unwrap().role = Role::Witness;
    let stopped: Vec<ComponentName> = cluster
        .plan("cp1")
        .effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::StopProcess { name, .. } => Some(*name),
            _ => None,
        })
        .collect();
    assert_eq!(stopped.len(), 3);
    assert!(!stopped.contains(&ComponentName::Etcd) && !stopped.contains(&ComponentName::Khavip));
}

#[test]
fn a_crash_loop_is_reported_with_its_last_lines_and_cause() {
    let mut cluster = settled();
    cluster.exit("cp1", APISERVER, 3);
    let line = "listen tcp 10.77.0.11:6443: bind: address already in use";
    cluster
        .facts
        .get_mut("cp1")
        .unwrap()
        .last_lines
        .insert(APISERVER, vec![line.to_owned()]);
    let problem = cluster.plan("cp1").problems.remove(0);
    assert_eq!(problem.code, "KHA3121");
    assert!(problem.text.ends_with("its port is in use"), "{problem:?}");
    assert_eq!(problem.subject, "kube-apiserver");
    let crash = crash_of(&cluster.facts["cp1"], APISERVER).unwrap();
    assert!(crash.looping);
    assert_eq!((crash.ends, crash.how.as_str()), (3, "exit code 1"));
    assert_eq!(crash.last_lines, [line]);
    assert_eq!(crash_of(&cluster.facts["cp1"], ComponentName::Etcd), None);
}

#[test]
fn a_crash_loop_names_the_oom_killer() {
    let mut cluster = settled();
    cluster.exit("cp1", APISERVER, 3);
    let facts = cluster.facts.get_mut("cp1").unwrap();
    let exits = &mut facts
        .processes
        .get_mut(&APISERVER)
        .unwrap()
        .unexpected_exits;
    exits.last = format!("signal 9{OOM_KILLED}");
    let problem = cluster.plan("cp1").problems.remove(0);
    assert!(problem.text.contains("OOM killer ended it"), "{problem:?}");
    assert!(problem.advice.contains("add memory"), "{problem:?}");
}

#[test]
fn a_crash_loop_lasts_until_a_process_gets_further_than_the_last() {
    for (how, exits, was_ready, ready, reported) in [
        ("exit code 1", 3, true, true, true),
        ("exit code 1", 3, false, false, true),
        ("exit code 1", 3, false, true, false),
        ("exit code 1", 0, true, true, false),
        ("signal 9", 3, true, true, false),
        ("signal 9", 6, true, true, true),
    ] {
        let mut cluster = settled();
        cluster.exit("cp1", APISERVER, exits);
        let facts = cluster.facts.get_mut("cp1").unwrap();
        let process = facts.processes.get_mut(&APISERVER).unwrap();
        (process.running, process.exit) = (true, None);
        process.last_exit.as_mut().unwrap().how = how.into();
        facts.probes.get_mut(&APISERVER).unwrap().ready = ready;
        facts
            .exited_after_ready
            .extend(was_ready.then_some(APISERVER));
        let problems = cluster.plan("cp1").problems;
        let found = problems.iter().any(|found| found.code == codes::CRASH_LOOP);
        assert_eq!(found, reported, "{how}, {exits}, {was_ready}, {ready}");
    }
}

#[test]
fn a_process_that_never_ran_has_no_log_lines() {
    let mut cluster = settled();
    cluster.exit("cp1", APISERVER, 3);
    let facts = cluster.facts.get_mut("cp1").unwrap();
    let how = "could not be started: Permission denied";
    let process = facts.processes.get_mut(&APISERVER).unwrap();
    process.last_exit.as_mut().unwrap().how = how.into();
    facts.last_lines.insert(APISERVER, vec!["old".to_owned()]);
    assert!(crash_of(facts, APISERVER).unwrap().last_lines.is_empty());
    assert_eq!(
        cluster.plan("cp1").problems[0].text,
        format!("kube-apiserver {how}")
    );
}

#[test]
fn a_lease_that_is_lost_after_a_long_run_is_named() {
    let (mut cluster, name) = (settled(), ComponentName::KubeScheduler);
    let facts = cluster.facts.get_mut("cp1").unwrap();
    facts
        .processes
        .get_mut(&name)
        .unwrap()
        .unexpected_exits
        .last = "exit code 1".into();
    facts
        .last_lines
        .insert(name, vec!["Leaderelection lost".to_owned()]);
    assert_eq!(exits_of(facts, name).last, "exit code 1: it lost its Lease");
}

/// Twice the liveness timeout, which is four periods of two seconds.
const DELAY_MS: u64 = 16_000;

fn hang(cluster: &mut FakeCluster, component: ComponentName) {
    let facts = cluster.facts.get_mut("cp1").unwrap();
    let probe = facts.probes.get_mut(&component).unwrap();
    probe.hung = Some("no answer".to_owned());
    probe.hung_since_ms = cluster.now_ms;
}

fn stopped_as_hung(cluster: &FakeCluster) -> Vec<ComponentName> {
    cluster
        .plan("cp1")
        .effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::StopHung { name, pid: 100, .. } => Some(*name),
            _ => None,
        })
        .collect()
}

#[test]
fn a_host_with_a_wrong_clock_stops_no_process_that_fails_its_probe() {
    let mut cluster = settled();
    hang(&mut cluster, APISERVER);
    cluster.now_ms += DELAY_MS;
    for (is_wrong, expected) in [(true, &[][..]), (false, &[APISERVER])] {
        cluster.facts.get_mut("cp1").unwrap().has_wrong_clock = is_wrong;
        assert_eq!(stopped_as_hung(&cluster), expected);
    }
}

#[test]
fn a_hung_process_is_stopped_and_restarted_after_its_backoff() {
    let mut cluster = settled();
    hang(&mut cluster, APISERVER);
    cluster.now_ms += DELAY_MS;
    assert_eq!(stopped_as_hung(&cluster), [APISERVER]);
    let plan = cluster.plan("cp1");
    assert_eq!(plan.problems[0].code, codes::COMPONENT_HUNG);
    assert!(started(&plan).is_empty(), "one thing after the other");
    for effect in &plan.effects {
        cluster.carry_out("cp1", effect);
    }
    let facts = cluster.facts.get_mut("cp1").unwrap();
    facts.probes.remove(&APISERVER);
    let Status::BackOff { until_ms, why } = status(&cluster.plan("cp1"), "kube-apiserver").clone()
    else {
        panic!("it counts among the ends that were not asked for");
    };
    assert_eq!(why, "ended because no answer");
    cluster.now_ms = until_ms;
    assert_eq!(started(&cluster.plan("cp1")), [APISERVER]);
}

#[test]
fn the_only_api_server_is_exempt_if_it_was_merely_slow() {
    let mut cluster = settled();
    hang(&mut cluster, APISERVER);
    assert_eq!(cluster.plan("cp1").wake, Some(cluster.now_ms + DELAY_MS));
    cluster.now_ms += DELAY_MS - 1;
    assert_eq!(stopped_as_hung(&cluster), []);

    let facts = cluster.facts.get_mut("cp1").unwrap();
    facts.probes.get_mut(&APISERVER).unwrap().hung = None;
    cluster.now_ms += DELAY_MS;
    assert_eq!(stopped_as_hung(&cluster), []);
}

#[test]
fn an_api_server_that_hangs_has_three_times_as_long_while_no_other_serves() {
    let mut cluster = FakeCluster::new(spec("v1.20.2"));
    cluster.admit(2, Role::ControlPlane);
    cluster.admit(3, Role::ControlPlane);
    cluster.settle(120, |_| 1);
    hang(&mut cluster, APISERVER);
    let since_ms = cluster.now_ms;
    assert_eq!(stopped_as_hung(&cluster), [APISERVER], "the others serve");

    let facts = cluster.facts.get_mut("cp1").unwrap();
    for (host, healthy) in &mut facts.vip.as_mut().unwrap().backends {
        // The balancer still marks the hung server healthy, which must not count.
        *healthy = host.as_str() == "cp1";
    }
    assert_eq!(stopped_as_hung(&cluster), []);
    let plan = cluster.plan("cp1");
    assert_eq!(plan.wake, Some(since_ms + DELAY_MS));
    let why = status(&plan, "kube-apiserver").why();
    assert!(why.contains("no answer"), "{why}");
    cluster.now_ms = since_ms + DELAY_MS;
    assert_eq!(stopped_as_hung(&cluster), [APISERVER]);

    // The restarts are staggered by host.
    let hung = cluster.facts["cp1"].probes[&APISERVER].clone();
    let facts = cluster.facts.get_mut("cp3").unwrap();
    facts.probes.insert(APISERVER, hung);
    for (host, healthy) in &mut facts.vip.as_mut().unwrap().backends {
        *healthy = host.as_str() == "cp3";
    }
    let plan = cluster.plan("cp3");
    assert_eq!(plan.wake, Some(since_ms + 2 * DELAY_MS));
}

#[test]
fn a_hung_process_is_stopped_before_another_is_replaced() {
    let mut cluster = settled();
    hang(&mut cluster, ComponentName::KubeScheduler);
    let facts = cluster.facts.get_mut("cp1").unwrap();
    facts.processes.get_mut(&APISERVER).unwrap().digest = "older".to_owned();
    let effects = cluster.plan("cp1").effects;
    assert!(
        matches!(
            &effects[..],
            [Effect::StopHung { .. }, Effect::EnsureProcess(_)]
        ),
        "{effects:?}"
    );
}

#[test]
fn a_process_that_hangs_is_left_alone_while_what_it_needs_is_not_ready() {
    let mut cluster = settled();
    hang(&mut cluster, APISERVER);
    cluster.now_ms += DELAY_MS;
    let facts = cluster.facts.get_mut("cp1").unwrap();
    facts.probes.get_mut(&ComponentName::Etcd).unwrap().ready = false;
    assert_eq!(stopped_as_hung(&cluster), []);
}

#[test]
fn a_killed_controller_restarts_quickly_until_its_fifth_exit() {
    const MANAGER: ComponentName = ComponentName::KubeControllerManager;
    for (how, ends) in [
        ("signal 9", 4),
        ("unknown (adopted)", 4),
        (FENCED, 4),
        ("signal 9", 5),
    ] {
        let mut cluster = settled();
        cluster.exit("cp1", MANAGER, ends);
        assert_eq!(started(&cluster.plan("cp1")), []);
        let facts = cluster.facts.get_mut("cp1").unwrap();
        let exit = facts.processes.get_mut(&MANAGER).unwrap().exit.as_mut();
        how.clone_into(&mut exit.unwrap().how);
        cluster.now_ms += 1_000;
        let again = if ends < 5 { vec![MANAGER] } else { vec![] };
        assert_eq!(started(&cluster.plan("cp1")), again, "{how}, {ends} times");
    }
}
