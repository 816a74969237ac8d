//! The metrics API, which `kubectl top` and autoscalers read.

use khactl_errors::codes;

use super::ADDON;
use crate::check::pods::try_each;
use crate::check::{Fault, Outcome, Pod, Session};

const REGISTRATION: &str = "/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.metrics.k8s.io";

pub(super) async fn metrics(session: &Session, pods: &[Pod]) -> Outcome {
    if !session.has(&ADDON) && session.lacks(REGISTRATION).await {
        return Outcome::skipped("the metrics API is not enabled");
    }
    try_each(session, pods, "the metrics API reports", read).await
}

async fn read(session: &Session, pod: &Pod) -> Result<(), Fault> {
    let node = &pod.node;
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
