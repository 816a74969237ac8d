//! `khactl status` tries a write. Components can pass every probe while a webhook or etcd refuses all writes.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_state::member::Member;
use khactl_errors::{Phrase, Quoted, codes};
use khactl_kube::ApiError;
use khactl_model::status::Problem;
use khactl_model::status::states;
use khactl_plan::monitoring::causes;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(4);
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// While a host or its API is down, the status has a problem anyway, and must not wait for an API server that hangs.
const TIMEOUT_IF_UNHEALTHY: Duration = Duration::from_millis(200);

/// The status, with a problem if the API does not accept a write.
pub(super) async fn complete(member: &Member, json: String) -> String {
    let parsed = serde_json::from_str::<Value>(&json).ok();
    let Some(mut status) = parsed.filter(|_| member.cluster.state().runs_etcd()) else {
        return json;
    };
    let explained = explains_a_timeout(&status);
    let Ok(api) = api(member).await else {
        return json;
    };
    let write = async {
        match api.try_write().await {
            // The pooled connection may have led to an API server that has stopped since.
            Err(ApiError::Unreachable(_)) => api.try_write().await,
            answered => answered,
        }
    };
    let timeout = if explained {
        TIMEOUT_IF_UNHEALTHY
    } else {
        TIMEOUT
    };
    let cause = match tokio::time::timeout(timeout, write).await {
        Ok(Ok(())) => return json,
        Err(_) if explained => return json,
        Ok(Err(error)) => error.to_string(),
        Err(_) => {
            let listed =
                tokio::time::timeout(LIST_TIMEOUT, Box::pin(api.webhooks_of_writes())).await;
            let names = listed.unwrap_or_default();
            let waited = format!("there was no response within {} s", TIMEOUT.as_secs());
            if names.is_empty() {
                waited
            } else {
                format!(
                    "{waited}; reads work, and the write calls the webhook {}",
                    names.join(" and the webhook ")
                )
            }
        }
    };
    let advice = if cause.contains("webhook") {
        "bring the webhook's backend up, or delete its configuration: `kubectl get \
         validatingwebhookconfigurations,mutatingwebhookconfigurations`"
    } else {
        "see the other problems, `khactl etcd status` and `khactl logs kube-apiserver`"
    };
    let text = Quoted::new(Phrase::WritesRejected, cause).to_string();
    let problem = Problem::new(codes::WRITES_REJECTED, text).with_advice(advice);
    if let Some(problems) = status["problems"].as_array_mut() {
        let is_later = |other: &serde_json::Value| {
            serde_json::from_value(other.clone())
                .is_ok_and(|other| causes::precedes(&problem, &other))
        };
        let at = problems.iter().position(is_later).unwrap_or(problems.len());
        problems.insert(at, serde_json::json!(problem));
    }
    status.to_string()
}

/// Whether the status already reports a fault on the path of a write. The controller manager and the scheduler are not on that path.
fn explains_a_timeout(status: &Value) -> bool {
    let list = |name: &str| status[name].as_array().into_iter().flatten();
    let is_down = |host: &Value| {
        list("components").any(|component| {
            component["host"] == host["name"]
                && component["state"] != states::READY
                && matches!(
                    component["name"].as_str(),
                    Some("etcd" | "kube-apiserver" | "khavip")
                )
        })
    };
    list("problems").next().is_some()
        && list("hosts").any(|host| match host["state"].as_str() {
            Some(states::SILENT | states::UNKNOWN) => true,
            Some(states::DEGRADED) => is_down(host),
            _ => false,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarting_controller_does_not_explain_a_write_that_hangs() {
        for (name, expected) in [("kube-scheduler", false), ("etcd", true)] {
            let status = serde_json::json!({
                "hosts": [{"name": "cp1", "state": "degraded"}],
                "components": [{"host": "cp1", "name": name, "state": "starting"}],
                "problems": [{}],
            });
            assert_eq!(explains_a_timeout(&status), expected, "{name}");
        }
    }
}
