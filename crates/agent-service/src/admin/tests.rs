use std::fs;

use khactl_agent_lifecycle::shutdown::tests::{fake_component, until, until_up};
use khactl_agent_state::config::Config;
use khactl_host::process::Processes;
use khactl_model::component::ComponentName;
use khactl_net::{Caller, Identity};
use khactl_proto::v1::EndComponentsRequest;
use tokio::task::JoinSet;

use super::*;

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
