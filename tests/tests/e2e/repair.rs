//! Damaged hosts are rebuilt from the others, and only then. Each test uses one cluster under a writer.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use khactl_tests::{Cluster, MayFail, SOON, Writer, until};

const HOSTS: usize = 3;
const NO_LIMIT: &str = "  repair: {minInterval: 1s}\n";

fn form(name: &str) -> Cluster {
    let cluster = Cluster::up(name, HOSTS);
    prepare(&cluster);
    cluster
}

fn prepare(cluster: &Cluster) {
    cluster.apply_with(NO_LIMIT);
    cluster.put("kept");
    for host in cluster.names() {
        let copy = at(cluster, &host, "identity/copy");
        until("the identity is copied", SOON, || {
            copy.exists().then_some(())
        });
    }
}

fn at(cluster: &Cluster, host: &str, below: &str) -> PathBuf {
    cluster.host(host).data_dir().join(below)
}

fn while_off(cluster: &Cluster, host: &str, damage: impl FnOnce(&Path)) {
    cluster.host(host).kill().unwrap();
    damage(&cluster.host(host).data_dir());
    cluster.host(host).start().unwrap();
}

fn zero_after(path: &Path, from: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[from..].fill(0);
    fs::write(path, bytes).unwrap();
}

fn assert_nothing_lost(cluster: &Cluster, writer: Writer) {
    writer.await_writes(20);
    assert_eq!(writer.verify(cluster).1, [""; 0], "acknowledged and lost");
    for host in cluster.names() {
        let found = cluster.sh(
            &host,
            "etcdctl get --consistency s --keys-only /registry/configmaps/default/kept",
        );
        assert!(found.contains("kept"), "{host}");
    }
}

/// Takes a healthy cluster of three hosts, and leaves it with a webhook that rejects every new object.
pub(crate) fn damaged_files_and_a_rolled_back_disk_are_repaired(cluster: &Cluster) {
    prepare(cluster);
    cluster
        .khactl("cp2", &["repair", "cp3"])
        .refused_with("KHA2600");
    cluster
        .khactl("cp2", &["repair", "cp9"])
        .refused_with("KHA2020");
    let writer = Writer::start(cluster);
    cluster.serves_during("repairs", MayFail::AT_FAILOVER, || {
        the_first_host_loses_its_store_and_its_etcd_pages(cluster);
        a_disk_is_rolled_back(cluster);
        keys_and_certificates_are_damaged_while_they_are_in_use(cluster);
    });
    assert_nothing_lost(cluster, writer);
    a_dead_webhook_is_a_problem(cluster);
}

/// The first host is a special case: its Raft log begins with a single-member group, and its etcd bootstrapped the cluster.
fn the_first_host_loses_its_store_and_its_etcd_pages(cluster: &Cluster) {
    let causes = cluster.await_repairs("cp1", 2, || {
        while_off(cluster, "cp1", |data| {
            fs::write(data.join("raft/CURRENT"), "").unwrap();
            fs::remove_dir_all(data.join("state")).unwrap();
            zero_after(&data.join("etcd/member/snap/db"), 8192);
        });
    });
    assert!(
        causes[0].contains("Raft store") && causes[1].contains("panic"),
        "{causes:?}"
    );
    assert!(at(cluster, "cp1", "raft/damaged/CURRENT").exists());
    assert!(at(cluster, "cp1", "etcd/replaced-0/snap/db").exists());
    cluster.await_status("both kept copies are reported", |status| {
        let advisories = status.advisories.iter();
        advisories
            .filter(|found| found.code == "KHA3258" && found.text.contains(" MiB)"))
            .count()
            == 2
    });
}

/// Only a leader that has seen the lost entries can detect a rollback, so the host must lead neither the agents nor etcd.
fn a_disk_is_rolled_back(cluster: &Cluster) {
    let transfer_to_cp2 = || {
        cluster.khactl("cp1", &["leader", "transfer", "cp2"]).ok();
        cluster.await_ready(HOSTS);
    };
    transfer_to_cp2();
    let etcd_leader = until("exactly one etcd member leads", SOON, || {
        let mut members = cluster.leaders_status()?.etcd;
        members.retain(|member| member.health.as_ref().is_some_and(|h| h.is_leader));
        (members.len() == 1).then(|| members.remove(0).host)
    });
    let host = if etcd_leader == "cp3" { "cp1" } else { "cp3" };
    let (data, old) = (
        at(cluster, host, ""),
        cluster.host(host).data_dir().with_extension("old"),
    );
    cluster.host(host).pause().unwrap();
    let copied = Command::new("cp").arg("-a").args([&data, &old]).status();
    cluster.host(host).resume().unwrap();
    assert!(copied.unwrap().success());
    // The pause may have caused an election.
    cluster.await_ready(HOSTS);
    transfer_to_cp2();
    // Each waits until that host has applied the change.
    cluster.token(host, &[]);
    cluster.khactl(host, &["operation", "list"]).ok();
    until("its etcd has a newer write", SOON, || {
        let server = format!("--server=https://{}:6443", cluster.host(host).address());
        let annotate = [
            &server,
            "annotate",
            "--overwrite",
            "configmap/kept",
            "copied=yes",
        ];
        cluster.kubectl(&annotate).is_ok().then_some(())
    });
    let leader = cluster.host("cp2").processes_named("khad")[0].pid;
    let causes = cluster.await_repairs(host, 2, || {
        while_off(cluster, host, |data| {
            fs::remove_dir_all(data).unwrap();
            fs::rename(&old, data).unwrap();
        });
    });
    assert!(
        causes.iter().all(|cause| cause.contains("rolled back")),
        "{causes:?}"
    );
    assert!(!at(cluster, host, "etcd/member/khactl-rolled-back").exists());
    assert_eq!(cluster.host("cp2").processes_named("khad")[0].pid, leader);
}

fn keys_and_certificates_are_damaged_while_they_are_in_use(cluster: &Cluster) {
    let file = |below: &str| at(cluster, "cp2", below);
    let restored = [
        "pki/khad/sealing.key",
        "pki/khad/tls.key",
        "state/member.json",
        "pki/kube-controller-manager/kubernetes-ca.key",
    ];
    let before = restored.map(|below| fs::read(file(below)).unwrap());
    for below in restored {
        zero_after(&file(below), 16);
    }
    fs::write(file("pki/etcd/peer.key"), "").unwrap();
    let foreign = fs::read(file("pki/etcd/server.key")).unwrap();
    fs::write(file("pki/kube-scheduler/scheduler.key"), &foreign).unwrap();
    until("every file is right again", SOON, || {
        let read = |below: &str| fs::read(file(below)).unwrap_or_default();
        let reissued = !read("pki/etcd/peer.key").is_empty()
            && read("pki/kube-scheduler/scheduler.key") != foreign;
        (reissued && restored.map(read) == before).then_some(())
    });
    assert_eq!(
        fs::read(file("pki/khad/sealing.key.damaged")).unwrap()[16..],
        [0; 16]
    );
    cluster.step("the keys are restored, and the certificates reissued");
}

fn a_dead_webhook_is_a_problem(cluster: &Cluster) {
    cluster.await_no_problem("KHA3297");
    cluster.create(&serde_json::json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "policy"},
        "webhooks": [{
            "name": "policy.example.test", "clientConfig": {"url": "https://127.0.0.1:9/"}, "sideEffects": "None",
            "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"], "operations": ["CREATE"]}],
            "admissionReviewVersions": ["v1"],
        }],
    }));
    cluster.await_problem_about("KHA3297", "policy.example.test");
}

#[test]
fn long_other_damage_is_repaired_and_intact_hosts_are_left_alone() {
    let cluster = form("e2edamage");
    let writer = Writer::start(&cluster);
    cluster.serves_during("repairs", MayFail::AT_FAILOVER, || {
        data_is_deleted_while_it_is_in_use(&cluster);
        a_member_is_removed_by_hand(&cluster);
        the_wrong_owner_a_pause_and_a_partition_need_no_repair(&cluster);
        repair_by_hand(&cluster);
    });
    a_host_without_identity_says_what_to_do(&cluster);
    two_damaged_hosts_are_not_repaired(&cluster);
    assert_nothing_lost(&cluster, writer);
}

fn data_is_deleted_while_it_is_in_use(cluster: &Cluster) {
    let leader = cluster.leader();
    for below in ["raft", "etcd/member/wal"] {
        cluster.await_repairs(&leader, 1, || {
            fs::remove_dir_all(at(cluster, &leader, below)).unwrap();
        });
    }
}

fn a_member_is_removed_by_hand(cluster: &Cluster) {
    let members = cluster.await_leaders_status().etcd;
    let remove = format!(
        "until etcdctl member remove {}; do sleep 0.5; done",
        members[2].member_id
    );
    cluster.await_repairs("cp3", 1, || drop(cluster.sh("cp1", &remove)));
}

fn the_wrong_owner_a_pause_and_a_partition_need_no_repair(cluster: &Cluster) {
    let before = cluster.operations("repair").unwrap().len();
    cluster.host("cp2").kill().unwrap();
    cluster.await_silent("cp2");
    for below in [
        "etcd/member/snap/db",
        "etcd/member/wal",
        "pki/khad/tls.key",
        "raft",
    ] {
        let path = at(cluster, "cp2", below);
        chown(&path, Some(4242), Some(4242)).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o004)).unwrap();
    }
    cluster.host("cp2").start().unwrap();
    cluster.await_ready(HOSTS);

    cluster.lab().cut("cp3").unwrap();
    cluster.await_silent("cp3");
    cluster
        .khactl("cp1", &["repair", "cp3", "--force"])
        .refused_with("KHA2601");
    until(
        "the host that is cut off knows that it is degraded",
        SOON,
        || {
            let problems = cluster.status("cp3")?.problems;
            problems
                .iter()
                .any(|found| found.code == "KHA3290")
                .then_some(())
        },
    );
    cluster.lab().heal_all().unwrap();
    cluster.await_ready(HOSTS);
    cluster
        .host("cp3")
        .signal("etcd", rustix::process::Signal::STOP);
    cluster.await_problem("KHA3290");
    cluster.await_ready(HOSTS);
    assert_eq!(cluster.operations("repair").unwrap().len(), before);
}

fn repair_by_hand(cluster: &Cluster) {
    cluster.apply_with("  repair: {automatic: false}\n");
    cluster.await_repairs("cp3", 1, || {
        while_off(cluster, "cp3", |data| {
            fs::remove_dir_all(data.join("raft")).unwrap();
        });
        assert!(
            cluster
                .await_problem("KHA3294")
                .advice
                .contains("khactl repair cp3")
        );
        assert_eq!(cluster.status("cp3").unwrap().problems[0].code, "KHA3292");
        cluster.init("cp3").refused_with("KHA3292");
        cluster
            .khactl("cp3", &["reset", "--yes"])
            .refused_with("KHA2091");
        cluster.khactl("cp1", &["repair", "cp3"]).ok();
    });
    cluster.await_repairs("cp2", 1, || {
        drop(cluster.khactl("cp3", &["repair", "cp2", "--force"]).ok());
    });
    cluster.apply_with(NO_LIMIT);
}

fn a_host_without_identity_says_what_to_do(cluster: &Cluster) {
    let key = fs::read(at(cluster, "cp3", "pki/khad/tls.key")).unwrap();
    while_off(cluster, "cp3", |data| {
        fs::write(data.join("identity/copy"), "").unwrap();
        fs::write(data.join("pki/khad/tls.key"), "").unwrap();
    });
    let problem = cluster.status("cp3").unwrap().problems.remove(0);
    assert!(
        problem.code == "KHA3043" && problem.advice.contains("khactl remove"),
        "{problem:?}"
    );
    cluster.await_silent("cp3");
    fs::write(at(cluster, "cp3", "pki/khad/tls.key"), key).unwrap();
    cluster.await_ready(HOSTS);
}

fn two_damaged_hosts_are_not_repaired(cluster: &Cluster) {
    let before = cluster.operations("repair").unwrap().len();
    let paths = |host| ["etcd/member", "etcd/unmounted"].map(|below| at(cluster, host, below));
    for host in ["cp2", "cp3"] {
        cluster.host(host).kill().unwrap();
        let [member, aside] = paths(host);
        fs::rename(member.join("wal"), aside).unwrap();
    }
    for host in ["cp2", "cp3"] {
        cluster.host(host).start().unwrap();
    }
    until("both are reported, with the reason", SOON, || {
        let problems = cluster.leaders_status()?.problems;
        let refused = problems
            .iter()
            .filter(|found| found.code == "KHA3294" && found.text.contains("no quorum"));
        (refused.count() == 2).then_some(())
    });
    cluster
        .khactl("cp1", &["repair", "cp2"])
        .refused_with("KHA2601");
    assert_eq!(cluster.operations("repair").unwrap().len(), before);
    let advice = cluster
        .khactl("cp2", &["recover", "--yes"])
        .refused_with("KHA2541")
        .advice;
    assert!(
        advice.starts_with("cp1 has the best") && !advice.contains("--force"),
        "{advice}"
    );
    let wrong = cluster
        .khactl("cp1", &["reset", "--yes"])
        .refused_with("KHA2090")
        .wrong;
    assert!(wrong.starts_with("cp1 has the only intact copy"), "{wrong}");
    let prompt = cluster.sh(
        "cp1",
        "echo no | script -qc 'khactl reset --force' /dev/null || true",
    );
    assert!(
        prompt.contains("WARNING: cp1 has the only intact copy"),
        "{prompt}"
    );
    cluster.apply_with("  repair: {automatic: false}\n");
    for host in ["cp2", "cp3"] {
        let [member, aside] = paths(host);
        fs::rename(aside, member.join("wal")).unwrap();
    }
    cluster.await_ready(HOSTS);
}

/// Makes the member of cp3 etcd's leader, and changes the value in its file as a faulty disk would.
fn corrupt_the_leader(cluster: &Cluster) {
    let members = cluster.await_leaders_status().etcd;
    let urls =
        ["cp1", "cp2", "cp3"].map(|host| format!("https://{}:2379", cluster.host(host).address()));
    let (urls, id) = (urls.join(","), &members[2].member_id);
    cluster.sh(
        "cp1",
        &format!("etcdctl --endpoints {urls} move-leader {id}"),
    );
    cluster.corrupt_canary("cp3");
}

#[test]
fn long_a_silently_corrupt_member_is_never_copied() {
    let cluster = Cluster::boot("e2ecorrupt", HOSTS);
    // etcd 3.5 compares hashes at startup only once it has a Raft snapshot.
    let etcd = "    etcd: {compareEvery: never, extraArgs: {snapshot-count: '10'}}\n";
    cluster.form_from(&format!("{}{etcd}{NO_LIMIT}", cluster.spec().yaml()));
    cluster.put_canary();
    cluster.sh(
        "cp1",
        "for n in $(seq 30); do etcdctl put /test/other $n; done",
    );
    let assert_good = || {
        for host in cluster.names() {
            assert!(cluster.has_intact_canary(&host), "{host}");
        }
    };

    cluster.step("a healthy host reboots");
    cluster.await_repairs("cp3", 1, || {
        corrupt_the_leader(&cluster);
        while_off(&cluster, "cp1", |_| {});
    });
    assert_good();

    cluster.step("a backup and a removal find the difference");
    cluster.await_repairs("cp3", 1, || {
        corrupt_the_leader(&cluster);
        let output = cluster.sh(
            "cp3",
            "khactl backup create --unencrypted --out /run/khactl/backup.tar.zst 2>&1",
        );
        assert!(
            output.contains("cp3 has hash") && output.contains("taken from the majority"),
            "{output}"
        );
        cluster
            .khactl("cp2", &["remove", "cp1", "--yes", "--force"])
            .refused_with("KHA2543");
        assert_eq!(cluster.await_problem("KHA3261").host, "cp3");
    });
    assert_good();

    cluster.step("the periodic comparison replaces etcd's check, and finds the difference");
    cluster.apply_with(&format!("    etcd: {{compareEvery: 5s}}\n{NO_LIMIT}"));
    until("no etcd checks by itself", khactl_tests::LONG, || {
        for host in cluster.names() {
            let pid = *cluster.component_pids(&host).get("etcd")?.first()?;
            let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
            (!line.contains("corrupt-check-time")).then_some(())?;
        }
        cluster.leaders_status()?.waiting.is_empty().then_some(())
    });
    cluster.await_ready(HOSTS);
    cluster.await_repairs("cp3", 1, || cluster.corrupt_canary("cp3"));
    assert_good();
}
