//! Small facts that a fix must record at every feature level. Each is JSON in the public part of a secret, because every released
//! version replicates those, and keeps them through a key rotation and a restore on a clean host.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ClusterState;

/// Begins the name of each note's secret.
pub const NOTE_SECRET: &str = "note/";

/// Its default value stands for a missing note.
pub trait Note: Serialize + DeserializeOwned + Default {
    const NAME: &str;

    fn secret_name() -> String {
        format!("{NOTE_SECRET}{}", Self::NAME)
    }

    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a note has only text keys")
    }
}

impl ClusterState {
    pub fn note<T: Note>(&self) -> T {
        let secret = self.secrets.get(&T::secret_name());
        let note = secret.and_then(|secret| serde_json::from_str(&secret.public_pem).ok());
        note.unwrap_or_default()
    }
}
