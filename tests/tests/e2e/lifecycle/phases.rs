//! A backup from every phase of a rotation of all keys and of an upgrade restores on a clean host.
//!
//! cp1 is paused in each phase, gets another Secret, and is backed up. Then it loses power, and cp2 restores each backup.

use std::collections::BTreeMap;

use khactl_model::status::{ClusterStatus, KeyStatus, OperationStatus};
use khactl_tests::{BundleCopy, Cluster, LONG, SOON, bundle_of, bundle_versions, now_ms, until};
use serde_json::Value;
use tempfile::TempDir;

use super::{ENCRYPTED, OLD, ROLLING, khactl, kubectl};

/// The keys that are rotated alone. Their phases restart nothing, and can pass before the test pauses them.
const ALONE: [&str; 2] = ["sealing-key", "khactl-ca"];
/// Secrets exist under both encryption keys in this phase.
const BOTH_KEYS: &str = "others-switch";
const PHASES: [&str; 13] = [
    "sealing-key-trust",
    "sealing-key-switch",
    "khactl-ca-trust",
    "khactl-ca-switch",
    "others-trust",
    BOTH_KEYS,
    "others-reencrypted",
    "others-drop",
    "upgrade-etcd",
    "upgrade-kube-apiserver",
    "upgrade-controllers",
    "upgrade-emulated",
    "upgrade-finalize",
];

/// What cp1 had in a phase.
struct Backup {
    phase: String,
    keys: Vec<KeyStatus>,
    secrets: BTreeMap<String, Value>,
    /// A second in which it had exactly those Secrets.
    at_s: i64,
}

struct Source<'a> {
    cluster: &'a Cluster,
    directory: TempDir,
    backups: Vec<Backup>,
}

#[test]
fn long_a_backup_from_every_phase_of_a_rotation_and_an_upgrade_restores_on_a_clean_host() {
    let cluster = &Cluster::boot_with("phases", 2, &bundle_of(OLD));
    let new = BundleCopy::make();
    let mut source = Source::form(cluster);
    let began_ms = now_ms();
    cluster.await_restorable("cp1", began_ms);

    for _ in 0..5 {
        for key in ALONE {
            if !["trust", "switch"]
                .iter()
                .all(|phase| source.has(&format!("{key}-{phase}")))
            {
                let keys = if source.has(BOTH_KEYS) { key } else { "all" };
                source.run(&format!("certs rotate-ca {keys} --yes"));
            }
        }
    }
    source.run(&format!("upgrade apply --yes --bundle {}", new.path()));
    source.back_up("upgrade-emulated");
    source.run("upgrade finalize --yes");
    let missed: Vec<_> = PHASES.iter().filter(|phase| !source.has(phase)).collect();
    assert!(missed.is_empty(), "no backup in {missed:?}");

    cluster.step("the target has one range across the rotation and the upgrade");
    cluster.await_restorable("cp1", now_ms());
    let from_ms = cluster.await_single_range("cp1");
    assert!(from_ms <= began_ms, "begins at {from_ms}, after {began_ms}");
    cluster.host("cp1").kill().expect("a power cut");

    // First, because every restored cluster writes to the target.
    let middle = source
        .backups
        .iter()
        .find(|backup| backup.phase == BOTH_KEYS)
        .unwrap();
    let time = cluster.sh("cp2", &format!("date -u -d @{} +%FT%TZ", middle.at_s));
    source.restore(&format!("target --to-time {}", time.trim()), middle);
    reset(cluster);
    for backup in &source.backups {
        source.restore(&backup.phase, backup);
        assert_keys_and_version(cluster, backup);
        reset(cluster);
    }
}

impl<'a> Source<'a> {
    fn form(cluster: &'a Cluster) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let at = directory.path().display();
        let recipient = cluster.sh(
            "cp1",
            &format!("mkdir {at}/target; khactl backup keygen --out {at}/key >&2; grep -oEm1 'age1[0-9a-z]+' {at}/key"),
        );
        let spec = format!(
            "{}{ENCRYPTED}  backup: {{recipients: [{}], targets: {{share: {{directory: {at}/target}}}}}}\n",
            cluster.spec().yaml(),
            recipient.trim()
        );
        cluster.init_with("cp1", &spec).ok();
        cluster.await_restorable("cp1", 0);
        cluster.await_ready(1);
        Self {
            cluster,
            directory,
            backups: Vec::new(),
        }
    }

    fn has(&self, phase: &str) -> bool {
        self.backups.iter().any(|backup| backup.phase == phase)
    }

    /// Runs a command and its operations to their end, with a backup in each phase that has none yet.
    fn run(&mut self, line: &str) {
        let cluster = self.cluster;
        cluster.step(line);
        let mut command = cluster.start("cp1", "khactl", &line.split(' ').collect::<Vec<_>>());
        let deadline_ms = now_ms() + i64::try_from(ROLLING.as_millis()).unwrap();
        loop {
            assert!(now_ms() < deadline_ms, "{:?}", command.lines());
            let ended = command.has_exited();
            let status = status(cluster, "cp1");
            let Some(operation) = running(&status) else {
                if ended {
                    break;
                }
                continue;
            };
            let control = |verb: &str| {
                khactl(
                    cluster,
                    "cp1",
                    &format!("operation {verb} {}", operation.id),
                )
            };
            if phase(&status).is_some_and(|phase| !self.has(&phase)) && control("pause").is_ok() {
                let paused = phase(&self::status(cluster, "cp1"));
                if let Some(phase) = paused.filter(|phase| !self.has(phase)) {
                    self.back_up(&phase);
                }
                control("resume").ok();
            } else if operation.paused {
                assert!(
                    operation.step.starts_with("confirm-"),
                    "{:?}",
                    status.problems
                );
                control("resume").ok();
            }
        }
        command.wait(SOON).ok();
    }

    fn back_up(&mut self, phase: &str) {
        let cluster = self.cluster;
        cluster.step(&format!("a backup in {phase}"));
        until("the restart in progress is over", LONG, || {
            let status = cluster.status("cp1")?;
            running(&status)
                .is_none_or(|operation| operation.waiting.contains("is paused"))
                .then_some(())
        });
        cluster.await_ready(1);
        cluster.client_kubeconfig("cp1");
        kubectl(
            cluster,
            &format!("create secret generic {phase} --from-literal=phase={phase}"),
        );
        let at_s = now_ms() / 1000 + 2;
        let archive = self.directory.path().join(phase);
        khactl(
            cluster,
            "cp1",
            &format!("backup create --out {}", archive.display()),
        )
        .ok();
        if phase == BOTH_KEYS {
            let used = super::encryption(cluster);
            assert_eq!(used["secrets"].as_object().unwrap().len(), 2, "{used}");
            cluster.await_restorable("cp1", (at_s + 1) * 1000);
        }
        self.backups.push(Backup {
            phase: phase.to_owned(),
            keys: keys(cluster, "cp1"),
            secrets: secrets(cluster),
            at_s,
        });
    }

    /// `arguments` begins with a name in the directory.
    fn restore(&self, arguments: &str, backup: &Backup) {
        let (cluster, at) = (self.cluster, self.directory.path().display());
        cluster.step(&format!("restoring {arguments}"));
        khactl(
            cluster,
            "cp2",
            &format!("backup restore {at}/{arguments} --key {at}/key --yes --timeout 3m"),
        )
        .ok();
        cluster.client_kubeconfig("cp2");
        assert!(
            backup
                .secrets
                .contains_key(&format!("default/{}", backup.phase))
        );
        assert_eq!(secrets(cluster), backup.secrets, "{arguments}");
    }
}

fn assert_keys_and_version(cluster: &Cluster, backup: &Backup) {
    assert_eq!(keys(cluster, "cp2"), backup.keys, "{}", backup.phase);
    // The rotation is paused as it was. These need only a moment to finish.
    if ALONE.iter().any(|key| backup.phase.starts_with(key)) {
        khactl(cluster, "cp2", "certs continue").ok();
        assert!(keys(cluster, "cp2").iter().all(|key| key.state == "active"));
    }
    let version = match backup.phase.as_str() {
        "upgrade-finalize" => bundle_versions().0,
        _ => OLD.to_owned(),
    };
    assert_eq!(status(cluster, "cp2").kubernetes_version, version);
}

/// One of [`PHASES`], if the running operation is in one.
fn phase(status: &ClusterStatus) -> Option<String> {
    let step = running(status)?.step.as_str();
    if let Some(upgrade) = &status.upgrade {
        let group = step.strip_prefix("restart-")?;
        return Some(format!(
            "upgrade-{}",
            if upgrade.reversible {
                group
            } else {
                "finalize"
            }
        ));
    }
    let second = status.keys.iter().find(|key| key.state != "active");
    Some(match (second, step) {
        (Some(key), _) if ALONE.contains(&key.name.as_str()) => {
            format!(
                "{}-{}",
                key.name,
                if key.state == "next" {
                    "trust"
                } else {
                    "switch"
                }
            )
        }
        (Some(_), "confirm-switch") => "others-trust".to_owned(),
        (Some(key), "restart") if key.state == "previous" => BOTH_KEYS.to_owned(),
        (Some(_), "confirm-drop") => "others-reencrypted".to_owned(),
        (None, "restart") => "others-drop".to_owned(),
        _ => return None,
    })
}

fn running(status: &ClusterStatus) -> Option<&OperationStatus> {
    status
        .operations
        .iter()
        .find(|known| known.state == "running")
}

fn status(cluster: &Cluster, host: &str) -> ClusterStatus {
    until("a status", SOON, || cluster.status(host))
}

/// Without what a restore generates anew: the lease keys, and the value of a sealing key that has sealed nothing yet.
fn keys(cluster: &Cluster, host: &str) -> Vec<KeyStatus> {
    let mut keys = status(cluster, host).keys;
    keys.retain(|key| key.name != "lease-key");
    for key in &mut keys {
        if key.name == "sealing-key" && key.state == "next" {
            key.id.clear();
        }
    }
    keys
}

/// The data of every Secret. The list fails if one of them cannot be decrypted.
fn secrets(cluster: &Cluster) -> BTreeMap<String, Value> {
    let list = cluster.kubectl_until(&["get", "--raw", "/api/v1/secrets"], LONG);
    let list: Value = serde_json::from_str(&list).expect("a list");
    let entry = |secret: &Value| {
        let name = |field: &str| secret["metadata"][field].as_str().unwrap();
        (
            format!("{}/{}", name("namespace"), name("name")),
            secret["data"].clone(),
        )
    };
    list["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(entry)
        .collect()
}

fn reset(cluster: &Cluster) {
    khactl(cluster, "cp2", "reset --force --yes").ok();
    cluster.await_idle("cp2");
}
