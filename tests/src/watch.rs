//! Watches ConfigMaps through the VIP with client-go's transport, and records when each event arrives.
//!
//! `kubectl get -w` exits when the server closes the stream, and relists when restarted, which hides missed events. This watch resumes
//! as a controller does: it lists once, then repeats `kubectl get --raw …?watch&resourceVersion=N` from the last version seen. It
//! relists only if that version has expired, and counts those relists.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use khactl_lab::LabHost;
use khactl_lab::measure::now_us;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::kube::KUBECONFIG;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The HTTP/2 health checks that khactl sets for controllers: ping after 5 s of silence, and close 5 s later.
pub const CHECKED: [(&str, &str); 2] = [
    ("HTTP2_READ_IDLE_TIMEOUT_SECONDS", "5"),
    ("HTTP2_PING_TIMEOUT_SECONDS", "5"),
];
/// The delay after a failed attempt; client-go's initial backoff.
const BACK_OFF: Duration = Duration::from_millis(800);

/// What a watch has received so far.
#[derive(Debug, Default)]
struct State {
    /// When each ConfigMap was first seen, in microseconds since boot.
    names: BTreeMap<String, u64>,
    /// The arrival times of all events, ascending.
    events_us: Vec<u64>,
    /// When each stream ended, with kubectl's exit status and error.
    ends: Vec<(u64, String)>,
    /// The number of full lists.
    relists: usize,
    /// The resource version to resume from; empty if a list is needed.
    version: String,
    stopped: bool,
    running: Option<Child>,
}

/// A running watch. Dropping it stops it.
#[derive(Debug)]
pub struct Watch {
    state: Arc<Mutex<State>>,
    following: Option<JoinHandle<()>>,
}

/// The interruptions of a watch in an interval.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Silence {
    /// The longest time without an event.
    pub longest: Duration,
    /// kubectl's exit status and error for each stream that ended.
    pub ends: Vec<String>,
}

impl Watch {
    /// Starts it in the client, whose process gets this environment.
    #[track_caller]
    pub fn start(cluster: &Cluster, env: &[(&'static str, &'static str)]) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let client = cluster.lab().client().clone();
        let (shared, env) = (Arc::clone(&state), env.to_vec());
        // A lab's command dies with the thread that started it: one thread starts and reads them all.
        let following = thread::spawn(move || {
            while !lock(&shared).stopped {
                if !follow(&client, &env, &shared) {
                    thread::sleep(BACK_OFF);
                }
            }
        });
        Self {
            state,
            following: Some(following),
        }
    }

    /// The longest gap between events in this interval, including one that began earlier.
    pub fn silence(&self, from_us: u64, to_us: u64) -> Silence {
        let state = lock(&self.state);
        let within = |us: &u64| (from_us..=to_us).contains(us);
        let first = state.events_us.partition_point(|us| *us < from_us);
        let mut last = first
            .checked_sub(1)
            .map_or(from_us, |index| state.events_us[index]);
        let mut longest = 0;
        for us in state.events_us[first..]
            .iter()
            .copied()
            .filter(within)
            .chain([to_us])
        {
            longest = longest.max(us.saturating_sub(last));
            last = us;
        }
        Silence {
            longest: Duration::from_micros(longest),
            ends: state
                .ends
                .iter()
                .filter(|(us, _)| within(us))
                .map(|(_, message)| message.clone())
                .collect(),
        }
    }

    /// The number of events received since that time.
    pub fn events_since(&self, from_us: u64) -> usize {
        let state = lock(&self.state);
        state.events_us.len() - state.events_us.partition_point(|us| *us < from_us)
    }

    /// The number of lists after the initial one.
    pub fn relists(&self) -> usize {
        lock(&self.state).relists.saturating_sub(1)
    }

    /// Those of these ConfigMaps that the watch has not seen.
    pub fn missing<'a>(&self, names: &[&'a str]) -> Vec<&'a str> {
        let state = lock(&self.state);
        let mut missing = names.to_vec();
        missing.retain(|name| !state.names.contains_key(*name));
        missing
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        state.stopped = true;
        if let Some(running) = &mut state.running {
            // It may have exited already.
            let _ = running.kill();
        }
        drop(state);
        if let Some(following) = self.following.take() {
            // This fails only if the thread panicked, which it has already reported.
            let _ = following.join();
        }
    }
}

/// Runs one list or one watch stream to completion. Returns whether it delivered anything.
fn follow(client: &LabHost, env: &[(&str, &str)], shared: &Mutex<State>) -> bool {
    let version = lock(shared).version.clone();
    let path = if version.is_empty() {
        CONFIG_MAPS.to_owned()
    } else {
        format!("{CONFIG_MAPS}?watch=1&allowWatchBookmarks=true&resourceVersion={version}")
    };
    let Ok(mut command) = client.exec("kubectl") else {
        return false;
    };
    command
        .args(["--kubeconfig", KUBECONFIG, "get", "--raw", &path])
        .envs(env.iter().copied());
    let Some((lines, errors)) = start(command, shared) else {
        return false;
    };
    let mut delivered = false;
    for line in lines {
        let Ok(value) = serde_json::from_str::<Value>(&line) else {
            continue;
        };
        delivered |= if version.is_empty() {
            record_list(&value, &mut lock(shared))
        } else {
            record_event(&value, &mut lock(shared), now_us())
        };
    }
    let mut message = String::new();
    // If the read fails, keep the partial output.
    let _ = errors.map(|mut pipe| pipe.read_line(&mut message));
    let mut state = lock(shared);
    let ended = state.running.take().map(|mut child| child.wait());
    if !version.is_empty() {
        let how = match ended {
            Some(Ok(status)) => status.to_string(),
            _ => "lost".to_owned(),
        };
        state
            .ends
            .push((now_us(), format!("{how} {}", message.trim())));
    }
    delivered
}

type Lines = std::iter::MapWhile<
    std::io::Lines<BufReader<std::process::ChildStdout>>,
    fn(std::io::Result<String>) -> Option<String>,
>;

/// Spawns kubectl, and stores the child so that `Drop` can kill it.
fn start(
    mut command: Command,
    shared: &Mutex<State>,
) -> Option<(Lines, Option<BufReader<std::process::ChildStderr>>)> {
    let mut state = lock(shared);
    if state.stopped {
        return None;
    }
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .ok()?;
    let ok: fn(std::io::Result<String>) -> Option<String> = Result::ok;
    let lines = BufReader::new(child.stdout.take()?).lines().map_while(ok);
    let errors = child.stderr.take().map(BufReader::new);
    state.running = Some(child);
    Some((lines, errors))
}

/// Records the result of a list.
fn record_list(list: &Value, state: &mut State) -> bool {
    let Some(version) = list["metadata"]["resourceVersion"].as_str() else {
        return false;
    };
    version.clone_into(&mut state.version);
    state.relists += 1;
    let at_us = now_us();
    for item in list["items"].as_array().into_iter().flatten() {
        if let Some(name) = item["metadata"]["name"].as_str() {
            state.names.entry(name.to_owned()).or_insert(at_us);
        }
    }
    true
}

/// Records one watch event.
fn record_event(event: &Value, state: &mut State, at_us: u64) -> bool {
    if event["type"] == "ERROR" {
        // The resource version has expired.
        state.version.clear();
        return false;
    }
    let metadata = &event["object"]["metadata"];
    if let Some(version) = metadata["resourceVersion"].as_str() {
        version.clone_into(&mut state.version);
    }
    if event["type"] != "BOOKMARK"
        && let Some(name) = metadata["name"].as_str()
    {
        state.names.entry(name.to_owned()).or_insert(at_us);
        state.events_us.push(at_us);
    }
    true
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn watch(state: State) -> Watch {
        Watch {
            state: Arc::new(Mutex::new(state)),
            following: None,
        }
    }

    fn event(kind: &str, name: &str, version: &str) -> Value {
        json!({"type": kind, "object": {"metadata": {"name": name, "resourceVersion": version}}})
    }

    #[test]
    fn a_silence_may_begin_before_the_window_and_last_to_its_end() {
        let watch = watch(State {
            events_us: vec![10, 400, 450],
            ends: vec![(5, "early".into()), (300, "within".into())],
            ..State::default()
        });
        let seen = watch.silence(200, 460);
        assert_eq!(seen.longest, Duration::from_micros(390));
        assert_eq!(seen.ends, ["within"]);
        assert_eq!(watch.silence(500, 900).longest, Duration::from_micros(450));
        assert_eq!(watch.events_since(400), 2);
    }

    #[test]
    fn lists_and_events_record_names_and_the_version_to_resume_from() {
        let mut state = State::default();
        let item = json!({"metadata": {"name": "a"}});
        let list = json!({"metadata": {"resourceVersion": "5"}, "items": [item]});
        assert!(record_list(&list, &mut state));
        assert!(record_event(&event("ADDED", "b", "7"), &mut state, 1));
        assert!(record_event(&event("BOOKMARK", "", "9"), &mut state, 2));
        assert_eq!((state.version.as_str(), state.events_us.len()), ("9", 1));
        assert!(!record_event(&event("ERROR", "", "0"), &mut state, 3));
        assert_eq!(state.version, "");
        assert_eq!(watch(state).missing(&["a", "b", "c"]), ["c"]);
    }
}
