//! What an operator types while the faults last.

use std::time::Duration;

use anyhow::{Context, Result};
use khactl_lab::LabHost;
use khactl_tests::{
    BundleCopy, Cluster, Fencing, NodeLoss, Running, SOON, SPEC, StatefulWriter, try_until,
};
use tempfile::TempDir;

use crate::schedule::Command;
use crate::undo::Deleted;

/// An operation that takes longer continues without its command.
const TIMEOUT: &str = "90s";
/// For the operations that restart every host several times.
const LONG_TIMEOUT: &str = "8m";
const KEY: &str = "/etc/khactl/backup.key";

/// The cluster's settings, backup target and next bundle.
pub(crate) struct Operator<'a> {
    cluster: &'a Cluster,
    /// Whether the spec lifts the rate limit of repairs.
    repair: bool,
    /// With it, the spec turns on automatic fencing for all rounds.
    fencing: Option<Fencing<'a>>,
    recipient: String,
    /// The backup target, visible on every host.
    share: TempDir,
    next_bundle: BundleCopy,
}

pub(crate) struct Started {
    /// The command's row in the report.
    pub(crate) verb: String,
    pub(crate) running: Running,
    /// The revision to which it restores.
    pub(crate) restores: Option<i64>,
    /// What it brings back.
    pub(crate) undoes: Option<Deleted>,
}

impl<'a> Operator<'a> {
    pub(crate) fn new(cluster: &'a Cluster, repair: bool, fences: bool) -> Result<Self> {
        let key = cluster.sh(
            "cp1",
            &format!("khactl backup keygen --out {KEY} >&2; cat {KEY}"),
        );
        for host in cluster.names() {
            cluster.write(&host, KEY, &key);
        }
        let recipient = key.split_whitespace().find(|word| word.starts_with("age1"));
        Ok(Self {
            cluster,
            repair,
            fencing: fences.then(|| Fencing::start(cluster)).transpose()?,
            recipient: recipient
                .context("the key file names no recipient")?
                .to_owned(),
            share: tempfile::tempdir()?,
            next_bundle: BundleCopy::make(),
        })
    }

    pub(crate) fn spec(&self, verbosity: usize) -> String {
        let mut base = self.cluster.spec();
        base.track = Some(self.cluster.lab().client().address());
        let (base, share) = (base.yaml(), self.share.path().display());
        let repair = if self.repair {
            "  repair: {minInterval: 1s}\n"
        } else {
            ""
        };
        // A new verbosity also starts a rollout on the nodes.
        let nodes = if self.cluster.lab().nodes().is_empty() {
            String::new()
        } else {
            let mut fields = vec!["controlPlane: none".to_owned()];
            if self.fencing.is_some() {
                fields.push(Fencing::field(Duration::from_mins(1)));
            }
            let sections = self.cluster.node_sections(&fields.join(", "));
            format!("{sections}    kubelet: {{config: {{logging: {{verbosity: {verbosity}}}}}}}\n")
        };
        format!(
            "{base}    scheduler: {{extraArgs: {{v: '{verbosity}'}}}}\n{nodes}{repair}  security: {{encryptSecrets: true}}\n  \
             backup: {{recipients: [{}], targets: {{share: {{directory: {share}}}}}}}\n",
            self.recipient
        )
    }

    /// Deploys a StatefulSet, loses its Pod's node, and boots the node once it is fenced. Returns its name.
    pub(crate) fn survive_node_loss(&self, loss: NodeLoss) -> Result<String> {
        let fencing = self.fencing.as_ref().context("the nodes have no BMCs")?;
        // A recovery may have replaced a member's disk.
        fencing.configure("")?;
        let writer = StatefulWriter::deploy(self.cluster)?;
        let node = writer.await_write()?.node;
        fencing.survive(&writer, loss)?;
        writer.delete()?;
        Ok(node)
    }

    /// Brings CoreDNS onto two nodes, if there are two. An earlier fence or drain leaves all replicas on one.
    pub(crate) fn spread_dns(&self) -> Result<()> {
        let cluster = self.cluster;
        if cluster.lab().nodes().len() < 2 {
            return Ok(());
        }
        let kubectl = |line: &str| {
            let words: Vec<&str> = line.split(' ').chain(["--namespace=kube-system"]).collect();
            cluster.kubectl(&words).stdout
        };
        try_until(2 * SOON, || {
            let listed =
                kubectl("get endpointslices -l kubernetes.io/service-name=kube-dns -o=json");
            let slices: serde_json::Value = serde_json::from_str(&listed).ok()?;
            let replicas = slices["items"][0]["endpoints"].as_array()?;
            if replicas.len() < 2
                || replicas
                    .iter()
                    .any(|found| found["conditions"]["ready"].as_bool() != Some(true))
            {
                return None;
            }
            if replicas
                .iter()
                .any(|found| found["nodeName"] != replicas[0]["nodeName"])
            {
                return Some(());
            }
            let pod = replicas[0]["targetRef"]["name"].as_str()?;
            kubectl(&format!("delete pod {pod} --timeout=30s"));
            None
        })
        .context("CoreDNS does not run on two nodes")
    }

    /// Waits until the backup covers every write so far, and returns the revision of the last.
    pub(crate) fn await_backup(&self, host: &str) -> i64 {
        let revision = self.cluster.revision();
        let covers = |range: &serde_json::Value| range["to_revision"].as_i64() >= Some(revision);
        khactl_tests::until(
            &format!("the backup reaches revision {revision}"),
            khactl_tests::LONG,
            || {
                let listed = self.cluster.khactl(host, &["backup", "list"]).stdout;
                let listings: serde_json::Value = serde_json::from_str(&listed).ok()?;
                // After a recovery in place, an earlier range can have the same revisions.
                let range = listings[0]["ranges"]
                    .as_array()?
                    .last()
                    .filter(|range| covers(range))?;
                Some(range["from_revision"].as_i64()?.max(revision))
            },
        )
    }

    /// The arguments of `khactl backup restore`.
    pub(crate) fn restore_arguments(&self) -> String {
        format!(
            "{} --key {KEY} --yes --timeout {LONG_TIMEOUT}",
            self.share.path().display()
        )
    }

    pub(crate) fn start(&self, host: &str, command: Command) -> Started {
        let (cluster, names) = (self.cluster, self.cluster.names());
        let confirmed = format!("--yes --timeout {LONG_TIMEOUT}");
        let (mut restores, mut undoes) = (None, None);
        let (verb, rest) = match command {
            Command::TransferLeader(to) => ("leader transfer", names[to].clone()),
            Command::TransferVip(to) => ("vip transfer", names[to].clone()),
            Command::Restart(component) => ("restart", format!("{component} --timeout {TIMEOUT}")),
            Command::ApplyConfig { verbosity } => {
                cluster.write(host, SPEC, &self.spec(verbosity));
                // The file may undo a concurrent change, or the rollback of a failed rollout.
                ("config apply", format!("--yes -f {SPEC}"))
            }
            Command::CreateToken => ("token create", String::new()),
            Command::Repair(target) => ("repair", format!("{} --timeout {TIMEOUT}", names[target])),
            Command::Etcd("defrag") => ("etcd defrag", format!("--timeout {TIMEOUT}")),
            Command::Etcd(verb) => (&*format!("etcd {verb}"), String::new()),
            Command::UpgradeOrRollBack
                if cluster
                    .status(host)
                    .is_some_and(|status| status.upgrade.is_some()) =>
            {
                ("upgrade rollback", confirmed)
            }
            Command::UpgradeOrRollBack => (
                "upgrade apply",
                format!("--bundle {} {confirmed}", self.next_bundle.path()),
            ),
            Command::Rotate(key) => ("certs rotate-ca", format!("{key} {confirmed}")),
            Command::Reboot => {
                let all = cluster.lab().cluster_hosts().iter().map(LabHost::name);
                let others: Vec<_> = all.filter(|other| *other != host).collect();
                (
                    "reboot",
                    format!("{} --timeout {LONG_TIMEOUT}", others.join(" ")),
                )
            }
            Command::BeginMaintenance(target) => (
                "maintenance begin",
                format!("{} --timeout {TIMEOUT}", names[target]),
            ),
            Command::BeginNodeMaintenance => {
                let target = cluster.lab().nodes().first().map_or(host, LabHost::name);
                ("maintenance begin", format!("{target} --timeout {TIMEOUT}"))
            }
            Command::Undo => (
                "undo",
                undoes.insert(Deleted::namespace(cluster)).arguments(),
            ),
            Command::Restore => {
                let revision = restores.insert(self.await_backup(host));
                (
                    "backup restore",
                    format!("{} --to-revision {revision}", self.restore_arguments()),
                )
            }
        };
        let line = format!("{verb} {rest}");
        cluster.step(&format!("  {host}: khactl {line}"));
        let arguments: Vec<&str> = line.split_whitespace().collect();
        Started {
            verb: verb.to_owned(),
            running: cluster.start(host, "khactl", &arguments),
            restores,
            undoes,
        }
    }
}
