//! The agent's own files on disk: its membership, its certificate and the sealing keys.
//!
//! ```text
//! state/member.json       written last, so its presence implies that the other files are complete
//! state/has-store         the Raft store was created and must never be initialized again
//! state/departed.json     this host was removed from its cluster
//! pki/khad/ca.crt         khactl-ca
//! pki/khad/tls.crt .key   this host's certificate and key
//! pki/khad/sealing.key    32 bytes for each sealing key that the cluster has had
//! identity/copy           a second copy of all these but departed.json
//! ```

use std::path::PathBuf;
use std::sync::Arc;

use khactl_errors::{chain, codes};
use khactl_host::files::{self, Attributes, Owner};
use khactl_model::command::OperationKind;
use khactl_net::TlsFiles;
use khactl_pki::SealingKey;
use tokio::sync::Mutex;
use zeroize::Zeroizing;

use crate::config::Config;
use crate::error::AgentError;
use crate::identity_copy::{FILES, IdentityCopy};
use crate::member_record::{Contact, MemberRecord};
use crate::removal::RemovalRecord;

/// The error codes for a lost or damaged host identity.
pub const IDENTITY_LOST: [&str; 2] = [codes::MEMBER_FILE_CORRUPT, codes::IDENTITY_FILE_DAMAGED];
/// The directory of the identity's copy.
pub const IDENTITY: &str = "identity";
/// The directory of the unencrypted backup that an upgrade takes if the spec has no backup targets.
pub const SAFETY_BACKUP: &str = "safety-backup";
const COPY: &str = "identity/copy";
const REJOIN_ADVICE: &str = "restore the file; or run `khactl remove HOST --force` for this host on another one, and only once that has \
 succeeded, `khactl reset --force` and `khactl join` here. Without another host, copy /var/lib/khactl/etcd to a safe place before you \
 restore a backup";
/// An empty marker file, written once the Raft store exists.
const HAS_STORE: &str = "state/has-store";
/// The kind of this host's own operation, from its start until a command has reported its end.
const UNREPORTED: &str = "state/unreported";
/// A read limit far above the size of any of these files.
const BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub struct LocalStore {
    data: PathBuf,
    run: PathBuf,
    /// Held while a file and its copy may differ.
    writing: Arc<Mutex<()>>,
}

impl LocalStore {
    pub fn new(config: &Config) -> Self {
        Self {
            data: config.data_dir.clone(),
            run: config.run_dir.clone(),
            writing: Arc::default(),
        }
    }

    fn at(&self, relative: &str) -> PathBuf {
        self.data.join(relative)
    }

    /// Creates the directories. Other users may traverse the data directory to reach their own subdirectories.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn prepare(&self) -> Result<(), AgentError> {
        files::ensure_dir(&self.run, Attributes::mode(0o755))
            .await
            .map_err(|error| store_error("create khactl's directories", &error))?;
        for (relative, mode) in [
            ("", 0o711),
            ("state", 0o700),
            ("pki", 0o711),
            ("pki/khad", 0o700),
        ] {
            files::ensure_dir(self.at(relative), Attributes::owned(mode, own_user()))
                .await
                .map_err(|error| store_error("create khactl's directories", &error))?;
        }
        Ok(())
    }

    /// This host's membership, if it is a member.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub async fn member_record(&self) -> Result<Option<MemberRecord>, AgentError> {
        let context = "read this host's membership";
        let path = self.at("state/member.json");
        let Some(bytes) = files::read(&path, BYTES_MAX)
            .await
            .map_err(|error| store_error(context, &error))?
        else {
            // Only a member has a store.
            let was_member = self.has_store().await? || self.at("raft/CURRENT").exists();
            return if was_member {
                Err(missing(&path))
            } else {
                Ok(None)
            };
        };
        serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            AgentError::new(
                IDENTITY_LOST[0],
                context,
                format!("{} is damaged: {error}", path.display()),
                REJOIN_ADVICE,
            )
        })
    }

    /// Writes this host's membership.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn save_member_record(&self, record: &MemberRecord) -> Result<(), AgentError> {
        let text = serde_json::to_vec_pretty(record).expect("a member has no foreign types");
        self.write("state/member.json", text, 0o600).await
    }

    /// Whether this host's Raft store was ever created.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn has_store(&self) -> Result<bool, AgentError> {
        Ok(self.read(HAS_STORE).await?.is_some())
    }

    /// Records that the Raft store exists, so that it is never initialized again.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn save_has_store(&self) -> Result<(), AgentError> {
        self.write(HAS_STORE, Vec::new(), 0o600).await
    }

    /// The record of this host's removal from its cluster, if any.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub async fn removal(&self) -> Result<Option<RemovalRecord>, AgentError> {
        let Some(bytes) = self.read("state/departed.json").await? else {
            return Ok(None);
        };
        serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|_| missing(&self.at("state/departed.json")))
    }

    /// Records the removal, so that khad no longer starts as a member.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn save_removal(&self, removal: &RemovalRecord) -> Result<(), AgentError> {
        let text = serde_json::to_vec_pretty(removal).expect("a departure holds texts alone");
        self.write("state/departed.json", text, 0o600).await
    }

    /// Whether this host began an operation of that kind whose result no command has reported yet.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn is_unreported(&self, kind: OperationKind) -> Result<bool, AgentError> {
        let found = self.read(UNREPORTED).await?;
        Ok(found.is_some_and(|found| found == kind.as_str().as_bytes()))
    }

    /// Sets or clears the unreported operation.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn set_unreported(&self, kind: Option<OperationKind>) -> Result<(), AgentError> {
        match kind {
            Some(kind) => self.write(UNREPORTED, kind.as_str().into(), 0o600).await,
            None => files::remove(self.at(UNREPORTED))
                .await
                .map_err(|error| store_error("record the end of an operation", &error)),
        }
    }

    /// Removes every key and certificate, the components' too.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn forget_keys(&self) -> Result<(), AgentError> {
        let _writing = self.writing.lock().await;
        for relative in [IDENTITY, "pki", SAFETY_BACKUP] {
            let removed = files::remove_tree(self.at(relative)).await;
            let context = "remove the keys of a cluster that this host has left";
            removed.map_err(|error| store_error(context, &error))?;
        }
        Ok(())
    }

    /// The other hosts, as the identity's copy lists them; `None` without an intact copy.
    pub async fn peers(&self) -> Option<Vec<Contact>> {
        Some(self.copy().await?.peers.clone())
    }

    /// Records the other hosts in the identity copy. Without an intact copy, one is created from the files.
    ///
    /// # Errors
    /// A file is missing, or a file system operation fails.
    pub async fn copy_identity(&self, peers: Vec<Contact>) -> Result<(), AgentError> {
        let _writing = self.writing.lock().await;
        let mut copy = self.copy().await.unwrap_or_default();
        copy.peers = peers;
        for (relative, _) in FILES {
            if !copy.files.contains_key(relative) {
                let bytes = self.read(relative).await?;
                let bytes = bytes.ok_or_else(|| missing(&self.at(relative)))?;
                copy.files.insert(relative.to_owned(), bytes);
            }
        }
        self.save_copy(&copy).await
    }

    /// Rewrites each file that differs from the identity's copy. Other content is kept beside it as `NAME.damaged`.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn restore_identity(&self) -> Result<(), AgentError> {
        let _writing = self.writing.lock().await;
        let Some(copy) = self.copy().await else {
            return Ok(());
        };
        self.prepare().await?;
        for (relative, mode) in FILES {
            let Some(bytes) = copy.files.get(relative) else {
                continue;
            };
            let path = self.at(relative);
            let cause = match files::facts(&path).await.ok().flatten() {
                None => "was missing",
                Some(found) if found.sha256 != khactl_plan::sha256_hex(bytes) => {
                    let aside = files::rename(&path, self.at(&format!("{relative}.damaged"))).await;
                    aside.map_err(|error| store_error("quarantine a damaged file", &error))?;
                    "was damaged"
                }
                Some(found) if found.mode != mode || found.owner.uid != own_user().uid => {
                    "had the wrong owner or mode"
                }
                Some(_) => continue,
            };
            self.write_file(relative, bytes.clone(), mode).await?;
            tracing::warn!("{} {cause}; it was restored from its copy", path.display());
        }
        Ok(())
    }

    async fn copy(&self) -> Option<IdentityCopy> {
        IdentityCopy::decode(&Zeroizing::new(self.read(COPY).await.ok()??))
    }

    async fn save_copy(&self, copy: &IdentityCopy) -> Result<(), AgentError> {
        let made = files::ensure_dir(self.at(IDENTITY), Attributes::owned(0o700, own_user())).await;
        made.map_err(|error| store_error("create khactl's directories", &error))?;
        self.write_file(COPY, copy.encode(), 0o600).await
    }

    /// Writes the agent's certificate, key and CA, and the sealing keys.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn save_identity(
        &self,
        tls: &TlsFiles,
        sealing: &SealingKey,
    ) -> Result<(), AgentError> {
        self.save_sealing_keys(sealing).await?;
        self.save_trusted(&tls.ca_pem).await?;
        self.save_key(&tls.key_pem).await?;
        self.save_certificate(&tls.cert_pem).await
    }

    pub(crate) async fn save_sealing_keys(&self, sealing: &SealingKey) -> Result<(), AgentError> {
        self.write("pki/khad/sealing.key", sealing.all().concat(), 0o600)
            .await
    }

    /// Writes the agents' CAs.
    pub async fn save_trusted(&self, ca_pem: &str) -> Result<(), AgentError> {
        self.write("pki/khad/ca.crt", ca_pem.into(), 0o644).await
    }

    /// Writes only the agent's certificate chain, because a renewal keeps the key.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn save_certificate(&self, cert_pem: &str) -> Result<(), AgentError> {
        self.write("pki/khad/tls.crt", cert_pem.as_bytes().to_vec(), 0o644)
            .await
    }

    /// Writes only the agent's key, so that an interrupted join resumes with the same one.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn save_key(&self, key_pem: &str) -> Result<(), AgentError> {
        self.write("pki/khad/tls.key", key_pem.as_bytes().to_vec(), 0o600)
            .await
    }

    /// The agent's key, if there is one.
    ///
    /// # Errors
    /// A file system operation fails.
    pub async fn key(&self) -> Result<Option<String>, AgentError> {
        Ok(self
            .read("pki/khad/tls.key")
            .await?
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// The agent's certificate, key and CA.
    ///
    /// # Errors
    /// One of them is missing.
    pub async fn tls(&self) -> Result<TlsFiles, AgentError> {
        Ok(TlsFiles {
            ca_pem: self.text("pki/khad/ca.crt").await?,
            cert_pem: self.text("pki/khad/tls.crt").await?,
            key_pem: Zeroizing::new(self.text("pki/khad/tls.key").await?),
        })
    }

    /// The sealing key.
    ///
    /// # Errors
    /// It is missing or has the wrong length.
    pub async fn sealing_key(&self) -> Result<SealingKey, AgentError> {
        let bytes = self.read("pki/khad/sealing.key").await?;
        bytes
            .and_then(|bytes| SealingKey::from_slice(&bytes).ok())
            .ok_or_else(|| missing(&self.at("pki/khad/sealing.key")))
    }

    async fn text(&self, relative: &str) -> Result<String, AgentError> {
        let bytes = self.read(relative).await?;
        bytes
            .and_then(|bytes| String::from_utf8(bytes).ok())
            .ok_or_else(|| missing(&self.at(relative)))
    }

    async fn read(&self, relative: &str) -> Result<Option<Vec<u8>>, AgentError> {
        files::read(self.at(relative), BYTES_MAX)
            .await
            .map_err(|error| store_error("read this host's local state", &error))
    }

    async fn write(&self, relative: &str, bytes: Vec<u8>, mode: u32) -> Result<(), AgentError> {
        let _writing = self.writing.lock().await;
        if let Some(mut copy) = self.copy().await
            && let Some(copied) = copy.files.get_mut(relative)
        {
            copied.clone_from(&bytes);
            self.save_copy(&copy).await?;
        }
        self.write_file(relative, bytes, mode).await
    }

    async fn write_file(
        &self,
        relative: &str,
        bytes: Vec<u8>,
        mode: u32,
    ) -> Result<(), AgentError> {
        files::write(
            self.at(relative),
            bytes,
            Attributes::owned(mode, own_user()),
        )
        .await
        .map_err(|error| store_error("write this host's local state", &error))
    }
}

/// The user that khad runs as.
pub fn own_user() -> Owner {
    Owner {
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
    }
}

fn store_error(context: &str, error: &khactl_host::HostError) -> AgentError {
    AgentError::new(
        codes::AGENT_IO,
        context,
        chain(error),
        "check that the disk has free space and that the directory is owned by root",
    )
}

fn missing(path: &std::path::Path) -> AgentError {
    identity_lost(&format!("{} is missing or damaged", path.display()))
}

/// The error for a lost or damaged host identity.
pub fn identity_lost(cause: &str) -> AgentError {
    AgentError::new(
        IDENTITY_LOST[1],
        "read this host's identity",
        cause,
        REJOIN_ADVICE,
    )
}
