//! Supervision of components: a series of faults of a component or of khad, on one cluster.

use khactl_lab::{Signal, VIP};
use khactl_model::facts::ComponentState;
use khactl_model::status::ComponentStatus;
use khactl_tests::{
    COMPONENTS, Cluster, HostNetwork, MayFail, Probe, SOON, SPEC, Writer, by_tier, until,
};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::thread;

const HOSTS: usize = 2;
/// The host on which faults are injected.
const HOST: &str = "cp2";

#[test]
fn components_survive_their_own_faults_and_those_of_their_supervisor() {
    let cluster = &Cluster::boot("e2esuper", HOSTS);
    cluster.form(&cluster.spec());
    cluster.serves_during("a hang", MayFail::AT_FAILOVER, || {
        a_hung_component_is_restarted(cluster, "kube-apiserver");
    });
    cluster.serves_during("a failing scheduler", MayFail::NOTHING, || {
        a_crash_loop_is_reported_with_its_cause(cluster);
        arguments_roll_out_and_bad_ones_stop_at_the_first_host(cluster);
    });
    logs_are_read_from_any_host(cluster);
    an_operators_own_readiness_probe_counts_for_every_balancer(cluster);
    cluster.serves_during("restarts of khad", MayFail::NOTHING, || {
        agent_restarts_fail_no_request(cluster);
    });
    a_shutdown_stops_components_in_dependency_order(cluster);
}

fn component(cluster: &Cluster, name: &str) -> Option<ComponentStatus> {
    let status = cluster.leaders_status()?;
    status
        .components
        .into_iter()
        .find(|component| component.host == HOST && component.name == name)
}

#[track_caller]
fn await_component_ready(cluster: &Cluster, name: &str) {
    until(&format!("{name} of {HOST} is ready"), SOON, || {
        (component(cluster, name)?.state == ComponentState::Ready).then_some(())
    });
}

fn a_hung_component_is_restarted(cluster: &Cluster, name: &str) {
    cluster.step(&format!("{name} of {HOST} hangs"));
    let before = cluster.component_pids(HOST);
    assert_eq!(cluster.host(HOST).signal(name, Signal::STOP), 1);
    until(
        &format!("{name} of {HOST} is another process"),
        SOON,
        || {
            let now = cluster.component_pids(HOST).remove(name)?;
            (now.len() == 1 && now != before[name]).then_some(())
        },
    );
    cluster.step(&format!("{name} of {HOST} is another process"));
    await_component_ready(cluster, name);
    cluster.step(&format!("{name} of {HOST} is ready"));
    let mut after = cluster.component_pids(HOST);
    for other in COMPONENTS.into_iter().filter(|other| *other != name) {
        assert_eq!(
            after.remove(other).as_ref(),
            before.get(other),
            "{other} was touched"
        );
    }
    let log = cluster
        .run(HOST, "cat", &["/var/log/khactl/khad.log"])
        .stdout;
    assert!(
        log.lines()
            .any(|line| line.contains(name) && line.contains("liveness probe")),
        "khad does not say why it ended {name}"
    );
}

fn a_crash_loop_is_reported_with_its_cause(cluster: &Cluster) {
    const NAME: &str = "kube-scheduler";
    cluster.step(&format!("a stranger has the port of {NAME} on {HOST}"));
    cluster.kill_agent(HOST);
    assert_eq!(cluster.host(HOST).signal(NAME, Signal::KILL), 1);
    let listener = listen(cluster, SocketAddr::from(([127, 0, 0, 1], 10259)));
    cluster.start_agent(HOST);
    let crash = until(
        &format!("{NAME} of {HOST} is in a crash loop"),
        SOON,
        || {
            component(cluster, NAME)?
                .crash
                .filter(|crash| crash.looping && crash.cause.is_some())
        },
    );
    assert_eq!(crash.how, "exit code 1");
    assert!(crash.ends >= 3, "{crash:?}");
    assert!((1..=20).contains(&crash.last_lines.len()), "{crash:?}");
    let cause = crash.cause.map(|cause| cause.code).unwrap_or_default();
    assert_eq!(cause, "KHA3121");
    let status = until("`khactl status` shows the crash loop", SOON, || {
        Some(cluster.run(HOST, "khactl", &["status"]).ok()).filter(|text| text.contains("KHA3121"))
    });
    // The listener is in another PID namespace, so khad cannot name its process.
    for shown in [
        "its port is in use by an unknown process at 127.0.0.1:10259",
        "address already in use",
        "ss -ltnp",
    ] {
        assert!(status.contains(shown), "no {shown} in:\n{status}");
    }
    drop(listener);
    await_component_ready(cluster, NAME);
}

fn arguments_roll_out_and_bad_ones_stop_at_the_first_host(cluster: &Cluster) {
    const NAME: &str = "kube-scheduler";
    const FIRST: &str = "cp1";
    cluster.await_ready(HOSTS);
    let shown = cluster.khactl(HOST, &["config", "show"]).ok();
    let shown: Value = serde_json::from_str(&shown).unwrap_or_default();
    let text = shown["spec"].as_str().unwrap_or_default();
    let apply = |arguments: &str| {
        let scheduler = format!("    scheduler: {{extraArgs: {{{arguments}}}}}\n    apiServer:");
        let changed = text.replace("    apiServer:", &scheduler);
        assert_ne!(changed, text);
        cluster.write(HOST, SPEC, &changed);
        cluster.khactl(HOST, &["config", "apply", "-f", SPEC])
    };
    let pids = |host: &str| cluster.await_components(host);
    let before = [pids(FIRST), pids(HOST)];

    cluster.step(&format!("an argument that {NAME} does not know is refused"));
    let refusal = apply("no-such-flag: x").refused_with("KHA2331");
    assert!(
        refusal
            .wrong
            .contains("spec.controlPlane.scheduler.extraArgs.no-such-flag"),
        "{refusal:?}"
    );
    assert!(refusal.wrong.contains("unknown flag"), "{refusal:?}");

    cluster.step(&format!("an argument makes {NAME} end"));
    for host in [FIRST, HOST] {
        cluster.write(host, "scheduler.yaml", "kind: NoConfiguration");
    }
    apply("config: /etc/khactl/scheduler.yaml").ok();
    until("the argument is taken back", SOON, || {
        let problems = cluster.leaders_status()?.problems;
        let entry = problems.iter().find(|problem| problem.code == "KHA3130")?;
        entry.text.contains(NAME).then_some(())
    });
    cluster.await_ready(HOSTS);
    let now = [pids(FIRST), pids(HOST)];
    assert_ne!(now[0][NAME], before[0][NAME], "nobody tried it");
    assert_eq!(now[1], before[1], "it spread to the next host");

    cluster.step(&format!("another argument for {NAME} goes to both hosts"));
    apply("v: '1'").ok();
    until("both hosts have it", SOON, || {
        let both = [FIRST, HOST].iter().all(|host| {
            cluster
                .host(host)
                .processes_named(NAME)
                .iter()
                .any(|process| has_argument(process.pid, "--v=1"))
        });
        both.then_some(())
    });
    cluster.await_ready(HOSTS);
    let after = [pids(FIRST), pids(HOST)];
    for (host, (after, now)) in [FIRST, HOST].iter().zip(after.iter().zip(&now)) {
        for name in COMPONENTS {
            let same = after.get(name) == now.get(name);
            assert_eq!(same, name != NAME, "{name} on {host}");
        }
    }
    cluster.await_no_problem("KHA3130");
}

fn has_argument(pid: u32, wanted: &str) -> bool {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0)
        .any(|argument| argument == wanted.as_bytes())
}

fn logs_are_read_from_any_host(cluster: &Cluster) {
    const NAME: &str = "kube-scheduler";
    cluster.step(&format!("{NAME}'s log of {HOST} is read on cp1"));
    let read = |arguments: &[&str]| {
        let mut all = vec!["logs", NAME, "--host", HOST];
        all.extend(arguments);
        cluster.run("cp1", "khactl", &all).ok()
    };
    // The crash loop logged this a few seconds ago.
    let last = read(&["--since", "10m"]);
    assert!(last.contains("address already in use"), "{last}");
    assert_eq!(read(&["--lines", "3"]).lines().count(), 3);
    let recent = read(&["--since", "1ms"]);
    assert!(!recent.contains("address already in use"), "{recent}");

    let arguments = ["logs", NAME, "--host", HOST, "--lines", "1", "-f"];
    let mut followed = cluster.start("cp1", "khactl", &arguments);
    // Once the last existing line is printed, the command is following the log.
    assert!(followed.shows(SOON, |line| !line.is_empty()));
    let log = cluster
        .host(HOST)
        .log_dir()
        .join(NAME)
        .with_extension("log");
    for message in ["the first of two words", "the second of two words"] {
        let written = fs::OpenOptions::new()
            .append(true)
            .open(&log)
            // Use a single write, because the component appends to the same file.
            .and_then(|mut file| file.write_all(format!("{message}\n").as_bytes()));
        if let Err(error) = written {
            panic!("{}: {error}", log.display());
        }
        assert!(followed.shows(SOON, |line| line == message));
    }
    assert!(!followed.has_exited(), "it keeps running");
    followed.kill();
}

fn an_operators_own_readiness_probe_counts_for_every_balancer(cluster: &Cluster) {
    const MARK: &str = "/opt/khactl/unready";
    const PROBE: &str = r#"      probes: {readiness: {exec: {command: [/usr/bin/test, "!", -e, /opt/khactl/unready]}, periodMs: 1000}}"#;
    cluster.await_ready(HOSTS);
    let before = ["cp1", HOST].map(|host| cluster.await_components(host));
    let shown = cluster.khactl(HOST, &["config", "show"]).ok();
    let shown: Value = serde_json::from_str(&shown).unwrap_or_default();
    let text = shown["spec"].as_str().unwrap_or_default();
    let with_probe = text.replace("    apiServer:\n", &format!("    apiServer:\n{PROBE}\n"));
    assert_ne!(with_probe, text);
    let apply = |text: &str, options: &[&str]| {
        cluster.write(HOST, SPEC, text);
        let command = [&["config", "apply", "-f", SPEC], options].concat();
        cluster.khactl(HOST, &command).ok();
    };
    let await_state = |wanted: &str| {
        for at in ["cp1", HOST] {
            until(&format!("{HOST} is {wanted} at {at}"), SOON, || {
                let shown = cluster.khactl(at, &["vip", "backends"]).stdout;
                let shown: Value = serde_json::from_str(&shown).ok()?;
                let all = shown["backends"].as_array()?;
                let found = all.iter().find(|backend| backend["host"] == HOST)?;
                (found["state"] == wanted).then_some(())
            });
        }
    };
    apply(&with_probe, &[]);
    cluster.await_ready(HOSTS);
    cluster.step(&format!("the probe of {HOST} fails"));
    cluster.run(HOST, "touch", &[MARK]).ok();
    await_state("draining");
    cluster.step(&format!("the probe of {HOST} passes"));
    cluster.run(HOST, "rm", &[MARK]).ok();
    await_state("healthy");
    apply(text, &["--yes"]);
    cluster.await_ready(HOSTS);
    let after = ["cp1", HOST].map(|host| cluster.await_components(host));
    assert_eq!(after, before, "a probe restarts nothing");
}

/// Binds a port inside the host as soon as it is free.
#[track_caller]
fn listen(cluster: &Cluster, at: SocketAddr) -> TcpListener {
    let network = HostNetwork::of(cluster.host(HOST));
    let bound = thread::spawn(move || {
        match network.and_then(|network| network.enter()) {
            Ok(()) => {}
            Err(error) => panic!("{HOST}: {error:#}"),
        }
        until(&format!("{at} on {HOST} is free"), SOON, || {
            TcpListener::bind(at).ok()
        })
    });
    match bound.join() {
        Ok(listener) => listener,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

fn agent_restarts_fail_no_request(cluster: &Cluster) {
    let rounds = by_tier(3, 10, 100);
    cluster.step(&format!(
        "khad is ended {rounds} times under load, on one host after the other"
    ));
    cluster.await_ready(HOSTS);
    // One of them holds the VIP.
    let hosts = cluster.names();
    let holder = cluster.await_whole_lease(HOSTS);
    let pids = || -> Vec<_> {
        let each = hosts.iter().map(|host| cluster.await_components(host));
        each.collect()
    };
    let before = pids();
    let target = SocketAddr::from((VIP, 6443));
    let mut probe = match Probe::start(cluster.host("client"), target) {
        Ok(probe) => probe,
        Err(error) => panic!("{error:#}"),
    };
    let writer = Writer::start(cluster);
    writer.await_writes(1);
    for round in 0..rounds {
        let host = &hosts[round % HOSTS];
        let graceful = round / HOSTS % 2 == 1;
        let signal = if graceful { Signal::TERM } else { Signal::KILL };
        cluster.stop_agent(host, signal);
        cluster.start_agent(host);
        until(
            &format!("khad of {host} found its components in round {round}"),
            SOON,
            || {
                let status = cluster.status(host)?;
                let own = status.components.iter().filter(|found| found.host == *host);
                let ready = own.filter(|found| found.state == ComponentState::Ready);
                (ready.count() == COMPONENTS.len()).then_some(())
            },
        );
        assert_eq!(
            pids(),
            before,
            "a component is another one after round {round}"
        );
        assert_eq!(cluster.holders(), [holder.as_str()], "the VIP moved");
        writer.await_writes(1);
    }
    if let Err(error) = probe.check() {
        panic!("{error:#}");
    }
    let samples = probe.samples();
    drop(probe);
    let failed: Vec<_> = samples.iter().filter(|sample| !sample.ok).collect();
    assert!(samples.len() > rounds, "hardly anything was asked");
    assert!(
        failed.is_empty(),
        "{} of {} requests failed: {:?}",
        failed.len(),
        samples.len(),
        failed.first()
    );
    // Writes are not retried, so each failure is a refusal or a timeout of one second.
    let mut failed = writer.samples();
    failed.retain(|sample| !sample.ok);
    assert!(failed.is_empty(), "writes failed: {failed:?}");
    let (acknowledged, lost) = writer.verify(cluster);
    assert_eq!(lost, [""; 0], "acknowledged and not there");
    cluster.step(&format!(
        "{} requests and {acknowledged} writes went through",
        samples.len()
    ));
}

fn a_shutdown_stops_components_in_dependency_order(cluster: &Cluster) {
    cluster.await_ready(HOSTS);
    cluster.step(&format!("{HOST} goes down"));
    let host = cluster.host(HOST);
    if let Err(error) = host.stop(SOON) {
        panic!("{error}");
    }
    cluster.step(&format!("{HOST} is off"));
    let log = fs::read_to_string(host.log_dir().join("khad.log")).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    // Use the last match, because each component has also stopped earlier in the test.
    let last = |what: &str, component: &str| {
        let entry = format!(": {what} component={component} ");
        let found = lines.iter().rposition(|line| line.contains(&entry));
        found.unwrap_or_else(|| panic!("{component} is not told to be {what} in:\n{log}"))
    };
    for (first, then) in [
        ("kube-scheduler", "kube-apiserver"),
        ("kube-controller-manager", "kube-apiserver"),
        ("kube-apiserver", "etcd"),
        ("etcd", "khavip"),
    ] {
        assert!(
            last("ended", first) < last("stopping", then),
            "{then} did not wait for {first}:\n{log}"
        );
    }
    let drained = "this host's API server receives no new connections drained=true";
    assert!(log.contains(drained), "not every balancer followed:\n{log}");
    if let Err(error) = host.start() {
        panic!("{error}");
    }
    cluster.await_ready(HOSTS);
}
