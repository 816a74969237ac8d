//! The files of a support bundle. Each host removes the secrets from its own logs before they leave it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::config::Config;
use khactl_agent_state::member::Member;
use khactl_errors::chain;
use khactl_model::component::ComponentName;
use khactl_model::nodes::NodeStatus;
use khactl_plan::monitoring::nodes::keep_urgent;
use khactl_plan::redact::Redactor;
use khactl_proto::v1;

use super::{cluster_status, events, nodes, redaction};

const LINES: usize = 2_000;
/// A host's ten files fit into one gRPC message of 4 MiB.
const FILE_BYTES_MAX: usize = 340 * 1024;
/// How many of the newest events and operations fit into a file.
const EVENTS: u32 = 250;
const OPERATIONS: usize = 20;
/// How many nodes fit into a file.
const NODES: usize = 400;
const NODE_FILE: &str = "node.json";
const PEER_TIMEOUT: Duration = Duration::from_secs(20);

fn add(bundle: &mut v1::SupportFilesResponse, path: String, text: &str) {
    let start = text.ceil_char_boundary(text.len().saturating_sub(FILE_BYTES_MAX));
    if start > 0 {
        bundle
            .missing
            .push(format!("{path}: the first {start} bytes were dropped"));
    }
    bundle.files.insert(path, text[start..].to_owned());
}

async fn add_log(
    bundle: &mut v1::SupportFilesResponse,
    path: String,
    log: Result<String, String>,
    redactor: &Arc<Redactor>,
) {
    let redactor = Arc::clone(redactor);
    let redacted = tokio::task::spawn_blocking(move || log.map(|text| redactor.log(&text))).await;
    match redacted.unwrap_or_else(|error| Err(error.to_string())) {
        Ok(text) => add(bundle, path, &text),
        Err(error) => bundle.missing.push(format!("{path}: {error}")),
    }
}

/// This host's logs.
pub async fn of_host(config: &Config, redactor: Arc<Redactor>) -> v1::SupportFilesResponse {
    logs(config, &ComponentName::ALL, redactor).await
}

/// The logs of khad and of these components, and the files of a node.
async fn logs(
    config: &Config,
    components: &[ComponentName],
    redactor: Arc<Redactor>,
) -> v1::SupportFilesResponse {
    let mut bundle = v1::SupportFilesResponse::default();
    let mut names: Vec<&str> = components.iter().map(|name| name.as_str()).collect();
    names.extend(["khad", "kubelet", "containerd"]);
    let node = nodes::describe_local(config).await;
    // Its log matters most when it does not answer.
    if node.is_some() || khactl_host::logs::path(&config.log_dir, "containerd").exists() {
        names.push("khanode");
    }
    if let Some((node, report)) = node.filter(|(node, _)| !node.cluster_id.is_empty()) {
        let json =
            serde_json::json!({"name": node.name, "cluster_id": node.cluster_id, "report": report});
        add(
            &mut bundle,
            format!("hosts/{}/{NODE_FILE}", config.host_name),
            &redactor.json(&json.to_string()),
        );
    }
    for name in names {
        let log = if khactl_host::logs::path(&config.log_dir, name).exists() {
            let lines = khactl_host::logs::tail(&config.log_dir, name, LINES, None).await;
            lines
                .map(|lines| super::logs::without_containers(lines.iter().map(String::as_str)))
                .map_err(|error| chain(&error))
        } else if matches!(name, "khad" | "khanode") {
            super::logs::journal::tail(name, LINES).await
        } else {
            continue;
        };
        let path = format!("hosts/{}/{name}.log", config.host_name);
        add_log(&mut bundle, path, log, &redactor).await;
    }
    bundle
}

async fn add_nodes(bundle: &mut v1::SupportFilesResponse, member: &Member) {
    match nodes::list(member).await {
        Ok(answer) => {
            let mut all: Vec<NodeStatus> = serde_json::from_str(&answer.json).unwrap_or_default();
            if all.len() > NODES {
                bundle
                    .missing
                    .push(format!("nodes.json: all but the {NODES} most urgent nodes"));
                keep_urgent(&mut all, NODES);
            }
            add(
                bundle,
                "nodes.json".to_owned(),
                &serde_json::json!(all).to_string(),
            );
        }
        Err(error) => bundle.missing.push(format!("nodes.json: {}", error.cause)),
    }
}

/// Everything that can be reached from this host, which need not be a running member.
pub async fn of_cluster(agent: &Agent) -> v1::SupportFilesResponse {
    let Some(member) = agent.member() else {
        // Without the spec, the secrets that the other components log could not be recognized.
        let mut bundle = logs(&agent.config, &[ComponentName::Khavip], Arc::default()).await;
        let damage = agent.damage.borrow().as_ref().map(ToString::to_string);
        let why = damage.map_or_else(
            || "this host is not a member".to_owned(),
            |why| Redactor::default().text(&why),
        );
        bundle.missing.push(format!(
            "the status, the events, the spec, the control plane's logs and the other hosts: {why}"
        ));
        return bundle;
    };
    let state = member.cluster.state();
    let redactor = member.monitoring.redactor(&state);
    let log_redactor = redaction::for_logs(&member);
    let others = state.hosts_except(member.cluster.record.host_id);
    let answers = others.map(|host| {
        let mut peer = member.cluster.peer(host.agent_address());
        async move {
            (
                host,
                tokio::time::timeout(PEER_TIMEOUT, peer.support_files(v1::SupportFilesRequest {}))
                    .await,
            )
        }
    });
    let (mut bundle, answers, documents) = tokio::join!(
        of_host(&agent.config, Arc::clone(&log_redactor)),
        join_all(answers),
        documents(&member)
    );
    for (host, answer) in answers {
        match answer {
            Ok(Ok(theirs)) => {
                let theirs = theirs.into_inner();
                // An older agent removes less.
                for (path, text) in theirs.files {
                    if path.ends_with(NODE_FILE) {
                        add(&mut bundle, path, &log_redactor.json(&text));
                    } else {
                        add_log(&mut bundle, path, Ok(text), &log_redactor).await;
                    }
                }
                bundle.missing.extend(theirs.missing);
            }
            Ok(Err(status)) => {
                bundle
                    .missing
                    .push(format!("the logs of {}: {}", host.name, status.message()));
            }
            Err(_) => bundle
                .missing
                .push(format!("the logs of {}: it did not answer", host.name)),
        }
    }
    if !state.nodes.records.is_empty() {
        add_nodes(&mut bundle, &member).await;
    }
    for (path, json) in documents {
        add(&mut bundle, path.to_owned(), &redactor.json(&json));
    }
    add(
        &mut bundle,
        "cluster.yaml".to_owned(),
        &redactor.spec(state.spec_yaml().unwrap_or_default()),
    );
    bundle
}

async fn documents(member: &Member) -> [(&'static str, String); 4] {
    let history = async |audit| {
        events::to_json(
            &events::of_cluster(
                member,
                &v1::EventsRequest {
                    audit,
                    since_ms: 0,
                    limit: EVENTS,
                },
            )
            .await,
        )
    };
    let (status, happened, audit) = tokio::join!(
        cluster_status::json_of_cluster(member),
        history(false),
        history(true)
    );
    [
        ("status.json", status.unwrap_or_default()),
        ("events.json", happened),
        ("audit.json", audit),
        (
            "operations.json",
            serde_json::to_string(
                &member
                    .cluster
                    .state()
                    .operations
                    .iter()
                    .rev()
                    .take(OPERATIONS)
                    .collect::<BTreeMap<_, _>>(),
            )
            .unwrap_or_default(),
        ),
    ]
}
