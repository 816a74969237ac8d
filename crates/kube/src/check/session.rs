//! What all checks share: access to the cluster, and a temporary namespace.

use std::pin::pin;
use std::time::Duration;

use khactl_errors::codes;
use khactl_model::spec::ClusterSpec;
use khactl_model::status::ClusterStatus;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Fault, Outcome};
use crate::builtin::Addon;
use crate::timestamp::Time;
use crate::{Api, ApiError, check};

const NAMESPACES: &str = "/api/v1/namespaces";
const PREFIX: &str = "khactl-check-";
const LABEL: &str = "khactl.io/check";
/// The namespace's annotation with the result of [`lifetime_s`].
const LIFETIME: &str = "khactl.io/check-seconds";
const LIFETIME_MIN_S: u64 = 3_600;
const PAUSE: Duration = Duration::from_millis(500);

/// What the agent tells about the cluster.
pub struct Cluster {
    pub status: ClusterStatus,
    /// `None` if the caller has brought a kubeconfig and may not read the spec.
    pub spec: Option<ClusterSpec>,
    pub kubeconfig: String,
    pub is_callers_kubeconfig: bool,
}

/// No run lasts this long. It is the certificate's lifetime, and the age from which a namespace
/// counts as abandoned.
pub fn lifetime_s(timeout: Duration) -> u64 {
    LIFETIME_MIN_S.max(timeout.as_secs() * 15)
}

/// How long to try to reach the API at first. On a busy host, one attempt can time out.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(15);

pub struct Session {
    pub cluster: Cluster,
    pub api: Api,
    /// The BusyBox image for the Pods.
    pub(super) image: String,
    pub timeout: Duration,
    namespace: Value,
}

impl Session {
    /// Creates the namespace.
    pub async fn open(
        cluster: Cluster,
        image: String,
        timeout: Duration,
    ) -> Result<Self, ApiError> {
        let api = Api::from_kubeconfig(&cluster.kubeconfig)?;
        let labels = json!({LABEL: "true", "pod-security.kubernetes.io/enforce": "restricted"});
        let annotations = json!({LIFETIME: lifetime_s(timeout).to_string()});
        let namespace = json!({
            "metadata": {"generateName": PREFIX, "labels": labels, "annotations": annotations},
        });
        let attempt = || async {
            match check::create(&api, NAMESPACES, &namespace).await {
                Err(error @ ApiError::Unreachable(_)) => Err(error),
                answer => Ok(answer),
            }
        };
        let namespace = retry(timeout.min(FIRST_ANSWER_MAX), attempt).await??;
        Ok(Self {
            cluster,
            api,
            image,
            timeout,
            namespace,
        })
    }

    /// The path of a core resource in the namespace, such as `pods` or `pods/NAME`.
    pub fn path(&self, resource: &str) -> String {
        format!("{}/{resource}", path_of(&self.namespace))
    }

    /// Creates a named object of a core resource in the namespace, unless an earlier attempt has.
    pub async fn create(&self, resource: &str, object: &Value) -> Result<(), ApiError> {
        self.create_in("/api/v1", resource, object).await
    }

    /// The same for the API group at a path.
    pub async fn create_in(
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

    /// Whether the spec is known, and enables the add-on.
    pub(crate) fn has(&self, addon: &Addon) -> bool {
        let spec = self.cluster.spec.as_ref();
        spec.is_some_and(|spec| addon.is_enabled(spec))
    }

    /// Whether the API says that there is no object at a path.
    pub async fn lacks(&self, path: &str) -> bool {
        let found = self.api.get(path).await;
        found.is_err_and(|error| error.code() == Some(404))
    }

    /// Deletes the namespace, and those of runs that were killed. Kubernetes removes their contents
    /// in the background.
    pub async fn close(&self) -> Outcome {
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

    pub fn left_behind(&self, cause: &str) -> Fault {
        let name = name_of(&self.namespace);
        let advice = format!("run `kubectl delete --ignore-not-found namespace {name}`");
        Fault::new(codes::CHECK_NOT_CLEANED_UP, cause, &advice)
    }
}

/// Repeats an attempt until it succeeds or `within` has passed. It cancels none, so that the error
/// is a real one.
pub async fn retry<T, E, F>(within: Duration, attempt: impl Fn() -> F) -> Result<T, E>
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

pub fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// The elements of a JSON array; none if it is absent.
pub fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn path_of(namespace: &Value) -> String {
    format!("{NAMESPACES}/{}", name_of(namespace))
}

/// Both times come from the API servers, so this machine's clock does not matter.
fn is_abandoned(other: &Value, own: &Value) -> bool {
    let created = |namespace: &Value| {
        let text = namespace["metadata"]["creationTimestamp"].as_str()?;
        Some(Time::try_from(text.to_owned()).ok()?.0)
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
        let at = |name: &str, time: &str| {
            let created = format!("2027-01-01T{time}:00Z");
            json!({"metadata": {"name": name, "creationTimestamp": created}})
        };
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
