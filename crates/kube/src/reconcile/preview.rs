//! Shows what a pass would do, through server-side dry runs. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use khactl_model::manifests::{ManifestSet, Manifests, ObjectRef};
use serde_json::Value;

use super::blockers::{Blockers, Outline};
use super::change::{Change, Step};
use super::decide::{self, Live};
use super::discovery::Discovery;
use super::failure::{Class, ReconcileError};
use super::{CREATED, Pass, SET, jobs, prune, read};
use crate::manifest::{Package, diff};
use crate::{Api, ApiError};

/// What would happen to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Create,
    Update,
    Unchanged,
    /// A Job is deleted and created again.
    Replace,
    Prune,
    Release,
    Skip,
    Rejected,
}

impl Action {
    /// Its name in the output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Unchanged => "unchanged",
            Self::Replace => "replace",
            Self::Prune => "prune",
            Self::Release => "release",
            Self::Skip => "skip",
            Self::Rejected => "rejected",
        }
    }
}

/// One object. It holds manifest text, Secrets included, so it is for admins only.
#[derive(Clone)]
pub struct ObjectPreview {
    pub object: ObjectRef,
    /// Empty for a cluster-scoped or unknown kind.
    pub effective_namespace: String,
    pub action: Action,
    /// Why; empty if there is nothing to explain.
    pub detail: String,
    /// What would change, if the caller has asked for it.
    pub diff: String,
    /// The object now, without its status, server-set metadata and khactl's annotations. Set for update, replace and prune.
    live: Option<Value>,
    /// The object afterwards, in the same form. Set for create, update and replace.
    result: Option<Value>,
}

impl ObjectPreview {
    /// Drops the two versions, which take many times the memory of their text.
    async fn condensed(mut self, with_diff: bool) -> Result<Self, ApiError> {
        let (live, result) = (self.live.take(), self.result.take());
        if with_diff {
            let mut object = self.object.clone();
            if !self.effective_namespace.is_empty() {
                object.namespace.clone_from(&self.effective_namespace);
            }
            // Comparing large definitions would hold up the runtime's thread.
            let compared = tokio::task::spawn_blocking(move || diff(&object, live, result)).await;
            self.diff = compared.map_err(|error| ApiError::Invalid(error.to_string()))?;
        }
        Ok(self)
    }
}

/// What storing a package would do.
#[derive(Clone, Default)]
pub struct Preview {
    /// The package's objects in their order, then those that would leave the set.
    pub objects: Vec<ObjectPreview>,
    /// Why the set cannot work yet, each with what to do.
    pub blockers: Vec<String>,
}

/// Previews `package` as the new content of the set `name`. `manifests` is the current state, and an empty package previews the
/// set's deletion. It fails only if the API does not answer.
pub async fn preview(
    api: &Api,
    manifests: &Manifests,
    name: &str,
    package: &Package,
    prune_protected: bool,
    with_diff: bool,
) -> Result<Preview, ApiError> {
    let set = ManifestSet {
        objects: package.objects.clone(),
        prune_protected,
        ..ManifestSet::default()
    };
    let mut manifests = manifests.clone();
    let old = manifests
        .sets
        .insert(name.to_owned(), set.clone())
        .unwrap_or_default();
    let pass = Pass {
        api,
        manifests: &manifests,
        name,
        set: &set,
        open: &|| Ok(package.bytes.clone()),
        take_over: false,
        check_drift: true,
        now_ms: 0,
    };
    let unreadable = |error: ReconcileError| ApiError::Invalid(error.reason);
    let outline = Outline::of(&pass).map_err(unreadable)?;
    let mut discovery = Discovery::default();
    let blockers = Blockers::find(&pass, &mut discovery, &outline, &set.objects).await?;
    let others = pass
        .manifests
        .desired()
        .filter(|(set, _)| *set != pass.name);
    let claimed: BTreeMap<_, _> = others.map(|(set, it)| (it.identity(), set)).collect();
    let (mut objects, mut lines) = (Vec::new(), None);
    for (index, object) in set.objects.iter().enumerate() {
        let outcome = if let Some(reason) = outline.skipped.get(object) {
            Ok(entry(object, Action::Skip, reason))
        } else if let Some(other) = claimed.get(&object.identity()) {
            let reason = format!("it belongs to the set {other}");
            Ok(entry(object, Action::Rejected, &reason))
        } else {
            let body = read(&pass, &mut lines, index).map_err(unreadable)?;
            desired(&pass, &mut discovery, object, body).await
        };
        let mut found = complete(object, outcome, &discovery)?;
        if let Some(blocker) = blockers.objects.get(object) {
            found.detail.clone_from(&blocker.reason);
        }
        objects.push(found.condensed(with_diff).await?);
    }
    let declared: BTreeSet<_> = set.objects.iter().map(ObjectRef::identity).collect();
    for object in [old.objects, old.retired].concat() {
        if !declared.contains(&object.identity()) {
            let outcome = retired(&pass, &mut discovery, &object).await;
            let found = complete(&object, outcome, &discovery)?;
            objects.push(found.condensed(with_diff).await?);
        }
    }
    let blockers: BTreeSet<_> = blockers
        .objects
        .values()
        .map(|blocker| format!("{}; {}", blocker.reason, blocker.advice))
        .collect();
    Ok(Preview {
        objects,
        blockers: blockers.into_iter().collect(),
    })
}

fn entry(object: &ObjectRef, action: Action, detail: &str) -> ObjectPreview {
    ObjectPreview {
        object: object.clone(),
        effective_namespace: String::new(),
        action,
        detail: detail.to_owned(),
        diff: String::new(),
        live: None,
        result: None,
    }
}

fn complete(
    object: &ObjectRef,
    outcome: Result<ObjectPreview, ReconcileError>,
    discovery: &Discovery,
) -> Result<ObjectPreview, ApiError> {
    let mut found = match outcome {
        Ok(found) => found,
        Err(error) if error.class == Class::Outage => {
            return Err(ApiError::Unreachable(format!(
                "the request for {object} failed"
            )));
        }
        Err(error) => entry(object, Action::Rejected, &error.detail(object)),
    };
    if discovery.is_namespaced(object) {
        object
            .effective_namespace()
            .clone_into(&mut found.effective_namespace);
    }
    Ok(found)
}

async fn desired(
    pass: &Pass<'_>,
    discovery: &mut Discovery,
    object: &ObjectRef,
    body: Value,
) -> Result<ObjectPreview, ReconcileError> {
    let unvalidated = |body: Value| ObjectPreview {
        result: Some(comparable(body)),
        ..entry(
            object,
            Action::Create,
            "not validated, because its namespace or kind does not exist yet",
        )
    };
    let Some(resource) = discovery
        .resource(pass.api, &object.api_version, &object.kind)
        .await?
    else {
        return Ok(unvalidated(body));
    };
    let path = resource.path(object);
    let live: Option<Live> = pass.api.metadata(&path).await?;
    let created = live.as_ref().is_none_or(Live::is_created);
    let planned = Change::plan(
        pass,
        &resource,
        object,
        body.clone(),
        live.as_ref(),
        created,
    )
    .await;
    let (action, result, detail) = match planned {
        Ok(None) => return Ok(entry(object, Action::Unchanged, jobs::HAS_RUN)),
        Ok(Some(change)) if change.step == Step::Replace => {
            (Action::Replace, change.body, String::new())
        }
        Ok(Some(change)) => match pass.api.dry_run(&path, &change.body).await {
            Ok(result) if live.is_some() => (Action::Update, result, String::new()),
            Ok(result) => (Action::Create, result, String::new()),
            Err(error) if error.code() == Some(404) => return Ok(unvalidated(change.body)),
            Err(error) => return Err(error.into()),
        },
        Err(error) if error.class == Class::Waiting => (Action::Replace, body, error.reason),
        Err(error) => return Err(error),
    };
    let live = pass.api.find(&path).await?.map(comparable);
    let result = Some(comparable(result));
    if action == Action::Update && live == result {
        return Ok(entry(object, Action::Unchanged, ""));
    }
    Ok(ObjectPreview {
        live,
        result,
        ..entry(object, action, &detail)
    })
}

async fn retired(
    pass: &Pass<'_>,
    discovery: &mut Discovery,
    object: &ObjectRef,
) -> Result<ObjectPreview, ReconcileError> {
    let gone = Ok(entry(object, Action::Prune, "it is already gone"));
    let Some(resource) = discovery.any_version(pass.api, object).await? else {
        return gone;
    };
    let path = resource.path(object);
    let Some(live) = pass.api.metadata::<Live>(&path).await? else {
        return gone;
    };
    if let Some(set) = prune::still_desired(pass, discovery, object, &live).await? {
        return Ok(entry(
            object,
            Action::Release,
            &format!("the set {set} still declares it"),
        ));
    }
    if let Some(reason) = decide::reason_to_keep(&live, object, pass.name, pass.set.prune_protected)
    {
        return Ok(entry(object, Action::Release, reason));
    }
    let live = pass.api.find(&path).await?.map(comparable);
    Ok(ObjectPreview {
        live,
        ..entry(object, Action::Prune, "")
    })
}

/// Removes what changes without a change to the manifest, and kubectl's copy of the object.
fn comparable(mut object: Value) -> Value {
    let remove = |object: &mut Value, pointer: &str, names: &[&str]| {
        if let Some(Value::Object(fields)) = object.pointer_mut(pointer) {
            fields.retain(|name, _| !names.contains(&name.as_str()));
        }
    };
    remove(&mut object, "", &["status"]);
    remove(
        &mut object,
        "/metadata",
        &[
            "creationTimestamp",
            "generation",
            "managedFields",
            "resourceVersion",
            "selfLink",
            "uid",
        ],
    );
    remove(
        &mut object,
        "/metadata/annotations",
        &[SET, CREATED, jobs::DIGEST, crate::manifest::LAST_APPLIED],
    );
    if object["metadata"]["annotations"]
        .as_object()
        .is_some_and(serde_json::Map::is_empty)
    {
        remove(&mut object, "/metadata", &["annotations"]);
    }
    object
}
