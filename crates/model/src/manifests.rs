//! Sets of Kubernetes objects that the leader keeps applied: how they are stored, changed and reported.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The names of the sets that khactl renders itself begin with this.
pub const RESERVED_PREFIX: &str = "khactl-";
/// The part of a payload that one log entry carries, in bytes.
pub const CHUNK_BYTES: usize = 256 * 1024;
/// One set, compressed, in bytes.
pub const SET_BYTES_MAX: usize = 8 << 20;
/// All sets together, compressed, in bytes.
pub const TOTAL_BYTES_MAX: usize = 16 << 20;
/// The objects of one set. Their names travel in one log entry.
pub const OBJECTS_MAX: usize = 2_000;
/// The sets of one cluster.
pub const SETS_MAX: usize = 100;

/// Names one object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectRef {
    /// `apps/v1`
    pub api_version: String,
    /// `Deployment`
    pub kind: String,
    /// As in the manifest. Empty means `default` for a namespaced kind.
    pub namespace: String,
    pub name: String,
}

impl ObjectRef {
    /// The API group; empty for the core group.
    pub fn group(&self) -> &str {
        self.api_version
            .split_once('/')
            .map_or("", |(group, _)| group)
    }

    /// The namespace that it is in, if its kind is namespaced.
    pub fn effective_namespace(&self) -> &str {
        match self.namespace.as_str() {
            "" => "default",
            namespace => namespace,
        }
    }

    /// Equal for two references to one object, whatever their API versions.
    pub fn identity(&self) -> [&str; 4] {
        [
            &self.name,
            self.effective_namespace(),
            &self.kind,
            self.group(),
        ]
    }
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(f, "{} {}", self.kind, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

/// Base64 of the sealed, compressed objects, or a part of that text. Copies of the cluster state share it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Payload(Arc<str>);

impl Payload {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The number of bytes that the text encodes.
    pub fn bytes(&self) -> usize {
        self.0.len() / 4 * 3
    }
}

impl From<&str> for Payload {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} characters)", self.0.len())
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|text| Self(text.into()))
    }
}

/// A named set of objects. One without objects is being deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestSet {
    /// Grows with every change. All sets draw from one counter, so a deleted set's number is never reused.
    pub revision: u64,
    /// The objects as JSON lines, in the order of `objects`.
    pub payload: Payload,
    /// The objects in the order in which they are applied.
    pub objects: Vec<ObjectRef>,
    /// Objects of earlier revisions whose removal is not confirmed yet.
    pub retired: Vec<ObjectRef>,
    /// Retired Namespaces, CustomResourceDefinitions and volumes are deleted too.
    pub prune_protected: bool,
    /// The set is neither applied nor pruned.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// The chunks of a payload that is not active yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// When its newest chunk was proposed, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// In order.
    pub chunks: Vec<Payload>,
}

/// The manifests in the cluster state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifests {
    /// By name.
    pub sets: BTreeMap<String, ManifestSet>,
    /// By the id that the proposer chose.
    pub uploads: BTreeMap<String, Upload>,
    /// The newest revision of any set.
    pub revision: u64,
}

impl Manifests {
    /// Whether nothing was ever stored.
    pub fn is_unused(&self) -> bool {
        self.revision == 0 && self.uploads.is_empty()
    }

    /// Every desired object with the name of its set.
    pub fn desired(&self) -> impl Iterator<Item = (&str, &ObjectRef)> {
        self.sets.iter().flat_map(|(name, set)| {
            set.objects
                .iter()
                .map(move |object| (name.as_str(), object))
        })
    }
}

/// A change of the manifests. Each may be applied twice in a row without harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ManifestCommand {
    /// Stores one chunk of an upload.
    Stage {
        /// The upload's id.
        upload: String,
        /// Counts from 0.
        index: u32,
        chunk: Payload,
    },
    /// Makes an upload the content of a set. Returns the set's revision.
    Activate(Activate),
    /// Drops retired objects that are gone or released, and a deleted set with its last one.
    Forget {
        /// The set.
        name: String,
        /// The revision that was pruned. Nothing is dropped if the set has changed since.
        revision: u64,
        objects: Vec<ObjectRef>,
    },
    /// Pauses or resumes a set. Returns its revision, which is a new one if this changes anything.
    SetPaused { name: String, paused: bool },
    /// Drops a set with its retired objects, and leaves every object in the cluster. Returns the set's last revision.
    Release { name: String },
}

/// See [`ManifestCommand::Activate`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Activate {
    /// The set.
    pub name: String,
    /// The upload's id.
    pub upload: String,
    /// The number of staged chunks.
    pub chunks: u32,
    /// The end of the payload. A small set needs no other entry.
    pub last_chunk: Payload,
    /// The objects in the payload; none deletes the set.
    pub objects: Vec<ObjectRef>,
    /// Objects to prune besides those that the set loses, when a stored set is restored.
    pub retired: Vec<ObjectRef>,
    /// See [`ManifestSet::prune_protected`].
    pub prune_protected: bool,
    /// Refused unless the set has this revision; 0: any.
    pub based_on: u64,
}

/// The result of applying or pruning an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectState {
    /// It is as the set declares it.
    Applied,
    /// Not tried yet, or failed with an error that may be transient.
    Pending,
    /// The API server rejects it. It is still retried.
    Failed,
    /// khactl leaves it as it is: an add-on's object that khactl did not create, or a Helm hook.
    Kept,
    /// It has left the set, and its deletion is not confirmed yet.
    Pruning,
    /// It has left the set and is deleted.
    Pruned,
    /// It has left the set and stays in the cluster.
    Released,
}

impl ObjectState {
    /// Its name in the output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Pending => "pending",
            Self::Failed => "failed",
            Self::Kept => "kept",
            Self::Pruning => "pruning",
            Self::Pruned => "pruned",
            Self::Released => "released",
        }
    }

    /// Whether the outcome is still open.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Pending | Self::Pruning)
    }
}

/// An object in `khactl manifests list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectStatus {
    #[serde(flatten)]
    pub object: ObjectRef,
    pub state: ObjectState,
    /// Why; empty if there is nothing to explain. It may quote the manifest, so it is for admins only.
    pub detail: String,
    /// The same in khactl's own words, for every role.
    #[serde(default)]
    pub reason: String,
    /// What to do about an error.
    #[serde(default)]
    pub advice: String,
    /// Empty for a cluster-scoped or unknown kind.
    #[serde(default)]
    pub effective_namespace: String,
    /// Its namespace or kind does not exist, and the set does not provide it.
    #[serde(default)]
    pub blocked: bool,
    /// Another field manager keeps changing one of its fields.
    #[serde(default)]
    pub contested: bool,
}

/// A set in `khactl manifests list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetStatus {
    pub name: String,
    pub revision: u64,
    /// `applied`, `pending`, `failed`, `deleting` or `deleted`.
    pub state: String,
    /// It is neither applied nor pruned, so its objects are pending.
    #[serde(default)]
    pub paused: bool,
    /// Why the set cannot work yet and what to do, one cause per line; empty if nothing blocks it.
    #[serde(default)]
    pub blocked: String,
    /// Its compressed size.
    pub bytes: usize,
    /// The number of objects that it declares.
    pub desired: usize,
    /// How many of them are applied.
    pub applied: usize,
    /// Its objects, and those that this revision removed. Empty in a list of all sets.
    pub objects: Vec<ObjectStatus>,
}
