//! What this agent remembers of the Kubernetes API: its client, and what its loops last saw there.

use khactl_kube::Api;
use khactl_model::manifests::ObjectStatus;
use khactl_model::status::Problem;
use std::collections::BTreeMap;
use tokio::sync::{Mutex, watch};

/// A part of the running member.
#[derive(Debug, Default)]
pub struct Workloads {
    /// With the time at which its certificate was signed, in seconds since the Unix epoch, and the revision of the keys.
    pub client: Mutex<Option<(i64, u64, Api)>>,
    /// Empty unless this host leads.
    pub leader: watch::Sender<WorkloadView>,
    /// The Services that this host's API server cannot reach.
    pub host_problems: watch::Sender<Vec<Problem>>,
}

/// What the leader last saw.
#[derive(Debug, Default)]
pub struct WorkloadView {
    /// Each set's revision and objects, also of the sets that were deleted last.
    pub sets: BTreeMap<String, (u64, Vec<ObjectStatus>)>,
    /// By the loop that found them.
    pub problems: BTreeMap<&'static str, Vec<Problem>>,
    /// By the loop that found them.
    pub advisories: BTreeMap<&'static str, Vec<Problem>>,
}
