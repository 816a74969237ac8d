//! The initial CAs, secrets and host certificate of a new cluster. They are sealed in a file (see `path`) until they are in the Raft
//! log, so that an interrupted init resumes with the same keys. External mode has no Kubernetes keys.

use std::net::IpAddr;
use std::path::PathBuf;

use khactl_agent_pki::issue;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::error::AgentError;
use khactl_errors::{chain, codes};
use khactl_host::files::{self, Attributes};
use khactl_model::carried_keys::{InterruptedRotation, split_secrets};
use khactl_model::command::{SealedCa, SealedSecret};
use khactl_model::spec::ValidSpec;
use khactl_model::state::Origin;
use khactl_net::TlsFiles;
use khactl_pki::{CertKey, CertKind};
use serde::{Deserialize, Serialize};

use super::rerun::Params;
use super::seed::Seed;

const CONTEXT: &str = "create the CAs of a new cluster";
const BYTES_MAX: u64 = 1 << 20;

/// The parts of `CreateCluster` that must not change between attempts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Bootstrap {
    /// 32 hexadecimal digits.
    pub cluster_id: String,
    host_name: String,
    address: IpAddr,
    /// The spec that the keys were generated for.
    #[serde(default)]
    spec_yaml: String,
    /// SHA-256 of the first agent's public key.
    pub key_pin: String,
    /// The CAs, with sealed keys.
    pub authorities: Vec<SealedCa>,
    pub secrets: Vec<SealedSecret>,
    /// The rotation that a restored backup was taken in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<InterruptedRotation>,
    /// The keys of that rotation that are not active yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub next_keys: Vec<SealedSecret>,
    /// [`Seed::params`] as text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    source: String,
    /// The cluster that it is restored from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

fn path(agent: &Agent) -> PathBuf {
    agent.config.data("state/founding.json")
}

fn source_of(params: &Params) -> String {
    let lines = params.iter().map(|(name, value)| format!("{name}={value}"));
    lines.collect::<Vec<_>>().join("\n")
}

impl Bootstrap {
    /// Loads the data of an earlier attempt, or generates it. `running` is the cluster whose Raft group has already started here; only
    /// that cluster can be resumed.
    ///
    /// # Errors
    /// A disk or cryptographic operation fails, or Raft has started with another spec or name.
    pub(super) async fn prepare(
        agent: &Agent,
        spec: &ValidSpec,
        seed: Seed,
        host_name: &str,
        address: IpAddr,
        running: Option<&str>,
    ) -> Result<Self, AgentError> {
        agent.store.prepare().await?;
        let saved = files::read(path(agent), BYTES_MAX)
            .await
            .map_err(|error| disk_error(&error))?
            .and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        // Reuse the data only if it matches the stored identity: this host may have started to join another cluster between the
        // attempts.
        let stored_ca = agent.store.tls().await.ok().map(|tls| tls.ca_pem);
        let matches_identity = |saved: &Self| {
            saved.authorities.iter().any(|a| {
                a.name == issue::AGENT_CA && Some(&a.certificate_pem) == stored_ca.as_ref()
            })
        };
        if let Some(saved) = saved
            && saved.host_name == host_name
            && saved.address == address
            && saved.source == source_of(&seed.params)
            && saved.spec_yaml == spec.to_yaml()
            && running.is_none_or(|cluster_id| cluster_id == saved.cluster_id)
            && matches_identity(&saved)
        {
            return Ok(saved);
        }
        if running.is_some() {
            return Err(AgentError::new(
                codes::INCOMPLETE_INIT_DIFFERS,
                CONTEXT,
                "an init or a restore with another source, spec, host name or address was started on this host and is not \
                 complete",
                "run it again with the original settings, or start over with `khactl reset`",
            ));
        }
        let bootstrap = Self::generate(agent, spec, seed, host_name, address).await?;
        let text = serde_json::to_vec(&bootstrap).expect("it has only serializable fields");
        files::write(path(agent), text, Attributes::mode(0o600))
            .await
            .map_err(|error| disk_error(&error))?;
        Ok(bootstrap)
    }

    /// Deletes the file once its content is in the Raft log.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub async fn forget(agent: &Agent) -> Result<(), AgentError> {
        files::remove(path(agent))
            .await
            .map_err(|error| disk_error(&error))
    }

    async fn generate(
        agent: &Agent,
        spec: &ValidSpec,
        mut seed: Seed,
        host_name: &str,
        address: IpAddr,
    ) -> Result<Self, AgentError> {
        let pki = |error: khactl_pki::PkiError| issue::pki_error(CONTEXT, &error);
        let agents = seed.complete(spec)?;
        let restored_at_ms = seed.origin.as_ref().map(|origin| origin.restored_at_ms);
        let key = CertKey::generate("agent").map_err(pki)?;
        let csr = key.request(host_name).map_err(pki)?;
        let certificate = issue::sign_with(
            &agents,
            CertKind::Agent,
            spec,
            (host_name, address),
            restored_at_ms,
            &csr,
        )?;
        let tls = TlsFiles {
            cert_pem: format!("{certificate}{}", agents.certificate_pem()),
            ca_pem: agents.certificate_pem().to_owned(),
            key_pem: key.pem(),
        };
        agent.store.save_identity(&tls, &seed.sealing).await?;
        let (secrets, next_keys) = split_secrets(seed.secrets);
        Ok(Self {
            cluster_id: seed.cluster_id,
            source: source_of(&seed.params),
            rotation: seed.rotation,
            next_keys,
            origin: seed.origin,
            host_name: host_name.to_owned(),
            address,
            spec_yaml: spec.to_yaml(),
            key_pin: key.pin().to_hex(),
            authorities: seed.authorities.into_values().collect(),
            secrets,
        })
    }
}

fn disk_error(error: &khactl_host::HostError) -> AgentError {
    AgentError::new(
        codes::AGENT_IO,
        CONTEXT,
        chain(error),
        "check that the disk has free space and that the directory is owned by root",
    )
}
