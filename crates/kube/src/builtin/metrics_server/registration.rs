//! Decides whether metrics-server is installed, and whether its API is registered.
//!
//! An APIService without a Pod breaks discovery for every client, and keeps deleted namespaces Terminating. So it exists only while a
//! Pod is available.

use khactl_errors::codes;
use khactl_model::manifests::{Manifests, ObjectRef, RESERVED_PREFIX};
use khactl_model::spec::ClusterSpec;
use khactl_model::status::Problem;
use serde_json::Value;

use super::{API_SERVICE, NAME};
use crate::builtin::{METRICS_API, METRICS_SERVER, SYSTEM};
use crate::reconcile::SET;
use crate::{Api, ApiError};

/// What the API has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Observed {
    /// The Deployment has an available Pod.
    pub available: bool,
    /// The APIService exists, and is not the add-on's.
    pub foreign: bool,
}

/// Which of the two sets have objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    installed: bool,
    registered: bool,
    pub advisory: Option<Problem>,
}

impl Decision {
    /// Whether the set of that name is to be empty. False for the sets of other add-ons.
    pub fn withholds(&self, name: &str) -> bool {
        (name == METRICS_SERVER && !self.installed) || (name == METRICS_API && !self.registered)
    }
}

/// Whether [`decide`] needs an observation for this spec.
pub fn needs_observation(spec: &ClusterSpec) -> bool {
    let addon = spec.addons.metrics_server.as_ref();
    addon.map_or(spec.nodes.is_some(), |addon| addon.enabled)
}

pub async fn observe(api: &Api) -> Result<Observed, ApiError> {
    let path = format!("/apis/apps/v1/namespaces/{SYSTEM}/deployments/{NAME}");
    let deployment: Value = api.find(&path).await?.unwrap_or_default();
    let path = format!("/apis/apiregistration.k8s.io/v1/apiservices/{API_SERVICE}");
    let service: Option<Value> = api.find(&path).await?;
    Ok(Observed {
        available: deployment["status"]["availableReplicas"].as_u64() > Some(0),
        foreign: service.is_some_and(|found| found["metadata"]["annotations"][SET] != METRICS_API),
    })
}

/// Another provider of the API prevents the installation, but never removes an add-on that is installed.
pub fn decide(
    spec: &ClusterSpec,
    manifests: &Manifests,
    observed: Observed,
    feature_level: u32,
) -> Decision {
    let other = other_provider(manifests, observed.foreign && !spec.addons.take_over);
    let withheld = |advisory| Decision {
        advisory,
        ..Decision::default()
    };
    let Some(addon) = &spec.addons.metrics_server else {
        let lacks_api = spec.nodes.is_some() && other.is_none() && !observed.foreign;
        return withheld(lacks_api.then(|| missing(feature_level)));
    };
    if !addon.enabled {
        return withheld(None);
    }
    let stored = manifests.sets.get(METRICS_SERVER);
    if let Some(other) = other.filter(|_| stored.is_none_or(|set| set.objects.is_empty())) {
        return withheld(Some(advisory(
            codes::METRICS_API_HAS_OTHER_OWNER,
            format!("khactl does not install metrics-server, because {other}"),
            "delete the other metrics-server, or set `enabled: false` in spec.addons.metricsServer"
                .to_owned(),
        )));
    }
    Decision {
        installed: true,
        registered: observed.available,
        advisory: (!observed.available).then(|| {
            advisory(
                codes::METRICS_API_NOT_REGISTERED,
                "metrics-server has no available Pod, so `kubectl top` and autoscaling do not work".to_owned(),
                format!("they start to work with its first Pod; `khactl kubectl -n {SYSTEM} describe pods -l k8s-app={NAME}` shows its state"),
            )
        }),
    }
}

/// A set counts until its objects are pruned. Otherwise they would stay behind, as objects that the add-on did not create.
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

fn missing(feature_level: u32) -> Problem {
    let first = if feature_level < 3 {
        "run `khactl upgrade features`, then "
    } else {
        ""
    };
    advisory(
        codes::NO_METRICS_SERVER,
        "the cluster has no metrics-server, so `kubectl top` and autoscaling do not work"
            .to_owned(),
        format!(
            "{first}add `metricsServer: {{}}` under spec.addons, which restarts nothing; `metricsServer: {{enabled: false}}` declines it"
        ),
    )
}

fn advisory(code: &str, text: String, advice: String) -> Problem {
    Problem {
        code: code.to_owned(),
        host: String::new(),
        subject: METRICS_SERVER.to_owned(),
        text,
        advice,
    }
}
