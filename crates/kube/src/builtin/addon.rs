//! The interface between an add-on's module and the code that stores, surveys and checks it.

use futures::future::{BoxFuture, LocalBoxFuture};
use khactl_model::manifests::Manifests;
use khactl_model::spec::{ClusterSpec, KubernetesVersion};
use khactl_model::status::Problem;
use serde_json::{Value, json};

use super::workload::image_of;
use crate::check::{Outcome, Pod, Session};
use crate::node::Node;
use crate::{Api, ApiError};

/// One add-on. While it is off its sets are empty, so pruning removes its objects.
pub struct Addon {
    /// The name of its section in `spec.addons`. The section's `enabled`, `image`, `resources`,
    /// `tolerations` and `nodeSelector` have the same effect for every add-on.
    pub(super) field: &'static str,
    /// The name of its manifest set.
    pub set: &'static str,
    /// Its image, unless the section names one.
    pub(super) image: fn(Inputs<'_>, KubernetesVersion) -> Option<String>,
    /// The objects of `set`. Any change of a Pod template restarts Pods in every cluster.
    pub(super) objects: fn(&Draft<'_>) -> Option<Vec<Value>>,
    /// An image that only the add-on's own Pods start.
    pub(super) helper_image: fn(&ClusterSpec) -> Option<String>,
    /// The name of a second set, and the object that it has only with [`Scope::Full`].
    pub(super) gated: Option<GatedSet>,
    /// Whether its objects depend on [`Inputs::nodes`].
    pub counts_nodes: bool,
    pub observer: Option<Observer>,
    pub health: Option<Health>,
    pub check: Option<Check>,
    /// The notes for a change of the spec that turns it on or off.
    pub(super) note_when_added: Option<&'static str>,
    pub(super) note_when_removed: Option<&'static str>,
}

type GatedSet = (&'static str, fn() -> Value);
type Answer<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// Decides from the cluster's objects how much of the add-on is installed. It also runs while the
/// add-on is off. While it fails, the add-on's sets stay as they are.
pub struct Observer {
    /// What the status calls the task if it keeps failing.
    pub task: &'static str,
    pub run: for<'a> fn(&'a Api, &'a ClusterSpec, &'a Manifests) -> Answer<'a, Decision>,
}

/// The result of an [`Observer`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    pub scope: Scope,
    pub advisory: Option<Problem>,
}

/// How much of an enabled add-on is installed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scope {
    Nothing,
    /// Its Pods run, but it does not claim a cluster-wide role, such as an API or a default.
    Partial,
    #[default]
    Full,
}

/// Finds problems other than failing rollouts, which are reported for every set. It also runs
/// while the add-on is off. The status shows what two surveys in a row have found.
pub struct Health {
    /// The name under which the leader records its findings.
    pub key: &'static str,
    /// What the status calls the task if it keeps failing.
    pub task: &'static str,
    /// Below this feature level the findings are advisories, so that an upgrade raises no alert.
    pub alerts_from_level: u32,
    pub run: for<'a> fn(Survey<'a>) -> Answer<'a, Vec<Problem>>,
}

/// What a [`Health`] examines.
#[derive(Clone, Copy)]
pub struct Survey<'a> {
    pub api: &'a Api,
    pub spec: &'a ClusterSpec,
    pub nodes: &'a [Node],
    /// Unix time.
    pub now_s: i64,
}

/// The add-on's part of `khactl check`. It also runs while the add-on is off.
pub struct Check {
    pub name: &'static str,
    /// It is skipped if one of these checks has failed.
    pub needs: &'static [&'static str],
    /// Gets the Pods that run, and then those of them in which exec works. Neither list is empty.
    pub run: for<'a> fn(&'a Session, &'a [Pod], &'a [Pod]) -> LocalBoxFuture<'a, Outcome>,
}

/// What an add-on is rendered from.
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    /// The active spec.
    pub spec: &'a ClusterSpec,
    /// The Nodes that Pods can be spread over: see [`Node::counts_for_spread`].
    pub nodes: usize,
    /// The objects that the add-on's set has now.
    pub stored: &'a [Value],
    /// The images of each node bundle.
    pub bundles: &'a [Vec<&'a str>],
    pub scope: Scope,
    /// Whether the image of `stored` stays. The other settings still follow the spec.
    pub keeps_image: bool,
}

impl<'a> Inputs<'a> {
    /// For a new cluster without Nodes.
    pub fn new(spec: &'a ClusterSpec) -> Self {
        Self {
            spec,
            nodes: 0,
            stored: &[],
            bundles: &[],
            scope: Scope::Full,
            keeps_image: false,
        }
    }
}

/// An add-on that is to be installed, with what has been resolved for it.
pub struct Draft<'a> {
    pub(super) inputs: Inputs<'a>,
    pub(super) version: KubernetesVersion,
    pub(super) image: String,
    /// The add-on's section of the spec.
    pub(super) section: Value,
}

impl Addon {
    /// The values for the parts that an add-on does not have.
    pub(super) const PLAIN: Self = Self {
        field: "",
        set: "",
        image: |_, _| None,
        objects: |_| None,
        helper_image: |_| None,
        gated: None,
        counts_nodes: false,
        observer: None,
        health: None,
        check: None,
        note_when_added: None,
        note_when_removed: None,
    };

    /// Whether its section is present and enabled.
    pub fn is_enabled(&self, spec: &ClusterSpec) -> bool {
        self.section(spec)["enabled"] == true
    }

    /// The name and the objects of each of its sets, in the order in which to store them.
    pub fn sets(&self, inputs: Inputs<'_>) -> Vec<(&'static str, Vec<Value>)> {
        let objects = self.draft(inputs).and_then(|draft| (self.objects)(&draft));
        let is_full = objects.is_some() && inputs.scope == Scope::Full;
        let gated = self
            .gated
            .map(|(name, object)| (name, Vec::from_iter(is_full.then(object))));
        let own = (self.set, objects.unwrap_or_default());
        gated.into_iter().chain([own]).collect()
    }

    /// Whether its Pods would get another image than the stored one.
    pub fn changes_image(&self, inputs: Inputs<'_>) -> bool {
        let images = image_of(inputs.stored).zip(self.draft(inputs));
        images.is_some_and(|(present, draft)| present != draft.image)
    }

    pub(super) fn image_for(&self, inputs: Inputs<'_>) -> Option<String> {
        let version = inputs.spec.control_plane.kubernetes_version?;
        let section = self.section(inputs.spec);
        let kept = image_of(inputs.stored).filter(|_| inputs.keeps_image);
        let named = kept.or(section["image"].as_str()).map(str::to_owned);
        named.or_else(|| (self.image)(inputs, version))
    }

    fn draft<'a>(&self, inputs: Inputs<'a>) -> Option<Draft<'a>> {
        let draft = Draft {
            inputs,
            version: inputs.spec.control_plane.kubernetes_version?,
            image: self.image_for(inputs)?,
            section: self.section(inputs.spec),
        };
        (self.is_enabled(inputs.spec) && inputs.scope != Scope::Nothing).then_some(draft)
    }

    fn section(&self, spec: &ClusterSpec) -> Value {
        json!(spec.addons)[self.field].take()
    }
}
