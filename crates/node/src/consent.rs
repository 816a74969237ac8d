//! Keeps the kubelet of a booted node from starting until the node knows that it is not fenced. Otherwise it could start Pods that
//! already run elsewhere.
//!
//! This is the automatic action `hold-kubelet`.

use std::sync::Arc;
use std::time::Duration;

use khactl_errors::codes;
use khactl_host::own_node;
use khactl_host::tls::TlsMaterial;
use khactl_model::nodes::{FENCE_MARK, KEY_MARK};
use khactl_plan::nodes::fencing::gate::{Permission, is_gated, permission};
use khactl_sys::clock::boottime;
use tokio::time::timeout;

use crate::credentials::{self, KUBELET_PEM};
use crate::error::NodeError;
use crate::state::{Membership, Node};

/// Holds the ID of the last boot that had consent, for a khanode that restarts.
pub(crate) const CONSENT: &str = "consent";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const API_TIMEOUT: Duration = Duration::from_secs(5);
const REPORT_AFTER_MS: u64 = 10_000;

/// Records that this boot may run a kubelet. Without the file, a restarted khanode asks again.
pub(crate) async fn record(node: &Node) {
    let boot_id = node.report.borrow().boot_id.clone();
    if let Err(error) = node.write(CONSENT, &boot_id).await {
        tracing::warn!(%error, "the consent to this boot was not stored");
    }
}

/// Closes the gate unless this boot has consent. Must precede the first plan.
pub(crate) fn load(node: &Node, has_kubelet_process: bool) {
    let (stored, desired) = (node.read(CONSENT), node.current().desired);
    node.update_report(|report| {
        report.awaits_consent = !has_kubelet_process
            && stored != report.boot_id
            && permission(&desired, &report.boot_id, 0) != Permission::Granted;
    });
}

/// Opens the gate, and keeps the leader informed of whether the next boot will have one.
pub(crate) async fn run(node: Arc<Node>) {
    let (boot_id, began) = (node.report.borrow().boot_id.clone(), boottime());
    let mut changes = node.membership.subscribe();
    let (mut is_recorded, mut was_marked) = (false, false);
    loop {
        let membership = changes.borrow_and_update().clone();
        let waited = boottime().saturating_sub(began);
        let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
        let awaited = node.report.borrow().awaits_consent;
        let waits = awaited
            && match permission(&membership.desired, &boot_id, waited_ms) {
                Permission::Granted => false,
                // A restore can remove the mark, so a node that has seen one waits for the leader.
                Permission::UnlessMarked if !was_marked => {
                    let marked = Box::pin(is_marked(&node, &membership)).await;
                    was_marked = marked == Some(true);
                    marked != Some(false)
                }
                Permission::UnlessMarked | Permission::Withheld => true,
            };
        node.update_report(|report| {
            report.gated = is_gated(&membership.desired, &boot_id);
            report.awaits_consent = waits;
        });
        let is_overdue = waits && waited_ms >= REPORT_AFTER_MS && !membership.desired.stop;
        node.set_error("consent", is_overdue.then(waiting));
        if waits {
            let _ = timeout(RETRY_INTERVAL, changes.changed()).await;
            continue;
        }
        if !std::mem::replace(&mut is_recorded, true) {
            node.wake.notify_one();
            record(&node).await;
        }
        let _ = changes.changed().await;
    }
}

fn waiting() -> NodeError {
    NodeError::new(
        codes::NODE_HOST_AWAITS_CONSENT,
        "start the kubelet",
        "the node has booted, and the leader has not confirmed that it is not fenced",
        "check that the node reaches the members on port 9443, and see `khactl status` on a member",
    )
}

/// `None` if the API does not answer. Also if the node may have been fenced and removed: a member refuses its key, or the Node is
/// missing or another machine's.
async fn is_marked(node: &Node, membership: &Membership) -> Option<bool> {
    let (desired, pem) = (&membership.desired, node.read(KUBELET_PEM).into_bytes());
    let material = TlsMaterial {
        ca_pem: desired.trust.kubernetes_ca_pem.clone().into_bytes(),
        identity: Some((pem.clone(), pem)),
    };
    let read = own_node::read(&desired.api_server, &membership.name, &material);
    let object = timeout(API_TIMEOUT, read).await.ok()?.ok()?;
    let key_pin = credentials::key(node).ok()?.pin().to_hex();
    if node.contact.borrow().refused || object["metadata"]["annotations"][KEY_MARK] != key_pin {
        return None;
    }
    let is_unmarked = object["metadata"]["annotations"][FENCE_MARK].is_null();
    if is_unmarked {
        tracing::warn!(
            "starting the kubelet without the leader's consent, because the Node is not fenced"
        );
    }
    Some(!is_unmarked)
}
