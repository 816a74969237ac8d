//! An init or a join that is killed during a step resumes and finishes when it is run again.

use khactl_lab::Signal;
use khactl_tests::{Cluster, LONG, Outcome, SOON, SPEC, soak};

/// The steps of an operation, in their order.
const INIT_STEPS: [&str; 11] = [
    "check",
    "authorities",
    "consensus",
    "record",
    FIRST_JOURNALED,
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "khavip",
    "vip",
];
const JOIN_STEPS: [&str; 11] = [
    "check",
    "contact",
    "admit",
    "consensus",
    FIRST_JOURNALED,
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "khavip",
    "lease",
];
/// From here on each step is in the journal when it begins.
const FIRST_JOURNALED: &str = "certificates";

/// A step may finish before the agent is stopped. Missed steps are retried in at most this many clusters.
const CLUSTERS_MAX: usize = 6;

#[test]
fn long_init_and_join_killed_at_a_step_resume_when_they_are_run_again() {
    let (mut init, mut join) = if soak() {
        (INIT_STEPS.to_vec(), JOIN_STEPS.to_vec())
    } else {
        (vec!["consensus", "etcd"], vec!["etcd"])
    };
    let wanted = init.len() + join.len();
    for clusters in 1.. {
        form(&mut init, &mut join);
        let interrupted = wanted - init.len() - join.len();
        eprintln!("{interrupted} of {wanted} steps were interrupted, in {clusters} clusters");
        if interrupted == wanted {
            break;
        }
        assert!(
            clusters < CLUSTERS_MAX,
            "no kill met init in {init:?} and join in {join:?}"
        );
    }
}

/// Forms a cluster, killing init and join at these steps. Only the missed steps remain in the lists.
fn form(init_steps: &mut Vec<&'static str>, join_steps: &mut Vec<&'static str>) {
    let hosts = if join_steps.is_empty() { 1 } else { 2 };
    let cluster = Cluster::boot("e2eresume", hosts);
    cluster.write("cp1", SPEC, &cluster.spec().yaml());
    let init = ["init", "-f", SPEC, "--timeout", "4m"];
    interrupt_each(&cluster, "cp1", &init, init_steps);
    cluster.client_kubeconfig("cp1");
    cluster.await_ready(1);
    cluster.put("one");
    operation_is_done(&cluster, "init", "cp1");
    if hosts == 1 {
        return;
    }

    // Resuming must not count as a second use.
    let token = cluster.token("cp1", &["--uses", "1"]);
    let endpoint = cluster.endpoint("cp1");
    let join = ["join", &endpoint, "--token", &token, "--timeout", "4m"];
    interrupt_each(&cluster, "cp2", &join, join_steps);
    cluster.await_ready(2);
    cluster.assert_there(&["one"]);
    operation_is_done(&cluster, "join", "cp2");
}

/// Kills the operation once at each step, then runs it to completion. Only the missed steps remain in `steps`.
fn interrupt_each(
    cluster: &Cluster,
    host: &str,
    arguments: &[&str],
    steps: &mut Vec<&'static str>,
) {
    let operation = arguments[0];
    let reports = |outcome: &Outcome, step: &str, what: &str| {
        let line = format!("{operation}: {step}: {what}");
        outcome
            .stdout
            .lines()
            .any(|reported| reported.starts_with(&line))
    };
    let mut missed = Vec::new();
    let mut journaled = false;
    // The step at which the previous run was killed, and whether that run had reported it as finished.
    let mut killed: Option<(&str, bool)> = None;
    for step in steps.iter().copied().map(Some).chain([None]) {
        let outcome = match step {
            Some(step) => kill_at(cluster, host, arguments, step),
            None => run_again(cluster, host, arguments),
        };
        if let Some((before, reported)) = killed.take() {
            // The journal may record a completion that the command never printed.
            let interrupted =
                !reported && !was_done(&outcome) && !reports(&outcome, before, "finished earlier");
            let not = if interrupted { "" } else { "not " };
            cluster.step(&format!("{operation} was {not}interrupted at {before}"));
            if !interrupted {
                missed.push(before);
            }
        }
        match step {
            Some(step) => {
                let over =
                    !reports(&outcome, step, "started") || reports(&outcome, step, "finished");
                killed = Some((step, over));
            }
            // A step that was reported as finished must not be repeated.
            None => assert!(
                !journaled
                    || was_done(&outcome)
                    || reports(&outcome, FIRST_JOURNALED, "finished earlier"),
                "it began anew: {outcome}"
            ),
        }
        journaled |= reports(&outcome, FIRST_JOURNALED, "finished");
    }
    *steps = missed;
}

/// Runs the operation and kills the agent as soon as the step begins. Returns the output of the command, which exits with the agent.
fn kill_at(cluster: &Cluster, host: &str, arguments: &[&str], step: &str) -> Outcome {
    let operation = arguments[0];
    cluster.step(&format!("{operation} is killed at {step}"));
    let agent = cluster.host(host).processes_named("khad");
    let running = cluster.start(host, "khactl", arguments);
    let begins = format!("{operation}: {step}: started");
    if !running.shows(LONG, |line| line == begins) {
        // The previous kill may have come after this step, or the whole operation, had completed.
        let outcome = running.wait(SOON);
        assert!(outcome.is_ok() || was_done(&outcome), "{outcome}");
        return outcome;
    }
    // Pause the agent first, so that it changes nothing while the PIDs are read.
    for process in &agent {
        process.signal(Signal::STOP);
    }
    let before = cluster.component_pids(host);
    cluster.kill_agent(host);
    let outcome = running.wait(SOON);
    cluster.start_agent(host);
    for (component, pids) in &before {
        assert_eq!(
            cluster.component_pids(host).get(component),
            Some(pids),
            "{component} was not left alone"
        );
    }
    outcome
}

/// Runs the operation to completion. It may already have completed before the last kill.
fn run_again(cluster: &Cluster, host: &str, arguments: &[&str]) -> Outcome {
    cluster.step(&format!("{} is run again", arguments[0]));
    let outcome = cluster.run(host, "khactl", arguments);
    assert!(outcome.is_ok() || was_done(&outcome), "{outcome}");
    outcome
}

/// Whether it was refused because an earlier run had completed it.
fn was_done(outcome: &Outcome) -> bool {
    !outcome.is_ok() && outcome.stderr.contains("KHA2002")
}

fn operation_is_done(cluster: &Cluster, kind: &str, host: &str) {
    let status = cluster.await_status(&format!("no {kind} is running"), |status| {
        let mut operations = status.operations.iter();
        operations.all(|operation| operation.kind != kind || operation.state != "running")
    });
    let found: Vec<_> = status
        .operations
        .iter()
        .filter(|operation| operation.kind == kind && operation.host == host)
        .map(|operation| operation.state.as_str())
        .collect();
    assert_eq!(found, ["done"], "operations: {:?}", status.operations);
}
