//! What all checks share: access to the cluster, and a temporary namespace.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use jiff::Timestamp;
use khactl_errors::codes;
use khactl_kube::{Api, ApiError, check};
use khactl_model::spec::ClusterSpec;
use khactl_model::status::ClusterStatus;
use khactl_proto::v1::{KubeconfigRequest, ReadConfigRequest};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::report::{Fault, Outcome};
use super::{CONTEXT, CheckArgs};
use crate::commands::{input, status};
use crate::connection::Agent;
use crate::failure::Failure;
use crate::refusal::failure;

const NAMESPACES: &str = "/api/v1/namespaces";
const PREFIX: &str = "khactl-check-";
const LABEL: &str = "khactl.io/check";
/// The namespace's annotation with the result of [`lifetime_s`].
const LIFETIME: &str = "khactl.io/check-seconds";
const LIFETIME_MIN_S: u64 = 3_600;
const PAUSE: Duration = Duration::from_millis(500);

/// What the agent tells about the cluster.
pub(super) struct Cluster {
    pub(super) status: ClusterStatus,
    /// `None` if the caller has brought a kubeconfig and may not read the spec.
    pub(super) spec: Option<ClusterSpec>,
    pub(super) kubeconfig: String,
    pub(super) is_callers_kubeconfig: bool,
}

impl Cluster {
    pub(super) async fn read(
        agent: &Agent,
        file: Option<&Path>,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let issue = |host| issue_kubeconfig(host, lifetime_s(timeout));
        let kubeconfig = match file {
            Some(path) => input::text(path)?,
            None => agent.read(CONTEXT, issue).await?,
        };
        let status = status::read(agent).await?;
        let spec = match agent.read(CONTEXT, read_spec).await {
            Err(_) if file.is_some() => None,
            read => read?,
        };
        Ok(Self {
            status,
            spec,
            kubeconfig,
            is_callers_kubeconfig: file.is_some(),
        })
    }
}

/// No run lasts this long. It is the certificate's lifetime, and the age from which a namespace counts as abandoned.
fn lifetime_s(timeout: Duration) -> u64 {
    LIFETIME_MIN_S.max(timeout.as_secs() * 15)
}

async fn issue_kubeconfig(agent: Agent, seconds: u64) -> Result<String, Failure> {
    let request = KubeconfigRequest {
        ttl_ms: seconds * 1_000,
        masters: true,
        ..KubeconfigRequest::default()
    };
    let answer = agent.connect().await?.kubeconfig(request).await;
    let answer = answer.map_err(|status| failure(&agent, CONTEXT, &status))?;
    Ok(answer.into_inner().yaml)
}

async fn read_spec(agent: Agent) -> Result<Option<ClusterSpec>, Failure> {
    let mut client = agent.connect().await?;
    let answer = client.read_config(ReadConfigRequest {}).await;
    let answer = answer.map_err(|status| failure(&agent, CONTEXT, &status))?;
    let active = answer.into_inner().revisions.pop();
    Ok(active.and_then(|revision| ClusterSpec::read_fields(&revision.yaml).ok()))
}

/// How long to try to reach the API at first. On a busy host, one attempt to connect can time out.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(15);

pub(super) struct Session {
    pub(super) cluster: Cluster,
    pub(super) api: Api,
    pub(super) image: Option<String>,
    pub(super) timeout: Duration,
    namespace: Value,
}

impl Session {
    /// Creates the namespace.
    pub(super) async fn open(cluster: Cluster, args: &CheckArgs) -> Result<Self, ApiError> {
        let api = Api::from_kubeconfig(&cluster.kubeconfig).await?;
        let labels = json!({LABEL: "true", "pod-security.kubernetes.io/enforce": "restricted"});
        let annotations = json!({LIFETIME: lifetime_s(args.timeout).to_string()});
        let namespace = json!({"metadata": {"generateName": PREFIX, "labels": labels, "annotations": annotations}});
        let attempt = || async {
            match check::create(&api, NAMESPACES, &namespace).await {
                Err(error @ ApiError::Unreachable(_)) => Err(error),
                answer => Ok(answer),
            }
        };
        let namespace = retry(args.timeout.min(FIRST_ANSWER_MAX), attempt).await??;
        Ok(Self {
            cluster,
            api,
            image: args.image.clone(),
            timeout: args.timeout,
            namespace,
        })
    }

    /// The path of a core resource in the namespace, such as `pods` or `pods/NAME`.
    pub(super) fn path(&self, resource: &str) -> String {
        format!("{}/{resource}", path_of(&self.namespace))
    }

    /// Creates a named object of a core resource in the namespace, unless an earlier attempt has.
    pub(super) async fn create(&self, resource: &str, object: &Value) -> Result<(), ApiError> {
        self.create_in("/api/v1", resource, object).await
    }

    /// The same for the API group at a path.
    pub(super) async fn create_in(
        &self,
        group: &str,
        resource: &str,
        object: &Value,
    ) -> Result<(), ApiError> {
        let path = format!("{group}/namespaces/{}/{resource}", name_of(&self.namespace));
        let attempt = || async {
            match check::create(&self.api, &path, object).await {
                Err(error) if error.code() == Some(409) => Ok(()),
                created => created.map(drop),
            }
        };
        retry(self.timeout, attempt).await
    }

    /// Whether the API says that there is no object at a path.
    pub(super) async fn lacks(&self, path: &str) -> bool {
        let found = self.api.get(path).await;
        found.is_err_and(|error| error.code() == Some(404))
    }

    /// Deletes the namespace, and those of runs that were killed. Kubernetes removes their contents in the background.
    pub(super) async fn close(&self) -> Outcome {
        let own = path_of(&self.namespace);
        if let Err(error) = retry(self.timeout, || check::delete(&self.api, &own)).await {
            return self.left_behind(&error.to_string()).into();
        }
        let labeled = format!("{NAMESPACES}?labelSelector={LABEL}");
        let others: Vec<Value> = check::list(&self.api, &labeled).await.unwrap_or_default();
        for other in others {
            if is_abandoned(&other, &self.namespace) {
                // The next run tries again.
                let _ = check::delete(&self.api, &path_of(&other)).await;
            }
        }
        let name = name_of(&self.namespace);
        Outcome::Passed {
            detail: format!("the namespace {name} is being deleted"),
        }
    }

    pub(super) fn left_behind(&self, cause: &str) -> Fault {
        let name = name_of(&self.namespace);
        let advice = format!("run `kubectl delete --ignore-not-found namespace {name}`");
        Fault::new(codes::CHECK_NOT_CLEANED_UP, cause, &advice)
    }
}

/// Repeats an attempt until it succeeds or `within` has passed. It cancels none, so that the error is a real one.
pub(super) async fn retry<T, E, F>(within: Duration, attempt: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut deadline = pin!(sleep(within));
    loop {
        let outcome = Box::pin(attempt()).await;
        if outcome.is_ok() {
            return outcome;
        }
        tokio::select! {
            biased;
            () = &mut deadline => return outcome,
            () = sleep(PAUSE) => {}
        }
    }
}

pub(super) fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// The elements of a JSON array; none if it is absent.
pub(super) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn path_of(namespace: &Value) -> String {
    format!("{NAMESPACES}/{}", name_of(namespace))
}

/// Both times come from the API servers, so this machine's clock does not matter.
fn is_abandoned(other: &Value, own: &Value) -> bool {
    let created = |namespace: &Value| {
        let text = namespace["metadata"]["creationTimestamp"].as_str()?;
        text.parse().ok().map(Timestamp::as_second)
    };
    let times = created(other).zip(created(own));
    let stated = other["metadata"]["annotations"][LIFETIME].as_str();
    let lifetime = stated.and_then(|it| it.parse().ok());
    let age = times.and_then(|(then, now)| u64::try_from(now - then).ok());
    name_of(other).starts_with(PREFIX) && age > lifetime.or(Some(LIFETIME_MIN_S))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_namespace_of_a_check_is_abandoned() {
        let at = |name: &str, time: &str| json!({"metadata": {"name": name, "creationTimestamp": format!("2027-01-01T{time}:00Z")}});
        let own = at("khactl-check-a", "12:00");
        assert!(is_abandoned(&at("khactl-check-b", "10:59"), &own));
        for time in ["11:01", "14:00", "unreadable"] {
            assert!(!is_abandoned(&at("khactl-check-b", time), &own));
        }
        assert!(!is_abandoned(&at("shop", "01:00"), &own));
        for (time, expected) in [("10:59", false), ("10:44", true)] {
            let mut slow = at("khactl-check-b", time);
            let lifetime = lifetime_s(Duration::from_mins(5));
            slow["metadata"]["annotations"][LIFETIME] = lifetime.to_string().into();
            assert_eq!(is_abandoned(&slow, &own), expected, "{time}");
        }
    }
}
