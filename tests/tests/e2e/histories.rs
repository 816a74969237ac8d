//! One target through routine commands, a damaged archive, and a rehearsal whose operator forgot `--rehearsal`.

use std::fs;

use khactl_tests::{Cluster, LONG, Outcome, SOON, now_ms, until};
use serde_json::Value;

const KEY: &str = "/etc/khactl/backup.key";
const FOREIGN: &str = "KHA3285";

struct Site<'a> {
    cluster: &'a Cluster,
    /// The backup target, visible on every host.
    share: String,
}

#[test]
fn long_a_cluster_keeps_its_range_and_restores_only_its_own_history() {
    let scratch = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::boot("e2ehistory", 3);
    let site = Site::form(&cluster, scratch.path().display().to_string());
    let token = cluster.token("cp1", &[]);
    cluster.sh("cp1", "khactl backup create");
    let began_ms = site.listing()["ranges"][0]["from_ms"].clone();

    cluster.step("tokens trigger more backups than the retention counts");
    for command in ["create", &format!("revoke {}", &token[..6])] {
        let before_ms = now_ms();
        cluster.sh("cp1", &format!("khactl token {command}"));
        site.await_full_after(before_ms);
    }
    assert_eq!(cluster.await_single_range("cp1"), began_ms);

    cluster.step("the newest full backup is damaged");
    cluster.put("before-the-fork");
    cluster.await_restorable("cp1", now_ms());
    let newest = site.newest_full()["path"]
        .as_str()
        .expect("a path")
        .to_owned();
    cluster.host("cp1").kill().expect("a power cut");
    fs::write(format!("{}/{newest}", site.share), "damaged").expect("the archive");

    cluster.step("a copy is restored from the full backup before it");
    let restored = site.restore("cp2", &["--yes"]);
    assert!(
        restored.is_ok() && restored.to_string().contains(&newest),
        "{restored}"
    );
    cluster.assert_there(&["before-the-fork"]);
    cluster.join("cp3", "cp2", &token).refused_with("KHA2010");
    cluster.put("in-the-copy");
    cluster.await_restorable("cp2", now_ms());
    cluster.host("cp2").kill().expect("a power cut");

    cluster.step("the original continues, and reports the copy's backups");
    cluster.host("cp1").start().expect("a boot");
    cluster.await_ready(1);
    cluster.put("in-the-original");
    let problem = until("the copy is reported", LONG, || cluster.problem(FOREIGN));
    let copy = site.listing()["histories"][0]["id"]
        .as_str()
        .expect("an ID")
        .to_owned();
    assert!(problem.text.contains(&copy), "{problem:?}");
    cluster.sh("cp1", "khactl backup create");
    cluster.await_restorable("cp1", now_ms());
    let refusal = site.restore("cp3", &["--yes"]).refused_with("KHA2515");
    assert!(refusal.wrong.contains(&copy), "{refusal:?}");
    let verify = format!(
        "khactl backup verify {} --key {KEY} --history {copy}",
        site.share
    );
    cluster.sh("cp3", &verify);

    let restored_ms = now_ms();
    site.restore("cp1", &["--yes"]).ok();
    cluster.assert_there(&["before-the-fork", "in-the-original"]);
    let of_copy = cluster.kubectl(&["get", "configmap/in-the-copy"]);
    assert!(of_copy.stderr.contains("NotFound"), "{of_copy}");
    site.await_full_after(restored_ms);

    cluster.step("the copy's history is deleted, and nothing else");
    let before = site.listing();
    assert_eq!(
        before["histories"].as_array().map(Vec::len),
        Some(1),
        "{before}"
    );
    let delete = |arguments: &[&str]| {
        cluster.khactl("cp1", &[&["backup", "delete-history"], arguments].concat())
    };
    let own = format!(
        "{:016x}",
        before["ranges"][0]["timeline"]
            .as_u64()
            .expect("a timeline")
    );
    delete(&[&own, "--yes"]).refused_with("KHA2516");
    delete(&[&copy]).refused_with("KHA2520");
    delete(&[&copy, "--yes"]).ok();
    let after = site.listing();
    assert_eq!(after["histories"], Value::Array(Vec::new()));
    assert_eq!(after["ranges"][0], before["ranges"][0]);
    until("the problem is gone", SOON, || {
        cluster.problem(FOREIGN).is_none().then_some(())
    });
}

impl<'a> Site<'a> {
    fn form(cluster: &'a Cluster, share: String) -> Self {
        let key = cluster.sh(
            "cp1",
            &format!("khactl backup keygen --out {KEY} >&2; cat {KEY}"),
        );
        for host in ["cp2", "cp3"] {
            cluster.write(host, KEY, &key);
        }
        let recipient = key.split_whitespace().find(|word| word.starts_with("age1"));
        let spec = format!(
            "{}  backup:\n    recipients: [{}]\n    targets: {{share: {{directory: {share}}}}}\n    \
             retention: {{count: 1, daily: 0, weekly: 0, monthly: 0}}\n",
            cluster.spec().yaml(),
            recipient.expect("a recipient")
        );
        cluster.init_with("cp1", &spec).ok();
        cluster.client_kubeconfig("cp1");
        cluster.await_restorable("cp1", now_ms());
        Self { cluster, share }
    }

    fn listing(&self) -> Value {
        self.cluster.khactl_json("cp1", &["backup", "list"])[0].take()
    }

    fn newest_full(&self) -> Value {
        let fulls = self.listing()["fulls"].take();
        fulls
            .as_array()
            .and_then(|all| all.last().cloned())
            .unwrap_or_default()
    }

    /// Also waits until segments reach it.
    fn await_full_after(&self, at_ms: i64) {
        until("a full backup is stored", SOON, || {
            self.newest_full()["created_at_ms"]
                .as_i64()
                .filter(|created| *created >= at_ms)
        });
        self.cluster.await_restorable("cp1", now_ms());
    }

    fn restore(&self, host: &str, options: &[&str]) -> Outcome {
        let command = ["backup", "restore", &self.share, "--key", KEY];
        self.cluster.khactl(host, &[&command, options].concat())
    }
}
