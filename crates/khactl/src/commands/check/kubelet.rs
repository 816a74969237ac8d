//! Logs and exec, which go from an API server to a kubelet.

use futures::future::join_all;
use khactl_kube::check::kubelet::{fault, refused};
use khactl_kube::check::pods::{APP, nodes_of, try_each};
use khactl_kube::check::{self, Fault, Outcome, Pod, Session, retry, shell};

pub(super) async fn logs(session: &Session, pods: &[Pod]) -> Outcome {
    try_each(session, pods, "logs can be read", read_log).await
}

async fn read_log(session: &Session, pod: &Pod) -> Result<(), Fault> {
    let path = session.path(&format!("pods/{}/log?container={APP}", pod.name));
    let log = check::log(&session.api, &path).await;
    expect_name(pod, &log.map_err(|error| refused(pod, error))?)
}

/// Also returns the Pods in which exec works.
pub(super) async fn exec(session: &Session, pods: &[Pod]) -> (Vec<Pod>, Outcome) {
    let trials = pods.iter().map(|pod| {
        retry(session.timeout, move || async move {
            expect_name(pod, &shell(session, pod, "cat /tmp/name").await?)
        })
    });
    let trials = join_all(trials).await;
    let working = pods.iter().zip(&trials).filter(|(_, trial)| trial.is_ok());
    let working = working.map(|(pod, _)| pod.clone()).collect();
    let detail = format!("commands run on {}", nodes_of(pods));
    (working, Outcome::of(trials, detail))
}

fn expect_name(pod: &Pod, output: &str) -> Result<(), Fault> {
    if output.contains(&pod.name) {
        return Ok(());
    }
    Err(fault(pod, "the container's output is missing"))
}
