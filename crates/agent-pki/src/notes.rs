//! Writes the notes of the cluster state.

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_model::command::{Command, SealedSecret};
use khactl_model::state::Note;
use khactl_pki::SealingKey;

use super::issue;

/// A secret without sealed content would be deleted, so a note seals its own name.
pub fn seal<T: Note>(
    sealing: &SealingKey,
    cluster_id: &str,
    note: &T,
) -> Result<SealedSecret, AgentError> {
    Ok(SealedSecret {
        public_pem: note.to_json(),
        ..issue::seal(sealing, cluster_id, &T::secret_name(), T::NAME.as_bytes())?
    })
}

/// The log entry that stores `note`.
pub fn entry(cluster: &Cluster, note: &impl Note) -> Result<Command, AgentError> {
    seal(&cluster.sealing(), &cluster.record.cluster_id, note).map(Command::SetSecret)
}
