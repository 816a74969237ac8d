//! Rollouts of component arguments, and their automatic rollback.

use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::state::Role;
use khactl_plan::Status;
use khactl_plan::effect::Effect;
use std::collections::BTreeMap;

use crate::fake::{FakeCluster, NEVER_READY, spec};

const APISERVER: ComponentName = ComponentName::KubeApiserver;
const ROUNDS: usize = 60;

fn three() -> FakeCluster {
    let mut cluster = FakeCluster::new(spec("v1.20.2"));
    cluster.admit(2, Role::ControlPlane);
    cluster.admit(3, Role::ControlPlane);
    cluster.settle(120, |_| 1);
    cluster.starts.clear();
    cluster
}

/// As `khactl config apply` does.
fn change(cluster: &mut FakeCluster, arguments: &str) {
    cluster.propose(cluster.change_of_arguments(arguments));
}

/// Asserts that only the first host ever ran the new arguments, and that all hosts now run without them.
#[track_caller]
fn assert_rolled_back_on_first_host(cluster: &FakeCluster, started: &[(String, ComponentName)]) {
    assert!(
        started.iter().all(|(host, _)| host == "cp1"),
        "it spread: {started:?}"
    );
    for host in ["cp1", "cp2", "cp3"] {
        assert!(arguments_of(cluster, host).is_empty(), "{host}");
        assert!(cluster.runs(host, APISERVER), "{host}");
    }
}

/// Every host acts once, then the leader. Returns the started components with their hosts.
fn round(cluster: &mut FakeCluster) -> Vec<(String, ComponentName)> {
    round_dropping(cluster, |_, _| false)
}

/// Like `round`, but drops the effects that match `lost`.
fn round_dropping(
    cluster: &mut FakeCluster,
    lost: impl Fn(&str, &Effect) -> bool,
) -> Vec<(String, ComponentName)> {
    cluster.pass(500);
    let mut started = Vec::new();
    let names: Vec<String> = cluster.state.hosts.keys().cloned().collect();
    for name in names {
        for effect in cluster.plan(&name).effects {
            if lost(&name, &effect) {
                continue;
            }
            if let Effect::EnsureProcess(process) = &effect {
                started.push((name.clone(), process.name));
            }
            cluster.carry_out(&name, &effect);
        }
    }
    lead(cluster);
    started
}

/// Returns the starts of `rounds` rounds, and asserts that no round has two.
#[track_caller]
fn one_after_the_other(cluster: &mut FakeCluster, rounds: usize) -> Vec<(String, ComponentName)> {
    let mut order = Vec::new();
    for _ in 0..rounds {
        let started = round(cluster);
        assert!(started.len() <= 1, "at once: {started:?}");
        order.extend(started);
    }
    order
}

fn lead(cluster: &mut FakeCluster) {
    for effect in cluster.plan_cluster().effects {
        cluster.carry_out("cp1", &effect);
    }
}

fn arguments_of(cluster: &FakeCluster, host: &str) -> BTreeMap<String, String> {
    let spec = cluster.cx(host).spec;
    BTreeMap::clone(&spec.control_plane.api_server.extra_args)
}

#[test]
fn another_argument_restarts_the_component_on_one_host_after_the_other() {
    let mut cluster = three();
    change(&mut cluster, "v: '4'");
    let order = one_after_the_other(&mut cluster, ROUNDS);
    let hosts: Vec<&str> = order.iter().map(|(host, _)| host.as_str()).collect();
    assert_eq!(hosts, ["cp1", "cp2", "cp3"]);
    assert!(order.iter().all(|(_, component)| *component == APISERVER));
    assert!(cluster.state.arguments.hosts.is_empty());
    assert_eq!(cluster.plan_cluster().status, Status::Ready);
}

/// Every khad was replaced at the same moment, by one that gives the same components other arguments.
#[test]
fn arguments_of_another_khad_come_to_one_host_after_the_other() {
    let mut cluster = three();
    for facts in cluster.facts.values_mut() {
        facts.processes.get_mut(&APISERVER).unwrap().digest = "another khad's".to_owned();
    }
    let reported = cluster.plan("cp2").problems;
    assert_eq!(
        reported
            .iter()
            .map(|reported| reported.code.as_str())
            .collect::<Vec<_>>(),
        ["KHA3132"]
    );
    cluster.silent.insert(3);
    for _ in 0..ROUNDS {
        assert_eq!(round(&mut cluster), [], "while a host is unhealthy");
    }
    cluster.silent.clear();
    let order = one_after_the_other(&mut cluster, ROUNDS);
    let hosts: Vec<&str> = order.iter().map(|(host, _)| host.as_str()).collect();
    assert_eq!(hosts, ["cp1", "cp2", "cp3"]);
    assert_eq!(cluster.plan("cp2").problems, []);
    assert_eq!(cluster.plan_cluster().status, Status::Ready);
}

#[test]
fn a_rollout_restarts_etcd_last_on_its_leader_and_stops_each_api_server_first() {
    for has_alarm in [false, true] {
        let mut cluster = three();
        for facts in cluster.facts.values_mut() {
            let etcd = facts.processes.get_mut(&ComponentName::Etcd).unwrap();
            etcd.digest = "another khad's".to_owned();
            facts.etcd_alarm = has_alarm;
        }
        let started: Vec<_> = (0..ROUNDS).flat_map(|_| round(&mut cluster)).collect();
        let hosts = |wanted| -> Vec<&str> {
            let of = started.iter().filter(|(_, name)| *name == wanted);
            of.map(|(host, _)| host.as_str()).collect()
        };
        assert_eq!(hosts(ComponentName::Etcd), ["cp2", "cp3", "cp1"]);
        assert_eq!(hosts(APISERVER).len(), if has_alarm { 0 } else { 3 });
    }
}

/// The outdated arguments may be why a component is unready, and would then affect all hosts.
#[test]
fn unready_components_with_another_khads_arguments_restart_first_and_one_at_a_time() {
    let mut cluster = three();
    for (host, digest) in [
        ("cp1", "another khad's"),
        ("cp2", NEVER_READY),
        ("cp3", NEVER_READY),
    ] {
        let processes = &mut cluster.facts.get_mut(host).unwrap().processes;
        processes.get_mut(&APISERVER).unwrap().digest = digest.to_owned();
    }
    let order = one_after_the_other(&mut cluster, 2 * ROUNDS);
    let hosts: Vec<&str> = order.iter().map(|(host, _)| host.as_str()).collect();
    assert_eq!(hosts, ["cp2", "cp3", "cp1"]);
}

#[test]
fn a_rollout_waits_while_a_host_is_unhealthy() {
    let mut cluster = three();
    cluster.silent.insert(3);
    change(&mut cluster, "v: '4'");
    for _ in 0..ROUNDS {
        assert_eq!(round(&mut cluster), []);
    }
    let Status::Waiting { why } = cluster.plan_cluster().status else {
        panic!("it waits");
    };
    assert!(why.contains("cp3 is not reporting"), "{why}");
    cluster.silent.clear();
    assert_eq!(round(&mut cluster), [], "it is drained");
    assert_eq!(round(&mut cluster), [], "it takes them");
    assert_eq!(round(&mut cluster).len(), 1);
    assert_eq!(cluster.state.arguments.in_turn(), Some(1));
}

/// The hosts that the balancer of `host` is configured to drain.
fn drained(cluster: &FakeCluster, host: &str) -> Vec<String> {
    let config = khactl_plan::vip_config(&cluster.cx(host));
    let drained = config
        .backends
        .into_iter()
        .filter(|backend| backend.draining);
    drained.map(|backend| backend.host).collect()
}

/// Matches the configuration pushes to cp3's khavip.
fn is_push_to_cp3(name: &str, effect: &Effect) -> bool {
    name == "cp3" && matches!(effect, Effect::PushVipConfig(_))
}

#[test]
fn a_host_is_updated_once_all_balancers_have_drained_it() {
    let mut cluster = three();
    change(&mut cluster, "v: '4'");
    assert_eq!(round(&mut cluster), []);
    for host in ["cp1", "cp2", "cp3"] {
        assert_eq!(drained(&cluster, host), ["cp1"], "at {host}");
    }
    for _ in 0..4 {
        assert_eq!(round_dropping(&mut cluster, is_push_to_cp3), []);
    }
    assert_eq!(cluster.state.arguments_of(1), Some(1));
    let why = cluster.plan_cluster().status.why().to_owned();
    assert!(why.contains("balancer of cp3"), "{why}");
    assert_eq!(round(&mut cluster), []);
    assert_eq!(cluster.state.arguments_of(1), Some(2));
    assert_eq!(round(&mut cluster), [("cp1".to_owned(), APISERVER)]);
    let mut rounds = 0;
    while cluster.state.arguments.in_turn() == Some(1) {
        assert_eq!(drained(&cluster, "cp2"), ["cp1"]);
        round(&mut cluster);
        rounds += 1;
        assert!(rounds < ROUNDS, "it never keeps them");
    }
    for _ in 0..ROUNDS {
        round(&mut cluster);
    }
    assert_eq!(drained(&cluster, "cp2"), Vec::<String>::new());
    assert_eq!(cluster.plan_cluster().status, Status::Ready);
}

/// A cluster whose balancers never find cp1's API server healthy, 20 s into cp1's turn.
fn left_out_by_the_balancers() -> FakeCluster {
    let mut cluster = three();
    change(&mut cluster, "v: '4'");
    cluster.failing_backends.insert("cp1".to_owned());
    for _ in 0..40 {
        round(&mut cluster);
    }
    assert_eq!(cluster.state.arguments.in_turn(), Some(1));
    let why = cluster.plan_cluster().status.why().to_owned();
    assert!(why.contains("until the balancer uses it"), "{why}");
    cluster
}

#[test]
fn a_turn_ends_once_the_balancer_uses_the_api_server_again() {
    let mut cluster = left_out_by_the_balancers();
    cluster.failing_backends.clear();
    for _ in 0..2 {
        round(&mut cluster);
    }
    assert_ne!(cluster.state.arguments.in_turn(), Some(1));
}

#[test]
fn a_balancer_that_rejects_a_ready_api_server_delays_its_turn_only_for_a_minute() {
    let mut cluster = left_out_by_the_balancers();
    for _ in 0..90 {
        round(&mut cluster);
    }
    assert_ne!(cluster.state.arguments.in_turn(), Some(1));
}

#[test]
fn a_host_lost_during_a_drain_blocks_the_update() {
    let mut cluster = three();
    change(&mut cluster, "v: '4'");
    assert_eq!(round(&mut cluster), []);
    assert_eq!(cluster.state.arguments.in_turn(), Some(1));
    cluster.silent.insert(3);
    for _ in 0..ROUNDS {
        assert_eq!(round(&mut cluster), []);
    }
    assert_eq!(cluster.state.arguments_of(1), Some(1));
    cluster.silent.clear();
    assert_eq!(round(&mut cluster), []);
    assert_eq!(round(&mut cluster), [("cp1".to_owned(), APISERVER)]);
}

#[test]
fn an_unreachable_balancer_delays_a_rollout_only_for_seconds() {
    let mut cluster = three();
    change(&mut cluster, "v: '4'");
    let mut rounds = 0;
    while cluster.state.arguments_of(1) == Some(1) {
        assert_eq!(round_dropping(&mut cluster, is_push_to_cp3), []);
        rounds += 1;
        assert!(rounds < 10, "it waits for ever");
    }
    assert!(rounds > 5, "it waited at all");
    assert_eq!(round_dropping(&mut cluster, is_push_to_cp3).len(), 1);
}

#[test]
fn a_crash_loop_on_the_first_host_is_rolled_back_before_it_spreads() {
    let mut cluster = three();
    change(&mut cluster, "no-such: file");
    let mut exits = 0;
    let mut started = Vec::new();
    for _ in 0..ROUNDS {
        started.extend(round(&mut cluster));
        if arguments_of(&cluster, "cp1").contains_key("no-such") && cluster.runs("cp1", APISERVER) {
            let took = cluster.state.arguments_of(1) == Some(2);
            let restarted = cluster
                .starts
                .get(&("cp1".to_owned(), APISERVER))
                .is_some_and(|starts| *starts > exits);
            if took && restarted {
                exits += 1;
                cluster.exit("cp1", APISERVER, exits);
                lead(&mut cluster);
            }
        }
    }
    assert_eq!(exits, 2, "it was not tried for longer than it takes to see");
    assert_rolled_back_on_first_host(&cluster, &started);
    assert!(cluster.state.arguments.hosts.is_empty());
    assert_eq!(cluster.state.specs.last().unwrap().revision, 3);
    let plan = cluster.plan_cluster();
    assert_eq!(plan.status, Status::Ready);
    let reported = plan
        .problems
        .iter()
        .find(|problem| problem.code == codes::ARGUMENTS_ROLLED_BACK)
        .unwrap();
    assert!(
        reported.text.contains("revision 2") && reported.text.contains("kube-apiserver on cp1"),
        "{}",
        reported.text
    );
}

#[test]
fn a_change_that_may_have_altered_stored_data_halts_and_is_never_rolled_back() {
    for argument in [
        "encryption-provider-config: /e.yaml",
        "storage-media-type: application/json",
    ] {
        let mut cluster = three();
        change(&mut cluster, argument);
        while !cluster.starts.contains_key(&("cp2".to_owned(), APISERVER)) {
            round(&mut cluster);
        }
        for exits in 2..6 {
            cluster.exit("cp2", APISERVER, exits);
            let plan = cluster.plan_cluster();
            assert_eq!(plan.effects, [], "{argument}");
            let reported: Vec<_> = plan
                .problems
                .iter()
                .map(|p| (p.code.as_str(), p.host.as_str()))
                .collect();
            assert_eq!(reported, [("KHA3133", "cp2")], "{argument}");
        }
        // The cause is fixed on the host.
        for _ in 0..6 * ROUNDS {
            round(&mut cluster);
        }
        assert_eq!(cluster.state.specs.last().unwrap().revision, 2);
        assert!(cluster.state.arguments.hosts.is_empty(), "{argument}");
        assert_eq!(cluster.plan_cluster().problems, []);
    }
}

#[test]
fn an_api_server_that_cannot_become_ready_without_the_new_keys_gets_its_turn() {
    let mut cluster = three();
    change(&mut cluster, "encryption-provider-config: /e.yaml");
    while cluster.state.arguments_of(1) != Some(2) {
        round(&mut cluster);
    }
    let mut order = Vec::new();
    for _ in 0..2 * ROUNDS {
        cluster.pass(500);
        if !order.contains(&"cp3") {
            let probes = &mut cluster.facts.get_mut("cp3").unwrap().probes;
            probes.get_mut(&APISERVER).unwrap().ready = false;
        }
        for name in ["cp1", "cp2", "cp3"] {
            for effect in cluster.plan(name).effects {
                order.extend(matches!(effect, Effect::EnsureProcess(_)).then_some(name));
                cluster.carry_out(name, &effect);
            }
        }
        lead(&mut cluster);
    }
    assert_eq!(order, ["cp1", "cp3", "cp2"]);
}

#[test]
fn an_exit_after_the_rollout_causes_no_rollback() {
    let mut cluster = three();
    change(&mut cluster, "v: '4'");
    for _ in 0..ROUNDS {
        round(&mut cluster);
    }
    cluster.exit("cp1", APISERVER, 5);
    for _ in 0..3 {
        round(&mut cluster);
    }
    assert_eq!(cluster.state.specs.last().unwrap().revision, 2);
    assert_eq!(cluster.state.arguments.rolled_back, None);
}

#[test]
fn an_exit_of_an_unaffected_component_causes_no_rollback() {
    let mut cluster = three();
    change(&mut cluster, "v: '4'");
    while cluster.state.arguments_of(1) != Some(2) {
        round(&mut cluster);
    }
    cluster.exit("cp1", ComponentName::Etcd, 2);
    lead(&mut cluster);
    for _ in 0..4 * ROUNDS {
        round(&mut cluster);
    }
    assert_eq!(cluster.state.arguments.rolled_back, None);
    assert_eq!(arguments_of(&cluster, "cp3").len(), 1);
}

#[test]
fn a_delayed_crash_loop_is_rolled_back_before_it_spreads() {
    let mut cluster = three();
    change(&mut cluster, "no-such: file");
    let mut started = Vec::new();
    let mut rounds = 0;
    while cluster.state.arguments_of(1) == Some(1) || cluster.state.arguments.in_turn() == Some(1) {
        started.extend(round(&mut cluster));
        rounds += 1;
        assert!(rounds < ROUNDS, "it never keeps them");
    }
    cluster.exit("cp1", APISERVER, 1);
    // It runs again, but counts as stable only after a minute.
    for _ in 0..ROUNDS {
        started.extend(round(&mut cluster));
    }
    assert!(cluster.runs("cp1", APISERVER));
    let why = cluster.plan_cluster().status.why().to_owned();
    assert!(why.contains("kube-apiserver of cp1 exited"), "{why}");
    cluster.exit("cp1", APISERVER, 2);
    lead(&mut cluster);
    for _ in 0..ROUNDS {
        started.extend(round(&mut cluster));
    }
    assert_rolled_back_on_first_host(&cluster, &started);
    let back = cluster.state.arguments.rolled_back.as_ref();
    assert_eq!(back.map(|back| back.revision), Some(2));
    assert_eq!(cluster.plan_cluster().status, Status::Ready);
}

#[test]
fn a_crash_loop_after_the_last_host_is_updated_is_rolled_back() {
    for failing in ["cp1", "cp3"] {
        let mut cluster = three();
        change(&mut cluster, "no-such: file");
        let mut rounds = 0;
        while cluster.state.arguments_of(3) != Some(2) {
            round(&mut cluster);
            rounds += 1;
            assert!(rounds < ROUNDS, "the last host never takes them");
        }
        assert_eq!(round(&mut cluster), [("cp3".to_owned(), APISERVER)]);
        cluster.exit(failing, APISERVER, 1);
        for _ in 0..ROUNDS {
            round(&mut cluster);
        }
        assert!(cluster.runs(failing, APISERVER));
        assert_eq!(cluster.state.arguments.in_turn(), Some(3), "it keeps them");
        let why = cluster.plan_cluster().status.why().to_owned();
        let reported = format!("kube-apiserver of {failing} exited");
        assert!(why.contains(&reported), "{why}");
        cluster.exit(failing, APISERVER, 2);
        lead(&mut cluster);
        for _ in 0..2 * ROUNDS {
            round(&mut cluster);
        }
        let back = cluster.state.arguments.rolled_back.as_ref();
        assert_eq!(back.map(|back| back.revision), Some(2));
        for host in ["cp1", "cp2", "cp3"] {
            assert!(arguments_of(&cluster, host).is_empty(), "{host}");
            assert!(cluster.runs(host, APISERVER), "{host}");
        }
        assert!(cluster.state.arguments.hosts.is_empty());
        assert_eq!(cluster.plan_cluster().status, Status::Ready);
    }
}

#[test]
fn a_single_exit_delays_a_rollout_only_for_a_minute() {
    let mut cluster = three();
    change(&mut cluster, "v: '4'");
    let mut rounds = 0;
    while cluster.state.arguments_of(1) == Some(1) || cluster.state.arguments.in_turn() == Some(1) {
        round(&mut cluster);
        rounds += 1;
        assert!(rounds < ROUNDS, "it never keeps them");
    }
    cluster.exit("cp1", APISERVER, 1);
    for _ in 0..4 * ROUNDS {
        round(&mut cluster);
    }
    assert!(cluster.state.arguments.hosts.is_empty());
    assert_eq!(cluster.state.arguments.rolled_back, None);
    assert_eq!(arguments_of(&cluster, "cp3").len(), 1);
    assert_eq!(cluster.plan_cluster().status, Status::Ready);
}

#[test]
fn a_fix_for_a_crash_loop_is_rolled_out_although_no_host_is_healthy() {
    const HOSTS: [&str; 3] = ["cp1", "cp2", "cp3"];
    let mut cluster = three();
    for host in HOSTS {
        cluster.exit(host, APISERVER, 5);
    }
    change(&mut cluster, "v: '4'");
    for _ in 0..2 * ROUNDS {
        round(&mut cluster);
        for host in HOSTS {
            // An API server with the old arguments exits at once.
            if arguments_of(&cluster, host).is_empty() && cluster.runs(host, APISERVER) {
                cluster.exit(host, APISERVER, 5);
            }
        }
    }
    for host in HOSTS {
        assert_eq!(arguments_of(&cluster, host).len(), 1, "{host}");
        assert!(cluster.runs(host, APISERVER), "{host}");
    }
    assert_eq!(cluster.state.arguments.rolled_back, None);
    assert_eq!(cluster.plan_cluster().status, Status::Ready);
}

fn starts_a_scheduler(_: &str, effect: &Effect) -> bool {
    let Effect::EnsureProcess(process) = effect else {
        return false;
    };
    process.name == ComponentName::KubeScheduler
}

#[test]
fn a_rollout_waits_while_another_component_crash_loops() {
    let mut cluster = three();
    cluster.exit("cp1", ComponentName::KubeScheduler, 5);
    change(&mut cluster, "v: '4'");
    for _ in 0..ROUNDS {
        assert_eq!(round_dropping(&mut cluster, starts_a_scheduler), []);
    }
    assert_eq!(cluster.state.arguments.in_turn(), None);
}
