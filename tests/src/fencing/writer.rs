//! A StatefulSet with one replica. On every node, its Pod appends to the same file, which shows whether two copies ever wrote at once.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use khactl_lab::BUSYBOX_IMAGE;
use serde_json::json;
use tempfile::TempDir;

use crate::wait::try_until;
use crate::{Cluster, LONG};

const WRITE: &str = r#"trap exit TERM; read -r run </proc/sys/kernel/random/uuid
while :; do echo "$NODE $POD $run" >>/shared/writes; usleep 50000; done"#;

/// One run of the Pod's container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    pub node: String,
    pub pod_uid: String,
    run: String,
}

#[derive(Debug)]
pub struct StatefulWriter<'a> {
    cluster: &'a Cluster,
    /// Lab hosts share the machine's temporary directory.
    volume: TempDir,
}

impl<'a> StatefulWriter<'a> {
    /// Creates the StatefulSet `db`, and waits until `db-0` writes. Also creates the client Pods, which check a node that has returned.
    pub fn deploy(cluster: &'a Cluster) -> Result<Self> {
        cluster.deploy_client_pods();
        let writer = Self {
            cluster,
            volume: tempfile::tempdir()?,
        };
        fs::write(writer.file(), "")?;
        let labels = json!({"app": "db"});
        let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
        cluster.create(&json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
            "spec": {"serviceName": "db", "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {
                "containers": [{
                    "name": "db", "image": BUSYBOX_IMAGE, "imagePullPolicy": "Never", "args": ["-c", WRITE],
                    "env": [field("NODE", "spec.nodeName"), field("POD", "metadata.uid")],
                    "volumeMounts": [{"name": "shared", "mountPath": "/shared"}],
                }],
                "volumes": [{"name": "shared", "hostPath": {"path": writer.volume.path(), "type": "Directory"}}],
            }}},
        }));
        writer.await_write()?;
        Ok(writer)
    }

    /// Waits for the next write, and returns who made it.
    pub fn await_write(&self) -> Result<Instance> {
        self.await_write_by(|_| true).context("db-0 does not write")
    }

    /// Waits until another Pod than that of `old` writes.
    pub fn await_replacement(&self, old: &Instance) -> Result<Instance> {
        self.await_write_by(|found| found.pod_uid != old.pod_uid)
            .with_context(|| format!("no Pod replaces {old:?}"))
    }

    /// Boots the node on which `old` ran. Fails unless it returns to service without starting that Pod, and no writes have overlapped.
    pub fn boot_fenced_node(&self, old: &Instance) -> Result<()> {
        let (cluster, node) = (self.cluster, old.node.as_str());
        cluster.await_fenced(node);
        let before = self.turns()?.len();
        cluster.lab().heal(node)?;
        cluster.lab().start(node)?;
        cluster.await_nodes(&[node]);
        cluster.await_object("the node has no taint", &["node", node], |found| {
            found["spec"]["taints"].is_null()
        });
        cluster.runs_new_pod(node)?;
        self.await_replacement(old)?;
        let since = self.turns()?.split_off(before);
        ensure!(
            since.iter().all(|found| found.pod_uid != old.pod_uid),
            "{node} has started its old Pod: {since:?}"
        );
        cluster.step(&format!("  {node} is back in service"));
        self.check()
    }

    /// Fails if two copies have written at the same time.
    pub fn check(&self) -> Result<()> {
        if let Some((first, second)) = overlap(&self.turns()?) {
            bail!("two copies of db-0 wrote at the same time: {first:?} and {second:?}");
        }
        Ok(())
    }

    /// Forgets all writes so far.
    pub fn clear(&self) -> Result<()> {
        Ok(fs::write(self.file(), "")?)
    }

    /// Deletes the StatefulSet, waits for its Pod, and checks all writes.
    pub fn delete(self) -> Result<()> {
        for object in ["statefulset/db", "pod/db-0"] {
            let delete = ["delete", "--ignore-not-found", "--timeout=30s", object];
            self.cluster.kubectl_until(&delete, LONG);
        }
        self.check()
    }

    fn file(&self) -> PathBuf {
        self.volume.path().join("writes")
    }

    fn turns(&self) -> Result<Vec<Instance>> {
        Ok(turns(&fs::read_to_string(self.file())?))
    }

    fn await_write_by(&self, is_wanted: impl Fn(&Instance) -> bool) -> Result<Instance> {
        let mut file = File::open(self.file())?;
        file.seek(SeekFrom::End(0))?;
        let mut unread = String::new();
        try_until(LONG, || {
            file.read_to_string(&mut unread).ok()?;
            let lines: String = unread.drain(..=unread.rfind('\n')?).collect();
            turns(&lines).into_iter().find(&is_wanted)
        })
        .with_context(|| format!("waited {LONG:?}"))
    }
}

/// The writers of the complete lines in order, with consecutive lines of one writer counted once.
fn turns(text: &str) -> Vec<Instance> {
    let mut lines: Vec<_> = text.split_inclusive('\n').collect();
    lines.dedup();
    let parse = |line: &str| {
        let mut words = line.strip_suffix('\n')?.split(' ').map(str::to_owned);
        Some(Instance {
            node: words.next()?,
            pod_uid: words.next()?,
            run: words.next()?,
        })
    };
    lines.into_iter().filter_map(parse).collect()
}

/// The first writer that wrote again after another one, and that other one.
fn overlap(turns: &[Instance]) -> Option<(&Instance, &Instance)> {
    let again = (1..turns.len()).find(|&index| turns[..index].contains(&turns[index]))?;
    Some((&turns[again], &turns[again - 1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_writer_that_continues_after_another_is_an_overlap() {
        for (text, overlaps) in [
            ("", false),
            ("n1 a 1\nn1 a 1\nn2 b 2\nn2 b 2\n", false),
            ("n1 a 1\nn1 a 2\nn1 a 2\nn1 a 2", false),
            ("n1 a 1\nn2 b 2\nn1 a 1\n", true),
            ("n1 a 1\nn2 b 2\nn1 a 3\nn2 b 2\n", true),
        ] {
            assert_eq!(overlap(&turns(text)).is_some(), overlaps, "{text}");
        }
    }
}
