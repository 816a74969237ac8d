//! `make bench-operations`: what writers and watches notice of rolling operations on three hosts.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use clap::Parser;
use khactl_sys::clock::boottime;
use khactl_tests::{Api, BundleCopy, Cluster, bundle_of};
use serde_json::{Value, json};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const WRITE_EVERY: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(10);
const WATCHES_PER_WRITER: usize = 5;

#[derive(Debug, Parser)]
struct Arguments {
    /// Numbers of writers, each with ten writes a second and five watches
    #[arg(long, value_delimiter = ',', default_value = "1,20")]
    writers: Vec<usize>,
    /// Run only the commands that contain this text
    #[arg(long, default_value = "")]
    only: String,
    /// Open a connection for each write, as kubectl does
    #[arg(long)]
    reconnect: bool,
}

#[derive(Debug, Default)]
struct Writes {
    /// The resource version and the time of each acknowledged write.
    acknowledged: Vec<(u64, Duration)>,
    failed: usize,
}

#[derive(Debug, Default)]
struct Events {
    versions: BTreeSet<u64>,
    /// How often an API server no longer had the version to resume from.
    expired: usize,
}

fn main() {
    let arguments = Arguments::parse();
    let bundle = BundleCopy::make();
    let upgrade = format!("upgrade apply --yes --bundle {}", bundle.path());
    println!(
        "| Command | Writes/s | Duration | Failed writes | Longest gap | Of one client | Missed events | Expired watches |"
    );
    for &writers in &arguments.writers {
        let cluster = Cluster::boot_with("benchops", 3, &bundle_of("v1.33.4"));
        cluster.form(&cluster.spec());
        for command in ["restart etcd", "certs rotate-ca etcd", &upgrade] {
            if command.contains(&arguments.only) {
                cluster.await_ready(3);
                measure(&cluster, command, writers, arguments.reconnect);
            }
        }
    }
}

fn measure(cluster: &Cluster, command: &str, writers: usize, reconnect: bool) {
    let words: Vec<_> = command.split(' ').collect();
    let objects: Vec<_> = (0..writers)
        .map(|number| {
            let name = format!("{}-{number}", words[0]);
            let body = object(&name, 0);
            let created = cluster.inside("client", || {
                send(&mut cluster.api(), "POST", CONFIG_MAPS, &body)
            });
            (name, created.expect("the ConfigMap is created"))
        })
        .collect();
    let stop = &AtomicBool::new(false);
    let (took, results) = thread::scope(|scope| {
        let clients: Vec<_> = objects
            .iter()
            .map(|(name, version)| {
                let watches = [(); WATCHES_PER_WRITER].map(|()| {
                    scope.spawn(|| {
                        cluster.inside("client", || watch(&cluster.api(), name, *version, stop))
                    })
                });
                (
                    scope.spawn(|| {
                        cluster.inside("client", || write(cluster, name, reconnect, stop))
                    }),
                    watches,
                )
            })
            .collect();
        let started = boottime();
        let outcome = cluster
            .start("cp1", "khactl", &words)
            .wait(Duration::from_mins(12));
        let took = boottime().saturating_sub(started);
        stop.store(true, SeqCst);
        outcome.ok();
        let results = clients.into_iter().map(|(writer, watches)| {
            (
                writer.join().expect("a writer"),
                watches.map(|watch| watch.join().expect("a watch")),
            )
        });
        (took, results.collect::<Vec<_>>())
    });
    let (mut failed, mut missed, mut expired) = (0, 0, 0);
    let (mut all, mut client_gap) = (Vec::new(), Duration::ZERO);
    for (writes, watches) in results {
        let (versions, times): (BTreeSet<_>, Vec<_>) = writes.acknowledged.into_iter().unzip();
        failed += writes.failed;
        client_gap = client_gap.max(longest_gap(&times));
        all.extend(times);
        for events in watches {
            missed += versions.difference(&events.versions).count();
            expired += events.expired;
        }
    }
    all.sort();
    println!(
        "| `{}` | {} | {took:.0?} | {failed} | {:.2?} | {client_gap:.2?} | {missed} | {expired} |",
        words[..2].join(" "),
        all.len() as u128 * 1000 / took.as_millis(),
        longest_gap(&all),
    );
}

fn longest_gap(times: &[Duration]) -> Duration {
    let gaps = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
    gaps.max().unwrap_or_default()
}

fn object(name: &str, number: usize) -> String {
    json!({"metadata": {"name": name}, "data": {"number": number.to_string()}}).to_string()
}

fn version_of(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

/// Returns the resource version of a successful write.
fn send(api: &mut Api, method: &str, path: &str, body: &str) -> anyhow::Result<u64> {
    api.drop_closed_connection();
    let answer: Value = serde_json::from_slice(&api.call(method, path, body, TIMEOUT)?.body)?;
    version_of(&answer).ok_or_else(|| anyhow::anyhow!("{}", answer["message"]))
}

/// Updates one ConfigMap, and never repeats a request.
fn write(cluster: &Cluster, name: &str, reconnect: bool, stop: &AtomicBool) -> Writes {
    let mut api = cluster.api();
    let (mut writes, path) = (Writes::default(), format!("{CONFIG_MAPS}/{name}"));
    while !stop.load(SeqCst) {
        let due = boottime() + WRITE_EVERY;
        if reconnect {
            api = cluster.api();
        }
        let body = object(name, writes.acknowledged.len() + writes.failed + 1);
        match send(&mut api, "PUT", &path, &body) {
            Ok(version) => writes.acknowledged.push((version, boottime())),
            Err(error) => {
                eprintln!("{name} at {:.1?}: {error:#}", boottime());
                writes.failed += 1;
            }
        }
        thread::sleep(due.saturating_sub(boottime()));
    }
    writes
}

/// Watches one ConfigMap, and resumes from the last version after each interruption.
fn watch(api: &Api, name: &str, mut version: u64, stop: &AtomicBool) -> Events {
    let mut events = Events::default();
    loop {
        // One more stream after the writers have stopped delivers their last events.
        let is_last = stop.load(SeqCst);
        let path = format!(
            "{CONFIG_MAPS}?watch=1&fieldSelector=metadata.name={name}&resourceVersion={version}"
        );
        let lines = api.stream(&path, TIMEOUT / 4).into_iter().flatten();
        for event in lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok()) {
            if event["object"]["code"] == 410 {
                events.expired += 1;
                version = 0;
            } else if let Some(seen) = version_of(&event["object"]) {
                events.versions.insert(seen);
                version = seen;
            }
        }
        if is_last {
            return events;
        }
        thread::sleep(WRITE_EVERY);
    }
}
