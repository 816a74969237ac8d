//! Operations on real hosts: driven by the leader, without the command that began them.

use std::time::Duration;

use khactl_lab::Signal;
use khactl_model::status::OperationStatus;
use khactl_tests::availability::{Client, Load};
use khactl_tests::{Availability, Cluster, LONG, MayFail, SOON, SPEC, Writer, until};

use crate::{repair, restore_in_place, sizes};

const HOSTS: usize = 3;

#[test]
fn restarts_and_rollouts_are_finished_by_another_leader_and_damaged_hosts_are_repaired() {
    let cluster = Cluster::boot("e2erestart", HOSTS);
    sizes::one_host_is_a_cluster(&cluster);
    a_single_host_asks_first(&cluster);
    restore_in_place::an_interrupted_restore_is_canceled(&cluster);
    sizes::a_second_host_is_warned_about(&cluster);
    cluster.join("cp3", "cp1", &cluster.token("cp1", &[])).ok();
    cluster.await_ready(HOSTS);

    let writer = Writer::start(&cluster);
    cluster.serves_during("restarts and a rollout", MayFail::AT_MOVES, || {
        a_restart_outlives_its_command_a_pause_and_its_leader(&cluster);
        khavip_restarts_on_one_host(&cluster);
        a_rollback_supersedes_a_paused_rollout(&cluster);
    });
    a_restart_without_a_drain_fails_the_availability_check(&cluster);
    a_restart_that_would_lose_quorum_is_refused(&cluster);
    writer.await_writes(20);
    assert_eq!(writer.verify(&cluster).1, [""; 0], "acknowledged and lost");

    cluster.host("cp3").start().expect("a boot");
    cluster.await_ready(HOSTS);
    repair::damaged_files_and_a_rolled_back_disk_are_repaired(&cluster);
}

fn a_single_host_asks_first(cluster: &Cluster) {
    cluster.step("a single host restarts only with --yes, and only what exists");
    let before = pids(cluster, "kube-scheduler");
    for (component, advice) in [
        ("kubelet", "khactl node list"),
        ("wombat", "kube-scheduler"),
    ] {
        let outcome = cluster.khactl("cp1", &["restart", component]);
        let refusal = outcome.refused_with("KHA2350");
        assert!(refusal.advice.contains(advice), "{refusal:?}");
    }
    cluster
        .khactl("cp1", &["restart", "etcd", "--host", "cp9"])
        .refused_with("KHA2020");
    cluster
        .khactl("cp1", &["restart", "kube-scheduler"])
        .refused_with("KHA2353");
    assert_eq!(pids(cluster, "kube-scheduler"), before);
    let output = cluster
        .khactl("cp1", &["restart", "kube-scheduler", "--yes"])
        .ok();
    assert!(
        output.contains("restart: restart/cp1: finished"),
        "{output}"
    );
    assert_ne!(pids(cluster, "kube-scheduler"), before);
}

fn a_restart_outlives_its_command_a_pause_and_its_leader(cluster: &Cluster) {
    cluster.step("etcd restarts; the command is killed, and the restart is paused");
    let (before, servers, controllers) = (
        pids(cluster, "etcd"),
        pids(cluster, "kube-apiserver"),
        pids(cluster, "kube-controller-manager"),
    );
    let command = cluster.start("cp2", "khactl", &["restart", "etcd"]);
    assert!(
        command.shows(SOON, |line| line.starts_with("restart: restart/cp")
            && line.ends_with(": started")),
        "{:?}",
        command.lines()
    );
    command.kill();
    let id = newest(cluster, "restart").id.to_string();
    cluster.khactl("cp3", &["operation", "pause", &id]).ok();
    cluster
        .khactl("cp1", &["restart", "khavip"])
        .refused_with("KHA2352");

    cluster.step("another leader finds it paused, and finishes it once it is resumed");
    let leader = cluster.leader();
    cluster.kill_agent(&leader);
    cluster.await_silent(&leader);
    cluster.start_agent(&leader);
    cluster.await_ready(HOSTS);
    until("the status says how to resume", SOON, || {
        let restart = newest(cluster, "restart");
        assert!(restart.paused, "{restart:?}");
        restart.waiting.find("khactl operation resume")
    });
    let untouched = pids(cluster, "etcd")
        .into_iter()
        .filter(|pid| before.contains(pid));
    assert_eq!(untouched.count(), HOSTS - 1, "it continued");
    cluster.khactl("cp1", &["operation", "resume", &id]).ok();
    await_done(cluster, "restart");
    for (name, before) in [("etcd", before), ("kube-apiserver", servers)] {
        let after = pids(cluster, name);
        assert!(
            before
                .iter()
                .zip(&after)
                .all(|(before, after)| before != after),
            "{name}: {before:?} {after:?}"
        );
    }
    assert_eq!(pids(cluster, "kube-controller-manager"), controllers);
}

fn khavip_restarts_on_one_host(cluster: &Cluster) {
    cluster.step("khavip restarts on the VIP's holder alone");
    cluster.await_ready(HOSTS);
    let holder = cluster.await_whole_lease(HOSTS);
    let before = pids(cluster, "khavip");
    cluster
        .khactl("cp2", &["restart", "khavip", "--host", &holder])
        .ok();
    for ((host, before), after) in cluster
        .names()
        .iter()
        .zip(before)
        .zip(pids(cluster, "khavip"))
    {
        assert_eq!(before != after, *host == holder, "{host}");
    }
}

fn a_rollback_supersedes_a_paused_rollout(cluster: &Cluster) {
    cluster.step("a rollout is paused, and a rollback takes its place");
    cluster.write(
        "cp1",
        SPEC,
        &(cluster.spec().yaml() + "    scheduler: {extraArgs: {v: '1'}}\n"),
    );
    cluster.khactl("cp1", &["config", "apply", "-f", SPEC]).ok();
    let id = newest(cluster, "rollout").id.to_string();
    cluster.khactl("cp1", &["operation", "pause", &id]).ok();
    cluster
        .khactl("cp1", &["config", "rollback", "1", "--yes"])
        .ok();
    await_done(cluster, "rollout");
    cluster.await_rollout(HOSTS);
    let shown = cluster.khactl("cp1", &["operation", "show", &id]).ok();
    assert!(shown.contains("\"superseded\""), "{shown}");
}

/// The negative control: etcd restarts under an API server that still has clients. Each of them always has a write in flight.
fn a_restart_without_a_drain_fails_the_availability_check(cluster: &Cluster) {
    let follower = until("etcd has a follower", SOON, || {
        let mut members = cluster.leaders_status()?.etcd.into_iter();
        members.rfind(|member| {
            member
                .health
                .as_ref()
                .is_some_and(|health| !health.is_leader)
        })
    });
    let load = Load {
        keeping: 30,
        reconnecting: 0,
        watches: 0,
        every: Duration::from_millis(1),
    };
    let availability = Availability::start_with(cluster, load);
    let before = pids(cluster, "etcd");
    assert_eq!(cluster.host(&follower.host).signal("etcd", Signal::TERM), 1);
    until("etcd has stopped", SOON, || {
        (pids(cluster, "etcd") != before).then_some(())
    });
    let summary = availability.finish();
    cluster.step(&format!("clients without a drain: {summary}"));
    assert_ne!(summary.rows[&Client::Keeping].failed, [""; 0]);
    assert_ne!(summary.violations(MayFail::AT_MOVES), [""; 0]);
    cluster.await_ready(HOSTS);
}

fn a_restart_that_would_lose_quorum_is_refused(cluster: &Cluster) {
    cluster.step("with one host lost, etcd does not restart");
    cluster.host("cp3").kill().expect("a power cut");
    cluster.await_silent("cp3");
    let refusal = cluster
        .khactl("cp2", &["restart", "etcd", "--host", "cp1", "--yes"])
        .refused_with("KHA2351");
    assert!(refusal.wrong.contains("would lose quorum"), "{refusal:?}");
}

#[test]
fn long_a_joiner_that_vanishes_is_backed_out_and_the_next_one_joins() {
    let cluster = Cluster::boot("e2evanish", 4);
    cluster.init("cp1").ok();
    let token = cluster.token("cp1", &["--uses", "3"]);
    cluster.join("cp2", "cp1", &token).ok();
    cluster.step("cp3 becomes an etcd learner that no member reaches, and loses its power");
    let wall = "add table inet wall; add chain inet wall in { type filter hook input priority 0; }; \
                add rule inet wall in tcp dport 2380 drop; add rule inet wall in tcp sport 2380 drop";
    let join = cluster.start(
        "cp3",
        "khactl",
        &["join", &cluster.endpoint("cp1"), "--token", &token],
    );
    assert!(
        join.shows(SOON, |line| line.starts_with("join: admit: finished")),
        "{:?}",
        join.lines()
    );
    cluster.run("cp3", "nft", &[wall]).ok();
    assert!(
        join.shows(SOON, |line| line.contains("2380/tcp")),
        "{:?}",
        join.lines()
    );
    cluster.host("cp3").kill().expect("a power cut");
    until("the status says what the join waits for", SOON, || {
        newest(&cluster, "join")
            .waiting
            .contains("10.77.0.13:9443")
            .then_some(())
    });
    cluster.step("cp4 needs the learner's place");
    cluster.join("cp4", "cp1", &token).ok();
    cluster.await_ready(3);
}

/// The PIDs of a component on each host.
fn pids(cluster: &Cluster, component: &str) -> Vec<Vec<u32>> {
    let of = |host: &String| {
        cluster
            .component_pids(host)
            .remove(component)
            .unwrap_or_default()
    };
    cluster.names().iter().map(of).collect()
}

#[track_caller]
fn newest(cluster: &Cluster, kind: &str) -> OperationStatus {
    until(&format!("the status has a {kind}"), SOON, || {
        cluster
            .leaders_status()?
            .operations
            .into_iter()
            .find(|known| known.kind == kind)
    })
}

#[track_caller]
fn await_done(cluster: &Cluster, kind: &str) {
    until(&format!("the {kind} is done"), LONG, || {
        (newest(cluster, kind).state == "done").then_some(())
    });
}
