//! What the backup tests do on a cluster: write data that must survive, and watch the targets.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use khactl_lab::VIP;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::wait::try_until;
use crate::{LONG, Running, SOON, repository};

/// Runs a script that fetches something into the cache, and returns the path that it prints.
#[track_caller]
pub fn fetched(script: &str, argument: &str) -> PathBuf {
    let mut command = Command::new(repository().join(script));
    command.arg(argument);
    let printed = Running::start(script, command).wait(LONG).ok();
    printed.lines().last().expect("a path").into()
}

/// An encryption configuration for Secrets. Each key has a secret of its own, and the first key writes.
pub fn encryption_configuration(keys: &[u8]) -> String {
    let keys: Vec<_> = keys
        .iter()
        .map(|key| format!("{{name: key{key}, secret: {key:A>42}A=}}"))
        .collect();
    format!(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\n\
         resources:\n- resources: [secrets]\n  providers: [{{secretbox: {{keys: [{}]}}}}]\n",
        keys.join(", ")
    )
}

/// A backup key, and a directory for a target. Every host sees both.
#[derive(Debug)]
pub struct Share {
    directory: tempfile::TempDir,
    recipient: String,
}

impl Share {
    /// Generates the key on the cluster's first host.
    #[track_caller]
    pub fn new(cluster: &Cluster) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let at = directory.path().display();
        let script = format!(
            "mkdir {at}/target; khactl backup keygen --out {at}/key >&2; grep -oEm1 'age1[0-9a-z]+' {at}/key"
        );
        let recipient = cluster.sh("cp1", &script).trim().to_owned();
        Self {
            directory,
            recipient,
        }
    }

    /// The target's directory.
    pub fn target(&self) -> String {
        format!("{}/target", self.directory.path().display())
    }

    /// The line of a spec for backups into the target `share`, and into `others`.
    pub fn spec(&self, others: &str) -> String {
        let (recipient, target) = (&self.recipient, self.target());
        format!(
            "  backup: {{recipients: [{recipient}], targets: {{share: {{directory: {target}}}, {others}}}}}\n"
        )
    }

    /// The same for `share` alone, without the built-in backup.
    pub fn spec_alone(&self) -> String {
        self.spec("").replacen('{', "{builtIn: false, ", 1)
    }

    /// The arguments with which `khactl backup` reads `source`.
    pub fn reading(&self, source: &str) -> String {
        format!("{source} --key {}/key", self.directory.path().display())
    }

    /// The target's files of one kind: `full`, `segments` or `lineage`.
    pub fn files(&self, kind: &str) -> BTreeSet<PathBuf> {
        let clusters = fs::read_dir(self.target()).into_iter().flatten().flatten();
        let files = clusters
            .flat_map(|cluster| fs::read_dir(cluster.path().join(kind)))
            .flatten();
        files.flatten().map(|file| file.path()).collect()
    }
}

/// The wall clock, in milliseconds since the Unix epoch.
pub fn now_ms() -> i64 {
    let now = jiff::Timestamp::try_from(khactl_sys::clock::wall());
    now.expect("the time").as_millisecond()
}

impl Cluster {
    /// Switches every host off, and boots `host` with an empty data directory.
    #[track_caller]
    pub fn lose_all_hosts(&self, host: &str) {
        for host in self.lab().hosts() {
            host.kill().expect("a power cut");
        }
        let mut wipe = Command::new("find");
        wipe.arg(self.host(host).data_dir())
            .args(["-mindepth", "1", "-delete"]);
        Running::start("find", wipe).wait(LONG).ok();
        self.host(host).start().expect("a boot");
    }

    /// The ConfigMaps of the default namespace whose names start with `prefix`, sorted.
    #[track_caller]
    pub fn config_maps(&self, prefix: &str) -> Vec<String> {
        let names = self.kubectl_until(
            &["get", "configmaps", "-o=jsonpath={.items[*].metadata.name}"],
            SOON,
        );
        let names = names
            .split_whitespace()
            .filter(|name| name.starts_with(prefix));
        names.map(str::to_owned).collect()
    }

    /// Runs a shell script in a host; panics unless every command succeeds. The script can use `etcdctl` for the host's etcd.
    #[track_caller]
    pub fn sh(&self, host: &str, script: &str) -> String {
        let script = format!(
            "etcdctl() {{\n pki=/var/lib/khactl/pki/khad\n command etcdctl --endpoints https://127.0.0.1:2379 \
             --cacert $pki/etcd-ca.crt --cert $pki/etcd-client.crt --key $pki/etcd-client.key \"$@\"\n}}\n{script}"
        );
        self.run(host, "bash", &["-eo", "pipefail", "-c", &script])
            .ok()
    }

    /// Runs `khactl -o json` in a host, and returns its result; panics if it fails.
    #[track_caller]
    pub fn khactl_json(&self, host: &str, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.khactl(host, arguments).ok()).expect("JSON")
    }

    /// Writes a file into a host's `/etc/khactl` that the components' users can read.
    #[track_caller]
    pub fn write_readable(&self, host: &str, path: &str, text: &str) {
        self.write(host, path, text);
        let name = path.trim_start_matches("/etc/khactl/");
        let file = self.host(host).etc_dir().join(name);
        fs::set_permissions(file, PermissionsExt::from_mode(0o644)).expect("its mode");
    }

    /// etcd's current revision, as the API reports it in the resource version of a list.
    #[track_caller]
    pub fn revision(&self) -> i64 {
        let list = self.kubectl_until(&["get", "--raw", "/api/v1/namespaces?limit=1"], SOON);
        let list: Value = serde_json::from_str(&list).expect("a list");
        let version = list["metadata"]["resourceVersion"].as_str();
        version
            .and_then(|text| text.parse().ok())
            .expect("a number")
    }

    /// Creates the namespace `shop` with a Secret and a service account, and returns a token of that account.
    #[track_caller]
    pub fn create_shop(&self) -> String {
        for command in [
            "create namespace shop",
            "-n shop create secret generic till --from-literal=pin=4711",
            "-n shop create serviceaccount clerk",
        ] {
            self.kubectl_until(&command.split(' ').collect::<Vec<_>>(), SOON);
        }
        let token = ["-n", "shop", "create", "token", "clerk", "--duration=2h"];
        self.kubectl_until(&token, SOON)
    }

    /// Panics unless the client's kubeconfig can read the Secret of [`Cluster::create_shop`], and the token is accepted at the VIP.
    #[track_caller]
    pub fn assert_shop(&self, token: &str) {
        let read = [
            "-n",
            "shop",
            "get",
            "secret/till",
            "-o=jsonpath={.data.pin}",
        ];
        assert_eq!(self.kubectl_until(&read, SOON), "NDcxMQ==");
        // Without the kubeconfig, whose certificate would take precedence over the token.
        let whoami = format!(
            "kubectl --kubeconfig /dev/null --cache-dir /run/khactl/kube --server https://{VIP}:6443 \
             --insecure-skip-tls-verify --token {token} auth whoami"
        );
        let user = self.sh("client", &whoami);
        assert!(user.contains("system:serviceaccount:shop:clerk"), "{user}");
    }

    /// Waits until no target has an error or a gap, and each can restore up to `time_ms`.
    #[track_caller]
    pub fn await_restorable(&self, host: &str, time_ms: i64) {
        let complete = |listing: &Value| {
            let mut ranges = listing["ranges"].as_array().into_iter().flatten();
            listing["error"].is_null()
                && listing["gaps"].as_array().is_some_and(Vec::is_empty)
                && ranges.any(|range| range["to_ms"].as_i64() >= Some(time_ms))
        };
        let mut last = String::new();
        let reached = try_until(SOON, || {
            let outcome = self.khactl(host, &["backup", "list"]);
            last = outcome.to_string();
            let listings: Vec<Value> = serde_json::from_str(&outcome.stdout).ok()?;
            if !listings.is_empty() && listings.iter().all(complete) {
                return Some(());
            }
            // Without a change, an idle cluster would ship its next segment only after 30 s.
            self.sh(
                host,
                "etcdctl --command-timeout 1s put /khactl-tick 1 || true",
            );
            None
        });
        assert!(reached.is_some(), "not restorable up to {time_ms}: {last}");
    }

    /// Waits until the first target has exactly one range and no gap, and returns the time at which the range begins. A new full
    /// backup is a range of its own until the segment with its revision arrives.
    pub fn await_single_range(&self, host: &str) -> i64 {
        let mut listing = Value::Null;
        let from_ms = try_until(SOON, || {
            listing = self.khactl_json(host, &["backup", "list"])[0].take();
            let single =
                listing["ranges"].as_array()?.len() == 1 && listing["gaps"].as_array()?.is_empty();
            listing["ranges"][0]["from_ms"].as_i64().filter(|_| single)
        });
        from_ms.unwrap_or_else(|| panic!("not a single range: {listing}"))
    }

    /// The temporary files of backups and restores on a host.
    pub fn backup_work(&self, host: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.host(host).data_dir().join("backup-work"));
        let entries = entries.into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect()
    }
}
