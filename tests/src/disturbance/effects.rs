//! Which processes, roles and connections have survived a disturbance.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use khactl_lab::{CLIENT, Process};
use khactl_model::event::{Event, History, ROLE_MOVED, VIP_ACQUIRED};

use crate::process::age;
use crate::{Api, COMPONENTS, Cluster, SOON, now_ms, until};

/// Each has a connection of its own, so that the balancer spreads them over the API servers.
const WATCHES: usize = 9;
/// A watch that does not deliver an event within this time counts as cut.
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);
const CONTROLLERS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

type Lines = Box<dyn Iterator<Item = String> + Send>;

/// One sentence for each effect.
#[derive(Debug, Default)]
pub struct Effects {
    /// The processes that have exited, other than the replaced leaders.
    pub exits: Vec<String>,
    /// The leading controllers that have exited, and whose Lease another host now holds.
    pub replaced_leaders: Vec<String>,
    /// The roles that khactl has moved, and the new holders of the VIP.
    pub moves: Vec<String>,
    pub cut_watches: Vec<String>,
    pub early_elections: Vec<String>,
}

impl Effects {
    pub fn all(self) -> Vec<String> {
        [
            self.exits,
            self.replaced_leaders,
            self.moves,
            self.cut_watches,
            self.early_elections,
        ]
        .concat()
    }
}

/// The state of a healthy cluster, with open watches through the VIP.
pub struct Baseline {
    at_ms: i64,
    holder: String,
    /// Each process with its host.
    processes: Vec<(String, Process)>,
    /// Each controller with the host that holds its Lease.
    leaders: [(&'static str, String); 2],
    watches: Vec<Lines>,
}

impl Baseline {
    pub fn take(cluster: &Cluster) -> Result<Self> {
        let (api, at_ms) = (cluster.api(), now_ms());
        let mut processes = Vec::new();
        for host in cluster.lab().hosts() {
            let running = host.processes();
            for name in COMPONENTS.into_iter().chain(["khad"]) {
                // Short-lived helpers have the same names.
                let named = running.iter().filter(|found| found.name == name);
                let oldest = named.max_by_key(|found| age(found.pid));
                processes.extend(oldest.map(|found| (host.name().to_owned(), found.clone())));
            }
        }
        let watches: Result<Vec<Lines>> = cluster.inside(CLIENT, || {
            (0..WATCHES)
                .map(|_| open_watch(&api, &marker(at_ms)))
                .collect()
        });
        Ok(Self {
            at_ms,
            holder: cluster.holder(),
            processes,
            leaders: CONTROLLERS.map(|name| (name, lease_holder(cluster, name))),
            watches: watches?,
        })
    }

    /// Returns what has changed, and prints it with the cluster's events. Every member must be reachable.
    pub fn effects(self, cluster: &Cluster) -> Effects {
        cluster.put(&marker(self.at_ms));
        let mut effects = Effects {
            cut_watches: cut_watches(self.watches),
            ..Effects::default()
        };
        for (host, process) in &self.processes {
            if process.is_running() {
                continue;
            }
            let name = process.name.as_str();
            let led = self
                .leaders
                .iter()
                .any(|(controller, leader)| *controller == name && leader == host);
            let text = format!("{name} on {host} has exited");
            match led.then(|| lease_holder(cluster, name)) {
                Some(next) if next != *host => effects
                    .replaced_leaders
                    .push(format!("{text}, and {next} leads")),
                _ => effects.exits.push(text),
            }
        }
        for event in cluster.events_since(self.at_ms) {
            let text = format!(
                "{} on {}: {} ({})",
                event.kind, event.host, event.message, event.cause
            );
            cluster.step(&format!("    at {} ms: {text}", event.at_ms - self.at_ms));
            if event.action == "elect-early" {
                effects.early_elections.push(text);
            } else if event.kind == ROLE_MOVED
                || (event.kind == VIP_ACQUIRED && event.host != self.holder)
            {
                effects.moves.push(text);
            }
        }
        cluster.step(&format!(
            "  {} exits, {} replaced leaders, {} role moves, {} of {WATCHES} watches cut",
            effects.exits.len(),
            effects.replaced_leaders.len(),
            effects.moves.len(),
            effects.cut_watches.len()
        ));
        effects
    }
}

impl Cluster {
    /// How often a host's API server has had to fill one of its caches again, according to its log.
    pub fn api_server_relists(&self, host: &str) -> usize {
        let log = std::fs::read(self.host(host).log_dir().join("kube-apiserver.log"));
        String::from_utf8_lossy(&log.unwrap_or_default())
            .matches("Terminating all watchers from cacher")
            .count()
    }

    /// The events of all members since this time of the wall clock.
    #[track_caller]
    pub fn events_since(&self, from_ms: i64) -> Vec<Event> {
        until("every host lists its events", SOON, || {
            let listed = self.khactl("cp1", &["events", "--limit=0"]).stdout;
            let mut history: History = serde_json::from_str(&listed).ok()?;
            history.events.retain(|event| event.at_ms >= from_ms);
            history.unreachable.is_empty().then_some(history.events)
        })
    }
}

/// The name of the ConfigMap that the watches wait for.
fn marker(at_ms: i64) -> String {
    format!("disturbed-{at_ms}")
}

fn open_watch(api: &Api, name: &str) -> Result<Lines> {
    let path = format!(
        "/api/v1/namespaces/default/configmaps?watch=1&resourceVersion=0&fieldSelector=metadata.name={name}"
    );
    let mut lines = api.stream(&path, WATCH_TIMEOUT)?;
    let status = lines.next().unwrap_or_default();
    ensure!(status.contains(" 200 "), "a watch begins with {status:?}");
    Ok(Box::new(lines))
}

fn cut_watches(watches: Vec<Lines>) -> Vec<String> {
    thread::scope(|scope| {
        let mut readers = Vec::new();
        for (number, mut lines) in watches.into_iter().enumerate() {
            readers.push(scope.spawn(move || {
                let is_open = lines.any(|line| line.contains("ADDED"));
                (!is_open).then(|| format!("watch {number} was cut"))
            }));
        }
        readers
            .into_iter()
            .filter_map(|reader| reader.join().expect("a watch"))
            .collect()
    })
}

fn lease_holder(cluster: &Cluster, controller: &str) -> String {
    let get = [
        "get",
        "--namespace=kube-system",
        "lease",
        controller,
        "-o=jsonpath={.spec.holderIdentity}",
    ];
    until(&format!("{controller} has a leader"), SOON, || {
        let identity = cluster.kubectl(&get).stdout;
        identity.split_once('_').map(|(host, _)| host.to_owned())
    })
}
