//! Restores on a running cluster that go wrong: the wrong backup, too little space, no progress, and a broken API server.

use khactl_tests::{Cluster, LONG, SOON, SPEC, encryption_configuration, until};
use std::fs;

const ETCD_DATA: &str = "/var/lib/khactl/etcd";

fn archive(cluster: &Cluster, name: &str) -> String {
    let path = format!("/etc/khactl/{name}.tar.zst");
    let create = format!("khactl backup create --unencrypted --out {path}");
    cluster.sh("cp1", &create);
    path
}

/// Restores on cp1, and returns what the command printed.
fn restore(cluster: &Cluster, source: &str) -> String {
    let command = format!("khactl backup restore {source} --yes 2>&1");
    cluster.sh("cp1", &command)
}

/// The source in the command that a message gives for going back.
#[track_caller]
fn way_back(printed: &str) -> &str {
    let (_, rest) = printed
        .split_once("to go back, run `khactl backup restore ")
        .expect(printed);
    rest.split('`').next().unwrap()
}

/// Restores on cp1, and sends the command a signal at `step`. Returns its output and its status.
fn interrupt(cluster: &Cluster, source: &str, step: &str, signal: &str) -> String {
    let script = format!(
        "out=$(mktemp); khactl backup restore {source} --yes >$out 2>&1 & \
         until grep -qE '{step}: started|^error' $out; do sleep 0.01; done; \
         kill -{signal} $!; wait $! || echo status $? >>$out; cat $out"
    );
    cluster.sh("cp1", &script)
}

/// A restore whose command ends before the operation is in the journal changes nothing.
pub(crate) fn an_interrupted_restore_is_canceled(cluster: &Cluster) {
    cluster.step("a restore is interrupted, and another loses its client");
    let source = archive(cluster, "interrupted");
    let traces = || {
        let restores = "khactl operation list | grep -c restore || true";
        cluster.sh("cp1", &format!("{restores}; ls {ETCD_DATA}"))
    };
    let before = traces();
    let printed = interrupt(cluster, &source, "verify", "TERM");
    assert!(
        printed.contains("nothing was changed (KHA0918)") && printed.contains("status 143"),
        "{printed}"
    );
    interrupt(cluster, &source, "verify", "KILL");
    // This waits for the lock of the earlier commands, and would follow their operation.
    let unconfirmed = cluster.khactl("cp1", &["backup", "restore", &source]);
    unconfirmed.refused_with("KHA2520");
    assert_eq!(traces(), before);
}

#[test]
fn long_replaced_data_survives_further_restores_and_comes_back_with_its_keys() {
    let cluster = Cluster::boot("goback", 1);
    let spec = |keys: &[u8], etcd_arguments: &str| {
        let path = format!("/etc/khactl/keys-{}-{}.yaml", keys[0], keys.len());
        cluster.write_readable("cp1", &path, &encryption_configuration(keys));
        format!(
            "{}    apiServer: {{extraArgs: {{encryption-provider-config: {path}}}}}\n    \
             etcd: {{extraArgs: {{{etcd_arguments}}}}}\n",
            cluster.spec().yaml()
        )
    };
    let apply = |text: String| {
        cluster.write("cp1", SPEC, &text);
        cluster.khactl("cp1", &["config", "apply", "-f", SPEC]).ok();
        // With read keys, the API server's flag names a copy of the file, which `await_rollout` does not expect.
        until("the rollout has finished", LONG, || {
            let operations = cluster.leaders_status()?.operations;
            operations.iter().all(|it| it.state == "done").then_some(())
        });
    };
    cluster.form_from(&spec(&[1], ""));
    let token = cluster.create_shop();
    let under_first_key = archive(&cluster, "first-key");
    apply(spec(&[2, 1], ""));
    let rewrite = ["annotate", "secrets", "--all", "-A", "--overwrite", "key=2"];
    cluster.kubectl_until(&rewrite, SOON);
    apply(spec(&[2], ""));
    let write_24_mb = |key: &str| {
        let value = "head -c 750000 /dev/urandom | base64 -w0";
        let script = format!("for n in $(seq 24); do {value} | etcdctl put {key}; done");
        cluster.sh("cp1", &script);
    };
    write_24_mb("/filler");
    let fragmented = archive(&cluster, "fragmented");
    write_24_mb("/filler/$n");
    let large = archive(&cluster, "large");

    cluster.step("the data depends on read keys, and has a write that is in no backup");
    restore(&cluster, &under_first_key);
    cluster.put("in-no-backup");
    apply(spec(&[2], "quota-backend-bytes: '16777216'"));

    cluster.step("data over the quota is refused, unless a defragmentation makes it fit");
    let pids = cluster.component_pids("cp1");
    let too_large = cluster.khactl("cp1", &["backup", "restore", &large, "--yes"]);
    too_large.refused_with("KHA2571");
    assert_eq!(cluster.component_pids("cp1"), pids);
    let prompt = cluster.khactl("cp1", &["backup", "restore", &fragmented]);
    let printed = restore(&cluster, &fragmented);
    let original = way_back(&printed);
    assert_eq!(way_back(&prompt.refused_with("KHA2520").wrong), original);
    cluster.put("etcd-accepts-writes");

    cluster.step("after another restore, the original data comes back");
    restore(&cluster, &fragmented);
    let printed = restore(&cluster, original);
    assert!(
        printed.contains("restored cluster goback as of 2"),
        "{printed}"
    );
    cluster.assert_there(&["in-no-backup"]);
    cluster.assert_shop(&token);
}

#[test]
fn long_a_restore_checks_every_disk_rolls_back_a_stall_and_ends_beside_a_broken_api_server() {
    const POLICY: &str = "/etc/khactl/audit.yaml";
    let cluster = Cluster::boot("inplace", 3);
    for host in ["cp1", "cp2", "cp3"] {
        let policy = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None}]\n";
        cluster.write_readable(host, POLICY, policy);
    }
    let mount =
        format!("mkdir -p {ETCD_DATA}; mount -t tmpfs -o mode=755,size=1g disk {ETCD_DATA}");
    cluster.sh("cp3", &mount);
    cluster.form_from(&format!(
        "{}    apiServer: {{extraArgs: {{audit-policy-file: {POLICY}}}}}\n",
        cluster.spec().yaml()
    ));
    let source = archive(&cluster, "before");
    cluster.put("in-no-backup");
    let other = archive(&cluster, "other");

    cluster.step("another host is short of disk space");
    let resize = |size: &str, is_short: bool| {
        cluster.sh("cp3", &format!("mount -o remount,size={size} {ETCD_DATA}"));
        until("the leader knows the free space", SOON, || {
            let free = cluster.leaders_status()?.hosts.pop()?.etcd_free_bytes?;
            ((free < 190 << 20) == is_short).then_some(())
        });
    };
    resize("200m", true);
    let unconfirmed = cluster.khactl("cp1", &["backup", "restore", &source]);
    let refusal = unconfirmed.refused_with("KHA2511");
    assert!(refusal.wrong.starts_with("cp3 needs"), "{refusal:?}");
    resize("1g", false);

    cluster.step("the other hosts cannot copy the database");
    let block = "nft 'add table inet stall; add chain inet stall in { type filter hook input priority 0; }; \
                 add rule inet stall in tcp dport 2380 drop; add rule inet stall in tcp sport 2380 drop'";
    cluster.sh("cp1", block);
    let stalled = cluster.start("cp1", "khactl", &["backup", "restore", &source, "--yes"]);
    assert!(stalled.shows(LONG, |line| line.contains("members: started")));
    let rerun = cluster.khactl("cp1", &["backup", "restore", &other, "--yes"]);
    rerun.refused_with("KHA2352");
    let printed = interrupt(&cluster, &source, "members", "TERM");
    assert!(
        printed.contains("KHA0919") && printed.contains("khactl operation abort"),
        "{printed}"
    );
    let failed = stalled.wait(2 * LONG);
    assert!(failed.stderr.contains("made no progress"), "{failed}");
    cluster.sh("cp1", "nft delete table inet stall");
    cluster.await_ready(3);
    cluster.assert_there(&["in-no-backup"]);
    assert_eq!(
        cluster.sh("cp2", &format!("ls {ETCD_DATA}")).trim(),
        "member"
    );

    cluster.step("one API server cannot start");
    cluster.sh("cp3", &format!("rm {POLICY}"));
    let printed = restore(&cluster, &source);
    assert!(printed.contains("kube-apiserver of cp3"), "{printed}");
    let newer = cluster.kubectl(&["get", "configmap/in-no-backup"]);
    assert!(newer.stderr.contains("NotFound"), "{newer}");
    cluster.await_only_repairs("cp2", 1, || {
        let host = cluster.host("cp2");
        host.kill().unwrap();
        fs::remove_dir_all(host.data_dir().join("etcd/member/wal")).unwrap();
        host.start().unwrap();
    });

    cluster.step("the repaired host still has the data from before the restore");
    let go_back = format!("khactl backup restore {} --yes", way_back(&printed));
    cluster.sh("cp2", &go_back);
    cluster.assert_there(&["in-no-backup"]);
}
