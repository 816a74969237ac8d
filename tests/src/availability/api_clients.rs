//! Writers and watches in the lab's client. A failed write is never repeated.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result};
use http::{Method, StatusCode};
use khactl_lab::measure::now_us;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::http2::Http2;
use super::{Client, Load, Outcome, Recorder, Shared};
use crate::{Cluster, HostNetwork};

/// No test lists the ConfigMaps of this namespace.
const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-node-lease/configmaps";
/// A kubelet gives a heartbeat this long, and then closes its connection.
const TIMEOUT: Duration = Duration::from_secs(10);
/// client-go closes a connection that has been dead for this long.
const WATCH_TIMEOUT: Duration = Duration::from_secs(45);
const WATCH_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn start(cluster: &Cluster, load: Load, shared: &Arc<Shared>) -> JoinHandle<()> {
    let host = cluster.lab().client();
    let network = HostNetwork::of(host).expect("the client is on");
    let new_http = || Arc::new(Http2::new(host.etc_dir().join("kubeconfig")));
    let (mut writers, mut watches) = (Vec::new(), Vec::new());
    for number in 0..load.keeping + load.reconnecting {
        let (name, kept) = (format!("availability-{number}"), new_http());
        for _ in 0..load.watches {
            watches.push(watch(
                Arc::clone(&kept),
                name.clone(),
                shared.recorder(Client::Watch, &name),
            ));
        }
        let (client, http) = if number < load.keeping {
            (Client::Keeping, kept)
        } else {
            (Client::Reconnecting, new_http())
        };
        let recorder = shared.recorder(client, &name);
        writers.push(write(http, name, client, load.every, recorder));
    }
    thread::spawn(move || {
        network.enter().expect("the client's network namespace");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.expect("a runtime").block_on(async {
            let _watches = JoinSet::from_iter(watches);
            let offset = load.every / u32::try_from(writers.len()).expect("few writers");
            let mut running = JoinSet::new();
            // Writers that begin together would leave most moments without a request in flight.
            for writer in writers {
                running.spawn(writer);
                sleep(offset).await;
            }
            running.join_all().await;
        });
    })
}

async fn write(
    http: Arc<Http2>,
    name: String,
    client: Client,
    every: Duration,
    recorder: Recorder,
) {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while recorder.is_running() {
        ticks.tick().await;
        let from_us = now_us();
        let result = timeout(TIMEOUT, update(&http, &name)).await;
        let closes = result.is_err() || client == Client::Reconnecting;
        let result = result.context("no response").and_then(|result| result);
        recorder.record(
            from_us,
            result.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}"))),
        );
        if closes {
            http.close().await;
        }
    }
}

/// A write that was applied twice would leave the same time in both fields.
async fn update(http: &Http2, name: &str) -> Result<Outcome> {
    let at = now_us().to_string();
    let changes = json!([
        {"op": "copy", "from": "/data/at", "path": "/data/before"},
        {"op": "replace", "path": "/data/at", "value": at},
    ]);
    let path = format!("{CONFIG_MAPS}/{name}");
    let mut answer = http
        .send(Method::PATCH, &path, &changes.to_string())
        .await?;
    if answer.response.status() == StatusCode::NOT_FOUND {
        let object = json!({"metadata": {"name": name}, "data": {"at": at}});
        answer = http
            .send(Method::POST, CONFIG_MAPS, &object.to_string())
            .await?;
    }
    let text = answer.line().await?;
    if answer.response.headers().contains_key("retry-after") && text.contains("is shutting down") {
        return Ok(Outcome::Deferred);
    }
    let version = serde_json::from_str(&text)
        .ok()
        .as_ref()
        .and_then(version_of);
    version
        .map(Outcome::Served)
        .with_context(|| text.trim().to_owned())
}

/// Resumes from the last version after each interruption, as a controller does.
async fn watch(http: Arc<Http2>, name: String, recorder: Recorder) {
    let mut version: Option<u64> = None;
    loop {
        let from = version.map(|known| known.to_string()).unwrap_or_default();
        let path = format!(
            "{CONFIG_MAPS}?watch=1&fieldSelector=metadata.name={name}&resourceVersion={from}"
        );
        let opened = timeout(TIMEOUT, http.send(Method::GET, &path, "")).await;
        if opened.is_err() {
            http.close().await;
        } else if let Ok(Ok(mut answer)) = opened {
            while let Ok(Ok(line)) = timeout(WATCH_TIMEOUT, answer.line()).await {
                let event: Value = serde_json::from_str(&line).unwrap_or_default();
                if let Some(seen) = version_of(&event["object"]) {
                    let outcome = version
                        .replace(seen)
                        .map_or(Outcome::Listed(seen), |_| Outcome::Served(seen));
                    recorder.record(now_us(), outcome);
                    let data = &event["object"]["data"];
                    if data["at"].is_string() && data["at"] == data["before"] {
                        recorder.record(
                            now_us(),
                            Outcome::Failed("a write was applied twice".to_owned()),
                        );
                    }
                } else if event["object"]["code"] == 410 {
                    version = None;
                }
            }
        }
        sleep(WATCH_PAUSE).await;
    }
}

fn version_of(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}
