//! Keeps one set applied: creates its objects, repairs drift and prunes what has left it.
//!
//! The reconciler's memory is only a cache. Ownership is recorded on the objects, and the objects to prune in the cluster state, so a
//! new leader needs no handover.

mod decide;
mod discovery;
mod prune;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use khactl_model::manifests::{
    ManifestSet, Manifests, ObjectRef, ObjectState, ObjectStatus, RESERVED_PREFIX,
};
use serde_json::Value;

use crate::manifest::Lines;
use crate::{Api, ApiError};
use decide::{Live, ReconcileError};
use discovery::Discovery;

pub(crate) use decide::is_protected;

/// The annotation that names the set which manages an object.
pub const SET: &str = "khactl.io/set";
/// The annotation on objects that khactl created. No other object is ever deleted.
pub const CREATED: &str = "khactl.io/created";

/// The inputs to one pass.
pub struct Pass<'a> {
    pub api: &'a Api,
    /// Every set.
    pub manifests: &'a Manifests,
    /// The name of the set to reconcile.
    pub name: &'a str,
    pub set: &'a ManifestSet,
    /// Unseals its payload. Called only if an object has to be applied.
    pub open: &'a (dyn Fn() -> Result<Vec<u8>, String> + Sync),
    /// `spec.addons.takeOver`
    pub take_over: bool,
    /// Check the applied objects for drift too, instead of only retrying the others.
    pub check_drift: bool,
    /// A monotonic time in milliseconds.
    pub now_ms: u64,
}

/// The last reconcile result of one object.
#[derive(Debug, Clone)]
struct Record {
    state: ObjectState,
    detail: String,
    /// Its `resourceVersion` after it was applied. While that stays the same, nothing has drifted.
    version: Option<String>,
    /// Since when it has been failing.
    failing_since_ms: Option<u64>,
}

impl Record {
    fn new(state: ObjectState, detail: &str) -> Self {
        Self {
            state,
            detail: detail.to_owned(),
            version: None,
            failing_since_ms: None,
        }
    }
}

/// The progress of one set. A pass may be cancelled at any point.
#[derive(Debug, Default)]
pub struct Reconciler {
    revision: u64,
    records: BTreeMap<ObjectRef, Record>,
    /// The UIDs of the objects that khactl created: `kubectl replace` drops annotations.
    created: BTreeMap<ObjectRef, String>,
}

impl Reconciler {
    /// Applies and prunes. One object's failure does not stop the others. Returns the retired objects that can be forgotten.
    pub async fn pass(&mut self, pass: &Pass<'_>) -> Vec<ObjectRef> {
        if self.revision != pass.set.revision {
            self.revision = pass.set.revision;
            self.records.clear();
            self.created
                .retain(|object, _| pass.set.objects.contains(object));
        }
        let mut discovery = Discovery::default();
        let mut lines = None;
        for (index, object) in pass.set.objects.iter().enumerate() {
            let state = self.records.get(object).map(|record| record.state);
            if !pass.check_drift && matches!(state, Some(ObjectState::Applied | ObjectState::Kept))
            {
                continue;
            }
            let outcome = self.apply(pass, &mut discovery, &mut lines, index).await;
            self.record_outcome(object, outcome, ObjectState::Pending, pass.now_ms);
        }
        // A mistyped kind or namespace makes a new object that cannot be applied, and retires the one that was meant.
        let unapplied = pass.set.objects.iter().find(|object| {
            !matches!(
                self.records[*object].state,
                ObjectState::Applied | ObjectState::Kept
            )
        });
        let mut done = Vec::new();
        for object in pass.set.retired.iter().rev() {
            let known = self.records.get(object).map(|record| record.state);
            if !matches!(known, Some(ObjectState::Pruned | ObjectState::Released)) {
                // These two hold no data, and may be why the other object is rejected.
                let may_block = matches!(
                    object.group(),
                    "admissionregistration.k8s.io" | "apiregistration.k8s.io"
                );
                let outcome = match unapplied.filter(|_| !may_block) {
                    Some(other) => Ok(Record::new(
                        ObjectState::Pruning,
                        &format!("waits until {other} is applied"),
                    )),
                    None => prune::prune(pass, &mut discovery, object).await,
                };
                self.record_outcome(object, outcome, ObjectState::Pruning, pass.now_ms);
            }
            if matches!(
                self.records[object].state,
                ObjectState::Pruned | ObjectState::Released
            ) {
                done.push(object.clone());
            }
        }
        done
    }

    /// The set's objects in their order, then those that this revision has removed.
    pub fn report(&self, set: &ManifestSet) -> Vec<ObjectStatus> {
        let none = BTreeMap::new();
        let mut records: BTreeMap<_, _> = if self.revision == set.revision {
            &self.records
        } else {
            &none
        }
        .iter()
        .collect();
        let status = |object: &ObjectRef, record: Option<&Record>, untried| ObjectStatus {
            object: object.clone(),
            state: record.map_or(untried, |record| record.state),
            detail: record
                .map(|record| record.detail.clone())
                .unwrap_or_default(),
        };
        let desired = set
            .objects
            .iter()
            .map(|object| (object, ObjectState::Pending));
        let retired = set
            .retired
            .iter()
            .map(|object| (object, ObjectState::Pruning));
        let mut report: Vec<_> = desired
            .chain(retired)
            .map(|(object, untried)| status(object, records.remove(object), untried))
            .collect();
        report.extend(
            records
                .into_iter()
                .map(|(object, record)| status(object, Some(record), record.state)),
        );
        report
    }

    fn record_outcome(
        &mut self,
        object: &ObjectRef,
        outcome: Result<Record, ReconcileError>,
        open: ObjectState,
        now_ms: u64,
    ) {
        let before = self.records.get(object);
        let record = match outcome {
            Ok(record) => record,
            // An API outage does not change an object's state.
            Err(ReconcileError::Outage(detail)) => before
                .cloned()
                .unwrap_or_else(|| Record::new(open, &detail)),
            Err(error) => {
                let since_ms = before
                    .and_then(|record| record.failing_since_ms)
                    .unwrap_or(now_ms);
                let failed = error.has_failed(now_ms.saturating_sub(since_ms));
                let state = if failed { ObjectState::Failed } else { open };
                Record {
                    failing_since_ms: Some(since_ms),
                    ..Record::new(state, &error.detail(object))
                }
            }
        };
        self.records.insert(object.clone(), record);
    }

    async fn apply(
        &mut self,
        pass: &Pass<'_>,
        discovery: &mut Discovery,
        lines: &mut Option<Lines>,
        index: usize,
    ) -> Result<Record, ReconcileError> {
        let object = &pass.set.objects[index];
        let resource = discovery
            .resource(pass.api, &object.api_version, &object.kind)
            .await?;
        let resource = resource.ok_or_else(|| {
            ReconcileError::Transient(format!(
                "the API serves no kind {} in {}; check the spelling, or install its CustomResourceDefinition",
                object.kind, object.api_version
            ))
        })?;
        let path = resource.path(object);
        let live: Option<Live> = pass.api.metadata(&path).await?;
        if let Some(live) = &live {
            if live.is_terminating() {
                return Err(ReconcileError::Finalizing(
                    "it is being deleted, and is created again afterwards".to_owned(),
                ));
            }
            let is_builtin = pass.name.starts_with(RESERVED_PREFIX);
            let ours = self.created.get(object) == Some(&live.metadata.uid);
            if decide::is_foreign(live, pass.name) && is_builtin && !ours && !pass.take_over {
                return Ok(Record::new(ObjectState::Kept, "khactl did not create it"));
            }
            let known = self.records.get(object);
            if let Some(known) = known
                .filter(|known| known.version.as_ref() == Some(&live.metadata.resource_version))
            {
                return Ok(known.clone());
            }
        }
        if !resource.namespaced {
            decide::check_sole_claim(pass.manifests, object)?;
        }
        let mut body = read(pass, lines, index)?;
        let created = live.as_ref().is_none_or(|live| {
            live.is_created() || self.created.get(object) == Some(&live.metadata.uid)
        });
        let autoscaled = match &live {
            Some(live) if body["spec"]["replicas"].is_number() => {
                is_autoscaled(pass.api, live, object).await?
            }
            _ => false,
        };
        decide::prepare(&mut body, pass.name, live.as_ref(), created, autoscaled);
        let namespace = resource.namespaced.then(|| object.effective_namespace());
        decide::set_namespace(&mut body, namespace);
        let applied: Live = pass.api.apply(&path, &body).await?;
        if created {
            self.created.insert(object.clone(), applied.metadata.uid);
        }
        let detail = if autoscaled {
            "an autoscaler sets its replicas"
        } else {
            ""
        };
        Ok(Record {
            // Deleting the autoscaler does not change the object's version.
            version: Some(applied.metadata.resource_version).filter(|_| !autoscaled),
            ..Record::new(ObjectState::Applied, detail)
        })
    }
}

fn read(pass: &Pass<'_>, lines: &mut Option<Lines>, index: usize) -> Result<Value, ReconcileError> {
    let unreadable =
        |why: String| ReconcileError::Permanent(format!("the stored set cannot be read: {why}"));
    let lines = if let Some(lines) = lines {
        lines
    } else {
        let compressed = (pass.open)().map_err(unreadable)?;
        lines.insert(Lines::new(compressed).map_err(|error| unreadable(error.to_string()))?)
    };
    let body = lines
        .object(index)
        .map_err(|error| unreadable(error.to_string()))?;
    body.ok_or_else(|| unreadable("it is truncated".to_owned()))
}

async fn is_autoscaled(api: &Api, live: &Live, object: &ObjectRef) -> Result<bool, ApiError> {
    if let Some(known) = live.scaled_by_autoscaler() {
        return Ok(known);
    }
    let namespace = object.effective_namespace();
    let path = format!("/apis/autoscaling/v1/namespaces/{namespace}/horizontalpodautoscalers");
    let autoscalers: Vec<Value> = match api.list(&path).await {
        // The API group can be switched off.
        Err(error) if error.code() == Some(404) => Vec::new(),
        listed => listed?,
    };
    Ok(autoscalers
        .iter()
        .any(|autoscaler| decide::targets(autoscaler, object)))
}
