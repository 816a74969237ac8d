//! Builds the redactor for logs. Operators may read logs, but not the files and manifests that a component may quote in them.

use std::sync::{Arc, PoisonError};

use khactl_agent_state::manifests;
use khactl_agent_state::member::Member;
use khactl_kube::manifest::for_each_object;
use khactl_model::spec::FILE_SECRET;
use khactl_plan::redact::Redactor;

/// Knows the values of the spec, of its files and of the manifest sets.
pub fn for_logs(member: &Member) -> Arc<Redactor> {
    // Unpacking large sets takes seconds, for which Raft's tasks must not wait.
    tokio::task::block_in_place(|| cached_or_built(member))
}

fn cached_or_built(member: &Member) -> Arc<Redactor> {
    let state = member.cluster.state();
    let sets = &state.manifests.sets;
    let revisions = state.specs.iter().map(|spec| spec.revision);
    let revisions: Vec<u64> = revisions
        .chain(sets.values().map(|set| set.revision))
        .collect();
    let cache = &member.monitoring.log_redactor;
    let mut cached = cache.lock().unwrap_or_else(PoisonError::into_inner);
    if cached.0 != revisions {
        let mut redactor = Redactor::of(&state);
        let sealing = member.cluster.sealing();
        for (name, secret) in &state.secrets {
            if name.starts_with(FILE_SECRET)
                && let Ok(content) =
                    sealing.unseal(&member.cluster.record.cluster_id, name, &secret.sealed)
            {
                redactor.add_file(&String::from_utf8_lossy(&content));
            }
        }
        for (name, set) in sets {
            if let Ok(package) = manifests::open(&member.cluster, name, set) {
                // What cannot be read has not been applied either, so no log quotes it.
                let _ = for_each_object(package, |object| redactor.add_object(object));
            }
        }
        *cached = (revisions, Arc::new(redactor));
    }
    Arc::clone(&cached.1)
}
