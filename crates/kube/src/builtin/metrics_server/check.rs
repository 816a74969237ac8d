//! The metrics API, which `kubectl top` and autoscalers read.

use futures::future::join_all;
use khactl_errors::codes;

use super::ADDON;
use crate::check::pods::nodes_of;
use crate::check::{Fault, Outcome, Pod, Session, retry};

const REGISTRATION: &str = "/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.metrics.k8s.io";

pub(super) async fn metrics(session: &Session, pods: &[Pod]) -> Outcome {
    if !session.has(&ADDON) && session.lacks(REGISTRATION).await {
        return Outcome::skipped("the metrics API is not enabled");
    }
    let trials = pods
        .iter()
        .map(|pod| retry(session.timeout, move || read(session, &pod.node)));
    let detail = format!("the metrics API reports on {}", nodes_of(pods));
    Outcome::of(join_all(trials).await, detail)
}

async fn read(session: &Session, node: &str) -> Result<(), Fault> {
    let path = format!("/apis/metrics.k8s.io/v1beta1/nodes/{node}");
    session.api.get(&path).await.map(drop).map_err(|error| {
        Fault::new(
            codes::CHECK_METRICS_FAILED,
            format!("{node} has no metrics: {}", error.to_string().trim()),
            "if the node is new, try again in a minute; otherwise see `khactl status` and \
             metrics-server's log, and allow 10250/tcp between all nodes",
        )
    })
}
