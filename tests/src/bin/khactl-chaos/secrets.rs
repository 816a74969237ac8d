//! Writes Secrets through the VIP, and knows which of them must exist, also after a restore to an earlier revision.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use khactl_sys::clock::boottime;
use khactl_tests::{Api, Cluster, HostNetwork, SOON};
use serde_json::{Value, json};

const PATH: &str = "/api/v1/namespaces/default/secrets";
/// Every Secret stays until the end, a starting API server loads them all, and a rotation rewrites them all. At a higher rate, the
/// time to converge would depend on the length of the run.
const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(2);
/// A restore raises etcd's revision by more than this, and writes never do.
pub(crate) const RESTORE_GAP: i64 = 500_000_000;

/// An acknowledged write.
#[derive(Debug, Clone)]
struct Write {
    name: String,
    revision: i64,
    at: Duration,
    /// A restore went back to before it.
    undone: bool,
}

#[derive(Default)]
struct Shared {
    stopped: AtomicBool,
    writes: Mutex<Vec<Write>>,
}

impl Shared {
    fn writes(&self) -> MutexGuard<'_, Vec<Write>> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) struct Secrets {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Secrets {
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        let client = cluster.host("client");
        let mut api = Api::new(&fs::read_to_string(client.etc_dir().join("kubeconfig"))?)?;
        let (network, shared) = (HostNetwork::of(client)?, Arc::<Shared>::default());
        let own = Arc::clone(&shared);
        let thread = thread::spawn(move || {
            network.enter().expect("the client's network namespace");
            for number in (0_u64..).take_while(|_| !own.stopped.load(SeqCst)) {
                let write = create(&mut api, format!("chaos-{number}"));
                own.writes().extend(write);
                thread::sleep(INTERVAL);
            }
        });
        Ok(Self {
            shared,
            thread: Some(thread),
        })
    }

    pub(crate) fn stop(&mut self) {
        self.shared.stopped.store(true, SeqCst);
        // A thread that panicked has printed why.
        let _ = self.thread.take().map(JoinHandle::join);
    }

    pub(crate) fn count(&self) -> u64 {
        self.shared.writes().len() as u64
    }

    pub(crate) fn longest_outage(&self) -> Duration {
        let writes = self.shared.writes();
        let gaps = writes
            .windows(2)
            .map(|pair| pair[1].at.saturating_sub(pair[0].at));
        gaps.max().unwrap_or_default()
    }

    /// Records a restore to `revision`, and returns the number of writes that it has undone.
    pub(crate) fn restored_to(&self, revision: i64) -> u64 {
        undo(&mut self.shared.writes(), revision)
    }

    /// Like [`Self::restored_to`]. The survivor may also have the next write in its log, and then
    /// keeps it. It has no later one, because that would have told it of the next one's commit.
    pub(crate) fn recovered_to(&self, revision: i64) -> u64 {
        let mut writes = self.shared.writes();
        if let Some(next) = writes.iter().position(|write| is_after(write, revision)) {
            writes.remove(next);
        }
        undo(&mut writes, revision)
    }

    /// Compares every acknowledged write with the API.
    pub(crate) fn differences(&self, cluster: &Cluster) -> Result<Vec<String>> {
        let writes = self.shared.writes().clone();
        let list: Value =
            serde_json::from_str(&cluster.kubectl_until(&["get", "--raw", PATH], SOON))?;
        let items = list["items"]
            .as_array()
            .context("the API returned no list")?;
        let found = items.iter().filter_map(|item| {
            Some((
                item["metadata"]["name"].as_str()?,
                item["data"]["name"].as_str()?,
            ))
        });
        Ok(differences(&writes, &found.collect()))
    }
}

impl Drop for Secrets {
    fn drop(&mut self) {
        self.stop();
    }
}

fn create(api: &mut Api, name: String) -> Option<Write> {
    let secret = json!({"metadata": {"name": name}, "stringData": {"name": name}});
    let answer = api
        .call("POST", PATH, &secret.to_string(), TIMEOUT)
        .ok()
        .filter(|answer| answer.status == 201)?;
    let created: Value = serde_json::from_slice(&answer.body).ok()?;
    let revision = created["metadata"]["resourceVersion"]
        .as_str()?
        .parse()
        .ok()?;
    Some(Write {
        name,
        revision,
        at: boottime(),
        undone: false,
    })
}

fn is_after(write: &Write, revision: i64) -> bool {
    !write.undone && (1..RESTORE_GAP).contains(&(write.revision - revision))
}

fn undo(writes: &mut [Write], revision: i64) -> u64 {
    let mut count = 0;
    for write in writes.iter_mut().filter(|write| is_after(write, revision)) {
        write.undone = true;
        count += 1;
    }
    count
}

fn differences(writes: &[Write], found: &BTreeMap<&str, &str>) -> Vec<String> {
    let difference = |write: &Write| {
        let fault = match (found.get(write.name.as_str()), write.undone) {
            (None, false) => "is lost",
            (Some(_), true) => "has survived a restore to an earlier revision",
            (Some(value), false) if *value != STANDARD.encode(&write.name) => "has another value",
            _ => return None,
        };
        Some(format!("{} {fault}", write.name))
    };
    writes.iter().filter_map(difference).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_undoes_exactly_the_writes_between_its_revision_and_itself() {
        let mut writes = [("a", 7), ("b", 8), ("c", 1_000_000_009)].map(|(name, revision)| Write {
            name: name.to_owned(),
            revision,
            at: Duration::ZERO,
            undone: false,
        });
        assert_eq!(undo(&mut writes, 7), 1);
        assert_eq!(
            differences(&writes, &[("a", "YQ=="), ("c", "Yw==")].into()),
            [""; 0]
        );
        assert_eq!(
            differences(&writes, &[("b", "Yg=="), ("c", "YQ==")].into()),
            [
                "a is lost",
                "b has survived a restore to an earlier revision",
                "c has another value"
            ]
        );
    }
}
