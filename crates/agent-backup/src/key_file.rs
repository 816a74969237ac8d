//! Keeps this host's key file for the built-in backup. A reset deletes the sealing key, but not
//! that file.

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_backup::key_file::{self, KEY_DIRECTORY};
use khactl_host::files::{self, Attributes};
use khactl_model::state::Role;
use zeroize::Zeroizing;

const CONTEXT: &str = "keep the key file of the backups";
const BYTES_MAX: u64 = 1 << 20;

async fn stored(cluster: &Cluster) -> Result<Zeroizing<String>, AgentError> {
    let path = key_file::path(&cluster.config.data_dir, &cluster.record.cluster_id);
    let read = files::read(path, BYTES_MAX).await;
    let bytes = read.map_err(|error| host_error(CONTEXT, &error))?;
    let bytes = Zeroizing::new(bytes.unwrap_or_default());
    Ok(String::from_utf8_lossy(&bytes).into_owned().into())
}

fn extended(cluster: &Cluster, stored: &str) -> Zeroizing<String> {
    key_file::extended(stored, &cluster.record.cluster_id, cluster.sealing().all())
}

/// The key file, with every key that this host knows.
///
/// # Errors
/// The stored file cannot be read.
pub async fn text(cluster: &Cluster) -> Result<Zeroizing<String>, AgentError> {
    Ok(extended(cluster, &stored(cluster).await?))
}

/// Writes the file whenever it lacks a key or has changed.
#[derive(Default)]
pub struct Keeper {
    /// The number of sealing keys, and the file that has them all.
    complete: Option<(usize, Zeroizing<String>)>,
}

impl Keeper {
    /// Does nothing on a host without the built-in backup.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn keep(&mut self, cluster: &Cluster) -> Result<(), AgentError> {
        let is_witness = cluster.host().is_none_or(|host| host.role == Role::Witness);
        if is_witness || !cluster.state().has_built_in_backup() {
            return Ok(());
        }
        let found = (cluster.sealing().all().len(), stored(cluster).await?);
        if self.complete.as_ref() == Some(&found) {
            return Ok(());
        }
        let (config, text) = (&cluster.config, extended(cluster, &found.1));
        if text != found.1 {
            let write = async {
                files::ensure_dir(config.data(KEY_DIRECTORY), Attributes::mode(0o700)).await?;
                let path = key_file::path(&config.data_dir, &cluster.record.cluster_id);
                files::write(path, text.as_bytes().to_vec(), Attributes::mode(0o600)).await
            };
            write.await.map_err(|error| host_error(CONTEXT, &error))?;
        }
        self.complete = Some((found.0, text));
        Ok(())
    }
}
