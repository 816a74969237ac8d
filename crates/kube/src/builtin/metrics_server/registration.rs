//! Decides whether metrics-server is installed, and whether its API is registered.
//!
//! An APIService without a Pod breaks discovery for every client, and keeps deleted namespaces
//! Terminating. So it exists only while a Pod is available.

use khactl_errors::codes;
use khactl_model::manifests::{Manifests, ObjectRef, RESERVED_PREFIX};
use khactl_model::spec::ClusterSpec;
use khactl_model::status::Problem;
use serde_json::Value;

use super::{API_SERVICE, METRICS_API, METRICS_SERVER, NAME};
use crate::builtin::objects::SYSTEM;
use crate::builtin::{Decision, Scope};
use crate::reconcile::SET;
use crate::{Api, ApiError};

/// What the API has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Observed {
    /// The Deployment has an available Pod.
    pub(super) available: bool,
    /// The APIService exists, and is not the add-on's.
    pub(super) foreign: bool,
}

/// Asks the API only if the add-on is enabled, or if the cluster may need the advice to add it.
pub(super) async fn run(
    api: &Api,
    spec: &ClusterSpec,
    manifests: &Manifests,
) -> Result<Decision, ApiError> {
    let addon = spec.addons.metrics_server.as_ref();
    if !addon.map_or(spec.nodes.is_some(), |addon| addon.enabled) {
        return Ok(Decision::default());
    }
    Ok(decide(spec, manifests, observe(api).await?))
}

pub(super) async fn observe(api: &Api) -> Result<Observed, ApiError> {
    let path = format!("/apis/apps/v1/namespaces/{SYSTEM}/deployments/{NAME}");
    let deployment: Value = api.find(&path).await?.unwrap_or_default();
    let path = format!("/apis/apiregistration.k8s.io/v1/apiservices/{API_SERVICE}");
    let service: Option<Value> = api.find(&path).await?;
    Ok(Observed {
        available: deployment["status"]["availableReplicas"].as_u64() > Some(0),
        foreign: service.is_some_and(|found| found["metadata"]["annotations"][SET] != METRICS_API),
    })
}

/// Another provider of the API prevents the installation, but never removes an installed add-on.
pub(super) fn decide(spec: &ClusterSpec, manifests: &Manifests, observed: Observed) -> Decision {
    let other = other_provider(manifests, observed.foreign && !spec.addons.take_over);
    let withheld = |advisory| Decision {
        scope: Scope::Nothing,
        advisory,
    };
    if spec.addons.metrics_server.is_none() {
        return withheld((other.is_none() && !observed.foreign).then(missing));
    }
    let stored = manifests.sets.get(METRICS_SERVER);
    if let Some(other) = other.filter(|_| stored.is_none_or(|set| set.objects.is_empty())) {
        let text = format!("khactl does not install metrics-server, because {other}");
        let advisory = Problem::new(codes::METRICS_API_HAS_OTHER_OWNER, text);
        return withheld(Some(advisory.about(METRICS_SERVER)));
    }
    if observed.available {
        return Decision::default();
    }
    let text = "metrics-server has no available Pod, so `kubectl top` and autoscaling do not work";
    Decision {
        scope: Scope::Partial,
        advisory: Some(Problem::new(codes::METRICS_API_NOT_REGISTERED, text).about(METRICS_SERVER)),
    }
}

/// A set counts until its objects are pruned. Otherwise they would stay behind, as objects that
/// the add-on did not create.
fn other_provider(manifests: &Manifests, foreign: bool) -> Option<String> {
    let provides = |object: &ObjectRef| match object.kind.as_str() {
        "APIService" => object.name == API_SERVICE,
        "Deployment" => object.name == NAME,
        "ClusterRole" => object.name == "system:metrics-server",
        _ => false,
    };
    let declaring = manifests.sets.iter().find(|(name, set)| {
        !name.starts_with(RESERVED_PREFIX) && set.objects.iter().chain(&set.retired).any(provides)
    });
    declaring
        .map(|(name, _)| format!("the manifest set {name} provides it"))
        .or_else(|| foreign.then(|| format!("the APIService {API_SERVICE} already exists")))
}

fn missing() -> Problem {
    let text = "the cluster has no metrics-server, so `kubectl top` and autoscaling do not work";
    Problem::new(codes::NO_METRICS_SERVER, text).about(METRICS_SERVER)
}
