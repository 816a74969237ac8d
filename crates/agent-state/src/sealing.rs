//! The sealing keys on this host. A rotation adds one, and the cluster state determines which is active.

use arc_swap::ArcSwap;
use khactl_model::state::ClusterState;
use khactl_pki::SealingKey;
use std::sync::Arc;
use tokio::sync::Mutex;

use crate::error::AgentError;
use crate::local_store::LocalStore;

#[derive(Debug)]
pub struct SealingKeys {
    known: ArcSwap<SealingKey>,
    adding: Mutex<()>,
}

impl SealingKeys {
    pub fn new(known: SealingKey) -> Self {
        Self {
            known: ArcSwap::from_pointee(known),
            adding: Mutex::default(),
        }
    }

    /// All keys, with the active one chosen by `state`.
    pub fn of(&self, state: &ClusterState) -> SealingKey {
        self.known.load().activate(state.sealing_fingerprint())
    }

    /// Adds a key. It is on the disk before anything can use it.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn add(&self, store: &LocalStore, key: &[u8; 32]) -> Result<(), AgentError> {
        let _one = self.adding.lock().await;
        let all = self.known.load().with(key);
        store.save_sealing_keys(&all).await?;
        self.known.store(Arc::new(all));
        Ok(())
    }
}
