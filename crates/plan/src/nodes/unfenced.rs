//! Keeps a removal from running a stateful Pod twice.
//!
//! Kubernetes replaces the Pods of a Node that no longer exists. So a host that may still run
//! stateful Pods is removed only by force, and is then *unfenced*: it is locked out, but its Node
//! and those Pods stay until the operator states that it is off.

use khactl_errors::codes;
use khactl_model::state::{ClusterState, NOTE_SECRET, Refused};

/// Each unfenced host has a note, and the cluster state has room for only 64 secrets and notes.
const UNFENCED_MAX: usize = 16;
const NOTE: &str = "unfenced/";

/// A removal writes this note before it deletes the record. Each host has its own, so that
/// concurrent removals cannot overwrite each other's.
pub fn note_name(name: &str) -> String {
    format!("{NOTE_SECRET}{NOTE}{name}")
}

/// The note has no effect unless the host has been removed.
pub fn is_unfenced(state: &ClusterState, name: &str) -> bool {
    state.nodes.removed.contains(name) && state.secrets.contains_key(&note_name(name))
}

pub fn names(state: &ClusterState) -> impl Iterator<Item = &String> {
    let removed = state.nodes.removed.iter();
    removed.filter(|name| is_unfenced(state, name))
}

/// What a host that is neither fenced nor stopped may still run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Risk {
    /// These stateful Pods, as text for the operator.
    Pods(String),
    /// Pods that the restored data lacks.
    Restored,
    /// The Kubernetes API does not answer.
    Unknown,
}

impl Risk {
    /// `pods` is the API's list of stateful Pods. `has_reported` says that the host has been in
    /// contact since the last restore, so that the list is complete.
    pub fn of(state: &ClusterState, pods: Option<String>, has_reported: bool) -> Option<Self> {
        match pods {
            Some(pods) if !pods.is_empty() => Some(Self::Pods(pods)),
            _ if state.nodes.fencing.restore.is_some() && !has_reported => Some(Self::Restored),
            Some(_) => None,
            None => Some(Self::Unknown),
        }
    }

    pub fn describe(&self, name: &str) -> String {
        match self {
            Self::Pods(pods) => format!("{name} may still run these stateful Pods: {pods}"),
            Self::Restored => {
                format!("{name} may still run stateful Pods from before the restore or recovery")
            }
            Self::Unknown => format!("the API does not tell whether {name} has stateful Pods"),
        }
    }

    /// Whether the removal may go on, and leave the host unfenced. The replacement of a lost member
    /// must not depend on the Kubernetes API, so an unknown risk needs no `force`.
    pub fn check(&self, state: &ClusterState, name: &str, force: bool) -> Result<(), Refused> {
        let way = format!("power {name} off, and run `khactl remove {name} --powered-off`");
        let advice = if !force && *self != Self::Unknown {
            format!("{way}; or add `--force` to lock it out now, and leave those Pods unreplaced")
        } else if names(state).count() >= UNFENCED_MAX {
            format!("{way}; or do that for one of the removed hosts that `khactl status` names")
        } else {
            return Ok(());
        };
        Err(Refused {
            code: codes::REMOVAL_NEEDS_FENCE,
            wrong: self.describe(name),
            advice,
        })
    }
}

/// How the operator ends the wait.
pub fn release_advice(name: &str) -> String {
    format!("power {name} off or reset it, and then run `khactl remove {name} --powered-off`")
}

/// Refuses the name of an unfenced host. A new kubelet would start the Pods of its Node.
pub fn check_name(state: &ClusterState, name: &str) -> Result<(), Refused> {
    if !is_unfenced(state, name) {
        return Ok(());
    }
    Err(Refused {
        code: codes::REMOVED_UNFENCED,
        wrong: format!("the removed host {name} may still run stateful Pods"),
        advice: release_advice(name),
    })
}
