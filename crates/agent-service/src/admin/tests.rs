//! The shutdown of the components, with real processes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use khactl_agent_lifecycle::shutdown::stop_components;
use khactl_agent_state::config::Config;
use khactl_host::HostError;
use khactl_host::process::{ProcessSpec, Processes};
use khactl_model::component::ComponentName;
use khactl_net::{Caller, Identity};
use khactl_proto::v1::EndComponentsRequest;
use khactl_sys::clock;
use tokio::task::JoinSet;

use super::*;

/// Far longer than anything here takes on an idle machine.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A fake component that appends its name to `exit_log` when it exits after SIGTERM.
fn fake_component(name: ComponentName, exit_log: &Path) -> ProcessSpec {
    // The API server is slowest, so a component that did not wait for it would exit first.
    let delay = if name == ComponentName::KubeApiserver {
        "0.5"
    } else {
        "0"
    };
    let exit_log = exit_log.display();
    let script = format!(
        "trap 'sleep {delay}; echo {name} >> {exit_log}; exit 0' TERM; echo up; while :; do sleep 0.05; done"
    );
    ProcessSpec {
        name,
        program: "/bin/sh".into(),
        digest: "a".to_owned(),
        args: vec!["-c".to_owned(), script],
        env: Vec::new(),
        user: None,
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let deadline = clock::monotonic() + TIMEOUT;
    while !holds() {
        assert!(clock::monotonic() < deadline, "never: {what}");
        tokio::task::yield_now().await;
    }
}

async fn until_up(log_dir: &Path, name: ComponentName) {
    let log = log_dir.join(format!("{name}.log"));
    let is_up = || fs::read_to_string(&log).is_ok_and(|text| text.contains("up"));
    until(&format!("{name} is up"), is_up).await;
}

#[tokio::test]
async fn dependencies_stop_last_and_nothing_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let (state, log) = (directory.path().join("state"), directory.path().join("log"));
    let exit_log = directory.path().join("said");
    let processes = Processes::open(&state, &log).await.unwrap();
    processes.adopt_all("c").await.unwrap();
    for name in ComponentName::ALL {
        processes
            .ensure(fake_component(name, &exit_log))
            .await
            .unwrap();
        until_up(&log, name).await;
    }

    stop_components(&processes, None).await.unwrap();

    let text = fs::read_to_string(&exit_log).unwrap();
    let mut stopped: Vec<&str> = text.lines().collect();
    // These two stop concurrently.
    stopped[..2].sort_unstable();
    assert_eq!(
        stopped,
        [
            "kube-controller-manager",
            "kube-scheduler",
            "kube-apiserver",
            "etcd",
            "khavip"
        ]
    );
    assert!(processes.facts().values().all(|process| !process.running));

    let error = processes
        .ensure(fake_component(ComponentName::Etcd, &exit_log))
        .await
        .unwrap_err();
    assert!(matches!(error, HostError::ShuttingDown { .. }), "{error}");
    stop_components(&processes, None).await.unwrap();
}

#[tokio::test]
async fn shutdown_completes_after_the_caller_disconnects() {
    let directory = tempfile::tempdir().unwrap();
    let below = |name: &str| directory.path().join(name);
    let (log, stop_order) = (below("log"), below("said"));
    let processes = Processes::open(&below("state"), &log).await.unwrap();
    processes.adopt_all("c").await.unwrap();
    for name in [ComponentName::KubeApiserver, ComponentName::Etcd] {
        processes
            .ensure(fake_component(name, &stop_order))
            .await
            .unwrap();
        until_up(&log, name).await;
    }
    let config = Config {
        data_dir: below("data"),
        run_dir: below("run"),
        log_dir: log,
        host_name: "cp1".to_owned(),
        advertise_address: None,
    };
    let agent = Agent::new(config, processes.clone(), tokio::sync::mpsc::channel(1).0);
    let mut request = Request::new(EndComponentsRequest {});
    request.extensions_mut().insert(Caller {
        identity: Identity::Admin {
            name: "root".to_owned(),
        },
        local: true,
        ..Caller::default()
    });
    let service = AdminService::new(Arc::clone(&agent));
    let mut call = JoinSet::new();
    call.spawn(async move { service.end_components(request).await });
    until("it has begun", || processes.is_closed()).await;
    // Cancel the call while the API server, which must stop before etcd, is still stopping.
    call.shutdown().await;

    until("etcd has ended too", || {
        !processes.facts()[&ComponentName::Etcd].running
    })
    .await;
    assert_eq!(
        fs::read_to_string(&stop_order).unwrap(),
        "kube-apiserver\netcd\n"
    );
}
