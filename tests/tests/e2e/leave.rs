//! `leave`, its abort, and `reset` on one cluster. The first host leaves while it holds the VIP and leads, and rejoins after a reset. A
//! reset leaves behind only what it reports.

use std::collections::BTreeSet;
use std::fs;

use khactl_lab::Signal;
use khactl_tests::{Cluster, LONG, MayFail, Running, SOON, soak, until};
use serde_json::Value;

/// The steps of a leave, in their order.
const STEPS: [&str; 8] = [
    "check",
    "vip",
    "lease",
    "control-plane",
    "etcd",
    "consensus",
    "record",
    "keys",
];
const LEAVE: [&str; 5] = ["leave", "--yes", "--force", "--timeout", "4m"];

#[test]
fn the_first_host_leaves_comes_back_clean_and_a_reset_leaves_what_it_says() {
    let cluster = Cluster::boot("e2eleave", 3);
    let idle = Host::capture(&cluster, "cp1");
    cluster.form(&cluster.spec());
    cluster.put("before");
    what_would_lower_fault_tolerance_is_refused_with_the_numbers(&cluster);
    commands_are_answered_during_an_election_and_after_an_agent_restart(&cluster);
    an_aborted_leave_changes_nothing(&cluster);
    cluster.serves_during("a leave", MayFail::AT_MOVES, || {
        the_first_host_leaves_while_it_holds_and_leads(&cluster);
    });
    having_left_survives_a_restart_and_no_key_stays(&cluster);
    a_host_that_left_is_cleaned_and_joins_again(&cluster, &idle);
    an_interrupted_reset_resumes(&cluster);
    a_host_without_an_agent_is_cleaned_too(&cluster);
    the_last_host_cannot_leave_and_its_reset_ends_the_cluster(&cluster);
}

/// A snapshot of everything that khactl may change on a host.
#[derive(Debug, PartialEq, Eq)]
struct Host {
    processes: BTreeSet<String>,
    /// Files, addresses, neighbours, queueing disciplines, filters, rules: one a line, each as its own tool shows it.
    lines: Vec<String>,
}

impl Host {
    #[track_caller]
    fn capture(cluster: &Cluster, host: &str) -> Self {
        let script = "find /var/lib/khactl /run/khactl -printf '%p %y %m %u\\n' | sort; \
                      ip -o addr | awk '{print $2, $3, $4}'; \
                      ip neigh show nud permanent; \
                      for at in ingress egress; do tc filter show dev eth0 $at; done; \
                      tc qdisc show dev eth0; nft list ruleset";
        let shown = cluster.run(host, "sh", &["-c", script]).ok();
        let processes = cluster.host(host).processes().into_iter();
        Self {
            processes: processes.map(|process| process.name).collect(),
            lines: shown.lines().map(str::to_owned).collect(),
        }
    }

    #[track_caller]
    fn await_same(&self, cluster: &Cluster, host: &str) {
        until(&format!("only khad runs on {host}"), SOON, || {
            (Self::capture(cluster, host).processes == self.processes).then_some(())
        });
        let now = Self::capture(cluster, host);
        assert_eq!(now, *self, "{host} is not as it was before");
    }
}

/// The cgroups of one host's components. All hosts of a lab share a parent cgroup, and each uses its own suffix.
struct Cgroups {
    mark: String,
}

impl Cgroups {
    #[track_caller]
    fn of(cluster: &Cluster, host: &str) -> Self {
        let id = cluster.host(host).data_dir().join("state/processes/id");
        let Ok(id) = fs::read_to_string(&id) else {
            panic!("{} cannot be read", id.display());
        };
        Self {
            mark: format!("-{}", &id[..8]),
        }
    }

    fn left(&self) -> Vec<String> {
        ["/sys/fs/cgroup/khactl", "/sys/fs/cgroup/unified/khactl"]
            .into_iter()
            .filter_map(|directory| fs::read_dir(directory).ok())
            .flatten()
            .flatten()
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .filter(|name| name.ends_with(&self.mark))
            .collect()
    }
}

fn what_would_lower_fault_tolerance_is_refused_with_the_numbers(cluster: &Cluster) {
    cluster.step("a leave and a reset of one of three are refused");
    let wrong = cluster
        .khactl("cp2", &["leave", "--yes"])
        .refused_with("KHA2085")
        .wrong;
    assert!(wrong.contains("the loss of 1 of its 3 members"), "{wrong}");
    cluster.khactl("cp2", &["leave"]).refused_with("KHA0914");
    let wrong = cluster
        .khactl("cp2", &["reset", "--yes"])
        .refused_with("KHA2090")
        .wrong;
    assert!(wrong.contains("cp2 is one of 3 hosts"), "{wrong}");
    cluster.khactl("cp2", &["reset"]).refused_with("KHA0914");
}

/// Both refusals come only after a read through the leader. The second also needs every host to count for the quorums.
fn commands_are_answered_during_an_election_and_after_an_agent_restart(cluster: &Cluster) {
    let leader = cluster.leader();
    let others: Vec<_> = cluster
        .names()
        .into_iter()
        .filter(|host| *host != leader)
        .collect();
    let remove = |host: &str| cluster.khactl(&others[0], &["remove", host, "--yes"]);
    cluster.kill_agent(&leader);
    remove("cp9").refused_with("KHA2020");
    cluster.start_agent(&leader);
    for _ in 0..2 {
        cluster.await_ready(3);
        remove(&others[1]).refused_with("KHA2085");
        cluster.restart_agent(&leader);
        for _ in 0..20 {
            remove(&others[1]).refused_with("KHA2085");
        }
    }
    cluster.await_ready(3);
}

fn an_aborted_leave_changes_nothing(cluster: &Cluster) {
    cluster.step("cp3 leaves, and that is aborted before its API server has ended");
    cluster.host("cp3").signal("kube-apiserver", Signal::STOP);
    let leaving = begin(cluster, "cp3", &LEAVE, "control-plane");
    let id = operations(cluster, "cp2")
        .iter()
        .find(|operation| operation["kind"] == "leave" && operation["state"] == "running")
        .map(|operation| operation["id"].to_string());
    let Some(id) = id else {
        panic!("no leave in the journal");
    };
    cluster.khactl("cp2", &["operation", "abort", &id]).ok();
    leaving.wait(SOON).refused_with("KHA2086");
    cluster.host("cp3").signal("kube-apiserver", Signal::CONT);
    cluster.await_ready(3);
    cluster
        .khactl("cp2", &["operation", "abort", "1"])
        .refused_with("KHA2088");
    let shown = cluster.khactl("cp2", &["operation", "show", &id]).ok();
    assert!(shown.contains("\"aborted\""), "{shown}");
}

/// Starts a leave or a removal, and returns the command once it has reached that step or exited.
fn begin(cluster: &Cluster, host: &str, operation: &[&str], step: &str) -> Running {
    let arguments = [&["-o", "json"][..], operation].concat();
    let mut running = cluster.start(host, "khactl", &arguments);
    let shown = format!("{}: {step}: ", operation[0]);
    until(&format!("it comes to {step}"), LONG, || {
        let reached = running.lines().iter().any(|line| line.starts_with(&shown));
        (reached || running.has_exited()).then_some(())
    });
    running
}

fn the_first_host_leaves_while_it_holds_and_leads(cluster: &Cluster) {
    cluster.await_whole_lease(3);
    cluster.khactl("cp1", &["vip", "transfer", "cp1"]).ok();
    cluster.khactl("cp1", &["leader", "transfer", "cp1"]).ok();
    cluster.await_ready(3);
    // The leave continues without this host, so the last kill may come after it has finished.
    let steps = if soak() {
        &STEPS[..]
    } else {
        &["check", "vip", "etcd"]
    };
    for step in steps {
        cluster.step(&format!(
            "cp1 leaves; khad and the command are killed at {step}"
        ));
        let running = begin(cluster, "cp1", &LEAVE, step);
        cluster.kill_agent("cp1");
        running.kill();
        cluster.start_agent("cp1");
    }
    cluster.step("cp1 leaves to the end");
    let output = cluster.khactl("cp1", &LEAVE).ok();
    assert!(output.contains("cp1 has left"), "{output}");
    cluster.await_ready(2);
    let again = cluster.khactl("cp1", &LEAVE).ok();
    assert!(again.contains("cp1 has left"), "{again}");
    let left = until("the journal has the end of the leave", SOON, || {
        operations(cluster, "cp2")
            .into_iter()
            .find(|operation| operation["kind"] == "leave" && operation["host_name"] == "cp1")
            .filter(|operation| operation["state"] != "running")
    });
    assert_eq!(left["state"], "done", "{left}");
    let status = cluster.await_leaders_status();
    assert_eq!(status.etcd.len(), 2, "{:?}", status.etcd);
    cluster.put("without-cp1");
}

/// Waits until the host reaches a leader with a quorum, which reading the journal requires.
fn operations(cluster: &Cluster, host: &str) -> Vec<Value> {
    let printed = until(&format!("{host} reads the journal"), SOON, || {
        let listed = cluster.khactl(host, &["operation", "list"]);
        listed.is_ok().then_some(listed.stdout)
    });
    match serde_json::from_str(&printed) {
        Ok(operations) => operations,
        Err(error) => panic!("`operation list` printed {printed:?}: {error}"),
    }
}

fn having_left_survives_a_restart_and_no_key_stays(cluster: &Cluster) {
    cluster.step("cp1 is restarted: it has left still");
    cluster.restart_agent("cp1");
    until("cp1 says that it was removed", SOON, || {
        let problems = cluster.status("cp1")?.problems;
        problems.iter().find(|p| p.code == "KHA3021").map(drop)
    });
    // The short-lived helper that inspects the kernel after a restart is also named khavip.
    until("cp1 runs nothing any more", SOON, || {
        cluster.component_pids("cp1").is_empty().then_some(())
    });
    let pki = cluster.host("cp1").data_dir().join("pki");
    until("the keys are gone", SOON, || {
        let keys = files_below(&pki);
        keys.is_empty().then_some(())
    });
    let token = cluster.token("cp2", &[]);
    cluster.join("cp1", "cp2", &token).refused_with("KHA2092");
}

fn files_below(directory: &std::path::Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .flat_map(|entry| {
            let path = entry.path();
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path.display().to_string()]
            }
        })
        .collect()
}

fn a_host_that_left_is_cleaned_and_joins_again(cluster: &Cluster, idle: &Host) {
    cluster.step("cp1 is cleaned");
    let output = cluster.khactl("cp1", &["reset", "--yes"]).ok();
    assert!(output.contains("/var/log/khactl"), "{output}");
    cluster.await_idle("cp1");
    idle.await_same(cluster, "cp1");
    cluster.khactl("cp1", &["status"]).refused_with("KHA3050");
    cluster.step("cp1 joins again");
    let token = cluster.token("cp2", &[]);
    cluster.join("cp1", "cp2", &token).ok();
    cluster.await_ready(3);
    cluster.assert_there(&["before", "without-cp1"]);
}

fn an_interrupted_reset_resumes(cluster: &Cluster) {
    let leader = cluster.leader();
    let victim = if leader == "cp3" { "cp2" } else { "cp3" };
    cluster.step(&format!(
        "{victim} is cleaned by force; khad is killed meanwhile"
    ));
    let cgroups = Cgroups::of(cluster, victim);
    let reset = cluster.start(victim, "khactl", &["reset", "--yes", "--force"]);
    let mark = cluster.host(victim).data_dir().join("state/reset");
    until("the reset has begun", SOON, || mark.exists().then_some(()));
    cluster.kill_agent(victim);
    reset.kill();
    cluster.start_agent(victim);
    cluster.await_idle(victim);
    until(&format!("{victim} runs no component"), SOON, || {
        cluster.component_pids(victim).is_empty().then_some(())
    });
    assert_eq!(cgroups.left(), [""; 0]);
    cluster.await_silent(victim);
    a_removal_survives_its_command_and_its_leader(cluster, &leader, victim);
}

/// The removal may finish before the kill. What matters is that it completes, and that repeating the command starts no second one.
fn a_removal_survives_its_command_and_its_leader(cluster: &Cluster, leader: &str, victim: &str) {
    cluster.step(&format!(
        "{victim} is removed; khad of {leader}, who leads, and the command are killed meanwhile"
    ));
    let removal = ["remove", victim, "--yes"];
    let removing = begin(cluster, leader, &removal, "lease");
    cluster.kill_agent(leader);
    removing.kill();
    cluster.start_agent(leader);
    // The restarted agent may name a leader before it reaches a quorum.
    operations(cluster, leader);
    cluster.khactl(leader, &removal).ok();
    let removals = operations(cluster, leader)
        .into_iter()
        .filter(|operation| operation["kind"] == "remove" && operation["host_name"] == victim);
    let states: Vec<_> = removals.map(|entry| entry["state"].clone()).collect();
    assert_eq!(states, ["done"]);
    cluster.await_ready(2);
}

fn a_host_without_an_agent_is_cleaned_too(cluster: &Cluster) {
    let leader = cluster.leader();
    let names = ["cp1", "cp2", "cp3"];
    let hosts = cluster.await_leaders_status().hosts;
    let members: Vec<String> = hosts.into_iter().map(|host| host.name).collect();
    let Some(victim) = members.iter().find(|name| **name != leader) else {
        panic!("{leader} is alone of {names:?}");
    };
    cluster.step(&format!(
        "{victim} leaves, and is cleaned while no khad runs"
    ));
    cluster.khactl(victim, &LEAVE).ok();
    cluster.kill_agent(victim);
    cluster.khactl(victim, &["reset", "--yes"]).ok();
    let left = files_below(&cluster.host(victim).data_dir());
    assert_eq!(left, [""; 0]);
    cluster.step(&format!(
        "{leader} has no khad: nobody can tell, and it is refused"
    ));
    cluster.await_ready(1);
    cluster.kill_agent(&leader);
    cluster
        .khactl(&leader, &["reset", "--yes"])
        .refused_with("KHA2091");
    cluster.start_agent(&leader);
    cluster.await_ready(1);
}

fn the_last_host_cannot_leave_and_its_reset_ends_the_cluster(cluster: &Cluster) {
    let last = cluster.leader();
    cluster.step(&format!("{last} is the last one"));
    cluster.khactl(&last, &LEAVE).refused_with("KHA2080");
    let reset = ["reset", "--yes", "--force", "--delete-backups"];
    cluster.khactl(&last, &reset[..2]).refused_with("KHA2090");
    cluster.khactl(&last, &reset).ok();
    cluster.await_idle(&last);
    let left = files_below(&cluster.host(&last).data_dir());
    assert!(
        left.iter().all(|it| it.ends_with("/processes/id")),
        "{left:?}"
    );
    assert!(cluster.component_pids(&last).is_empty());
    assert_eq!(cluster.holders(), [""; 0]);
}
