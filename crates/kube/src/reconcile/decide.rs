//! The reconciler's decisions, without I/O.

use std::collections::BTreeMap;

use khactl_model::manifests::{Manifests, ObjectRef};
use serde::Deserialize;
use serde_json::Value;

use super::{CREATED, SET};
use crate::ApiError;

/// A transient error counts as a failure after this long.
const GRACE_MS: u64 = 60_000;
/// Deleting a Namespace or a CustomResourceDefinition often takes minutes.
const FINALIZERS_MS: u64 = 600_000;
/// The API server may quote a whole Pod template.
const DETAIL_CHARS_MAX: usize = 500;

/// An object in the cluster.
#[derive(Debug, Deserialize)]
pub(super) struct Live {
    pub(super) metadata: Metadata,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata {
    pub(super) uid: String,
    pub(super) resource_version: String,
    deletion_timestamp: Option<String>,
    annotations: BTreeMap<String, String>,
    managed_fields: Vec<Manager>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Manager {
    #[serde(rename = "manager")]
    name: String,
    subresource: String,
    fields_v1: Value,
}

impl Live {
    pub(super) fn is_terminating(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    pub(super) fn is_created(&self) -> bool {
        self.metadata.annotations.contains_key(CREATED)
    }

    /// Whether an autoscaler owns `spec.replicas`. `None`: only if a HorizontalPodAutoscaler still targets the object.
    pub(super) fn scaled_by_autoscaler(&self) -> Option<bool> {
        let managers = self.metadata.managed_fields.iter();
        let owners: Vec<_> = managers
            .filter(|manager| !manager.fields_v1["f:spec"]["f:replicas"].is_null())
            .collect();
        // Before v1.22 scaling names no subresource, or leaves the field without an owner.
        if owners.is_empty()
            || owners
                .iter()
                .any(|owner| owner.name == "kube-controller-manager")
        {
            return None;
        }
        Some(
            owners
                .iter()
                .any(|owner| owner.subresource == "scale" && !owner.name.starts_with("kubectl")),
        )
    }
}

/// Whether the object lacks the mark of this set.
pub(super) fn is_foreign(live: &Live, set: &str) -> bool {
    live.metadata
        .annotations
        .get(SET)
        .is_none_or(|owner| owner != set)
}

/// Deleting one of these deletes everything in it or of its kind, or stored data.
pub(crate) fn is_protected(object: &ObjectRef) -> bool {
    matches!(
        (object.group(), object.kind.as_str()),
        (
            "",
            "Namespace" | "PersistentVolume" | "PersistentVolumeClaim"
        ) | ("apiextensions.k8s.io", "CustomResourceDefinition")
    )
}

/// Why a retired object stays in the cluster; `None` if it is to be deleted.
pub(super) fn reason_to_keep(
    live: &Live,
    object: &ObjectRef,
    set: &str,
    prune_protected: bool,
) -> Option<&'static str> {
    if is_foreign(live, set) || !live.is_created() {
        Some("khactl did not create it")
    } else if is_protected(object) && !prune_protected {
        Some(
            "deleting it would delete what it holds; use kubectl delete, or --prune-protected next time",
        )
    } else {
        None
    }
}

pub(super) fn targets(autoscaler: &Value, object: &ObjectRef) -> bool {
    let target = &autoscaler["spec"]["scaleTargetRef"];
    target["kind"] == object.kind && target["name"] == object.name
}

/// Two declarations of a cluster-scoped object look different to the cluster state if they name different namespaces. The
/// first one wins, so that they do not overwrite each other.
pub(super) fn check_sole_claim(
    manifests: &Manifests,
    object: &ObjectRef,
) -> Result<(), ReconcileError> {
    let same = |other: &ObjectRef| {
        other.name == object.name && other.kind == object.kind && other.group() == object.group()
    };
    match manifests.desired().find(|(_, other)| same(other)) {
        Some((set, first)) if first != object => Err(ReconcileError::Permanent(format!(
            "it is cluster-scoped, and the set {set} already declares it as {first}"
        ))),
        _ => Ok(()),
    }
}

/// Turns a stored object into the apply patch.
pub(super) fn prepare(
    body: &mut Value,
    set: &str,
    live: Option<&Live>,
    created: bool,
    autoscaled: bool,
) {
    if let Some(spec) = body
        .get_mut("spec")
        .and_then(Value::as_object_mut)
        .filter(|_| autoscaled)
    {
        spec.remove("replicas");
    }
    let metadata = &mut body["metadata"];
    metadata["annotations"][SET] = set.into();
    if created {
        metadata["annotations"][CREATED] = "true".into();
    }
    // The marks were decided for this object, not for one that has replaced it since.
    if let Some(live) = live.filter(|live| !live.metadata.uid.is_empty()) {
        metadata["uid"] = live.metadata.uid.as_str().into();
    }
}

pub(super) fn set_namespace(body: &mut Value, namespace: Option<&str>) {
    if let Some(metadata) = body["metadata"].as_object_mut() {
        match namespace {
            Some(namespace) => metadata.insert("namespace".to_owned(), namespace.into()),
            None => metadata.remove("namespace"),
        };
    }
}

/// Why an object was not applied or pruned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReconcileError {
    /// The API does not answer.
    Outage(String),
    /// May resolve itself, as when a CRD is not established yet or a webhook's Pod is starting.
    Transient(String),
    /// The object is being deleted.
    Finalizing(String),
    /// Persists until the manifest or the object changes.
    Permanent(String),
}

impl From<ApiError> for ReconcileError {
    fn from(error: ApiError) -> Self {
        let text = error.to_string();
        match error.code() {
            None if matches!(error, ApiError::Unreachable(_)) => Self::Outage(text),
            None | Some(400 | 405 | 413 | 415 | 422) => Self::Permanent(text),
            // How server-side apply reports an unknown field or a value of the wrong type.
            Some(500) if text.contains("failed to create typed patch object") => {
                Self::Permanent(text)
            }
            Some(_) => Self::Transient(text),
        }
    }
}

impl ReconcileError {
    pub(super) fn has_failed(&self, lasted_ms: u64) -> bool {
        match self {
            Self::Outage(_) => false,
            Self::Transient(_) => lasted_ms >= GRACE_MS,
            Self::Finalizing(_) => lasted_ms >= FINALIZERS_MS,
            Self::Permanent(_) => true,
        }
    }

    /// One bounded line, without the values that the API server quotes of a Secret.
    pub(super) fn detail(&self, object: &ObjectRef) -> String {
        let (Self::Outage(text)
        | Self::Transient(text)
        | Self::Finalizing(text)
        | Self::Permanent(text)) = self;
        let mut text = text.as_str();
        if object.kind == "Secret" {
            for quote in [", got ", ", error found in "] {
                text = text.split_once(quote).map_or(text, |(before, _)| before);
            }
        }
        let chars: Vec<char> = text
            .chars()
            .map(|c| if c.is_control() { ' ' } else { c })
            .collect();
        if chars.len() <= DETAIL_CHARS_MAX {
            return chars.into_iter().collect();
        }
        // Keep the tail, which has the cause, such as "field is immutable".
        let (head, tail) = (
            &chars[..DETAIL_CHARS_MAX / 2],
            &chars[chars.len() - DETAIL_CHARS_MAX / 2..],
        );
        head.iter().chain(&['…']).chain(tail).collect()
    }
}
