//! What a new cluster takes over from a backup or from kubeadm. Whatever is missing is generated.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use khactl_agent_backup::rebuild::{Data, EtcdTools, Rebuilt};
use khactl_agent_pki::{issue, new_keys};
use khactl_agent_preflight as preflight;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time::now_s;
use khactl_model::ETCD_PEER_PORT;
use khactl_model::carried_keys::InterruptedRotation;
use khactl_model::command::{AddToken, SealedCa, SealedSecret};
use khactl_model::manifests::ManifestSet;
use khactl_model::spec::{FILE_SECRET, Mode, ValidSpec};
use khactl_model::state::{Key, NodeRecord, Origin, People};
use khactl_pki::{Ca, CaName, SealingKey};

use super::progress::Progress;
use super::rerun::Params;

const CONTEXT: &str = "create the CAs of a new cluster";
const PREPARE: &str = "prepare";

/// The identity and the keys.
pub(super) struct Seed {
    /// The init operation's parameters, which identify the source; empty for a plain `init`. Only a command with the same parameters
    /// resumes an interrupted one.
    pub params: Params,
    pub cluster_id: String,
    pub sealing: SealingKey,
    pub authorities: BTreeMap<String, SealedCa>,
    pub secrets: BTreeMap<String, SealedSecret>,
    pub rotation: Option<InterruptedRotation>,
    pub origin: Option<Origin>,
    pub tokens: Vec<AddToken>,
    pub nodes: BTreeMap<String, NodeRecord>,
    /// The former members whose Node objects the leader deletes.
    pub removed_nodes: Vec<String>,
    /// The nodes in maintenance.
    pub maintenance: Vec<String>,
    pub pools: khactl_model::state::Pools,
    pub manifests: BTreeMap<String, ManifestSet>,
    pub people: People,
}

impl Seed {
    /// A new identity without keys.
    pub(super) fn new(params: Params) -> Result<Self, AgentError> {
        Ok(Self {
            params,
            cluster_id: hex::encode(issue::entropy::<16>()?),
            sealing: SealingKey::new(issue::entropy()?),
            authorities: BTreeMap::new(),
            secrets: BTreeMap::new(),
            rotation: None,
            origin: None,
            tokens: Vec::new(),
            nodes: BTreeMap::new(),
            removed_nodes: Vec::new(),
            maintenance: Vec::new(),
            pools: khactl_model::state::Pools::default(),
            manifests: BTreeMap::new(),
            people: People::default(),
        })
    }

    pub(super) fn add_ca(
        &mut self,
        name: CaName,
        certificate_pem: &str,
        key_pem: &str,
    ) -> Result<(), AgentError> {
        let sealed = issue::seal(
            &self.sealing,
            &self.cluster_id,
            name.as_str(),
            key_pem.as_bytes(),
        )?;
        let ca = SealedCa {
            name: sealed.name,
            certificate_pem: certificate_pem.to_owned(),
            sealed_key: sealed.sealed,
        };
        self.authorities.insert(ca.name.clone(), ca);
        Ok(())
    }

    pub(super) fn add_secret(
        &mut self,
        name: &str,
        public_pem: &str,
        secret: &[u8],
    ) -> Result<(), AgentError> {
        let mut sealed = issue::seal(&self.sealing, &self.cluster_id, name, secret)?;
        public_pem.clone_into(&mut sealed.public_pem);
        self.secrets.insert(name.to_owned(), sealed);
        Ok(())
    }

    /// Generates the missing keys, and returns the agents' CA. The lease key is always new, to exclude former hosts.
    pub(super) fn complete(&mut self, spec: &ValidSpec) -> Result<Ca, AgentError> {
        let pki = |error: khactl_pki::PkiError| issue::pki_error(CONTEXT, &error);
        let managed = spec.control_plane.mode == Mode::Managed;
        for name in CaName::ALL {
            if (managed || name == CaName::Agents) && !self.authorities.contains_key(name.as_str())
            {
                let made =
                    Ca::generate(name, &spec.name, now_s(), issue::serial()?).map_err(pki)?;
                self.add_ca(name, made.certificate_pem(), &made.key_pem())?;
            }
        }
        for (name, file) in &spec.files {
            if let Some(text) = &file.content {
                self.add_secret(&file.secret_name(), "", text.as_bytes())?;
            } else if !self.secrets.contains_key(&file.secret_name()) {
                let fault =
                    format!("spec.files.{name}: the backup has no content with this sha256");
                preflight::spec_files::refuse(CONTEXT, &[fault])?;
            }
        }
        let of_nodes = spec.node_files_secret();
        if let Some((name, content)) = of_nodes.as_ref().zip(spec.new_node_files()) {
            self.add_secret(name, "", content.0.as_bytes())?;
        }
        // Earlier revisions do not carry over, so nothing refers to their files.
        let is_used = |name: &String| {
            of_nodes.as_ref() == Some(name)
                || spec.files.values().any(|file| file.secret_name() == *name)
        };
        self.secrets
            .retain(|name, _| !name.starts_with(FILE_SECRET) || is_used(name));
        self.prepare_second_keys(spec)?;
        // Imported data is not encrypted yet, so the leader enables encryption as it would in a running cluster.
        let encrypts =
            spec.security.encrypts() && self.params.keys().all(|name| name == super::rerun::CA);
        let keys = [
            (Key::Lease, true),
            (
                Key::ServiceAccount,
                managed && !self.secrets.contains_key(Key::ServiceAccount.name()),
            ),
            (Key::Encryption, managed && encrypts),
        ];
        for (key, _) in keys.into_iter().filter(|(_, wanted)| *wanted) {
            let made = new_keys::generate(key, spec, &self.sealing, &self.cluster_id)?;
            self.secrets.insert(made.name.clone(), made);
        }
        let agents = &self.authorities[issue::AGENT_CA];
        Ca::unseal(
            CaName::Agents,
            &agents.certificate_pem,
            &self.sealing,
            &self.cluster_id,
            &agents.sealed_key,
        )
        .map_err(pki)
    }

    /// Replaces those second keys of an interrupted rotation that cannot be taken over as they are.
    fn prepare_second_keys(&mut self, spec: &ValidSpec) -> Result<(), AgentError> {
        // The former hosts know both lease keys.
        for slot in Key::Lease.slots() {
            if let Some(key) = self.secrets.get_mut(&slot) {
                *key = new_keys::generate(Key::Lease, spec, &self.sealing, &self.cluster_id)?;
            }
        }
        // An archive lacks a sealing key that was not active yet. Nothing is sealed with it.
        let [next_sealing, _] = Key::Sealing.slots();
        if let Some(entry) = self.secrets.get_mut(&next_sealing) {
            let key = zeroize::Zeroizing::new(issue::entropy()?);
            self.sealing = self.sealing.with(&key);
            *entry = new_keys::sealing_entry(&key);
        }
        // A previous key is renamed to its slot, and encryption keys are unsealed under their own names.
        let [_, slot] = Key::Encryption.slots();
        let previous = self.secrets.get(&slot).cloned();
        if let Some(key) = previous.filter(|key| !key.sealed.is_empty()) {
            let secret = self
                .sealing
                .unseal(&self.cluster_id, &key.name, &key.sealed)
                .map_err(|error| issue::pki_error(CONTEXT, &error))?;
            self.add_secret(&slot, &key.public_pem, &secret)?;
        }
        Ok(())
    }
}

/// etcd data with this host as its only member. It is deleted when this is dropped, unless it has been staged.
pub(super) struct Prepared {
    pub rebuilt: Rebuilt,
    _data: Data,
}

impl Prepared {
    /// Refuses what would make [`Self::of`] fail: a missing bundle, or too little disk space.
    pub(super) async fn check(
        agent: &Agent,
        spec: &ValidSpec,
        data: &Data,
    ) -> Result<EtcdTools, AgentError> {
        let etcd = agent.config.data("etcd");
        data.require_space(if etcd.is_dir() {
            &etcd
        } else {
            &agent.config.data_dir
        })?;
        EtcdTools::of(spec, &agent.digests, &data.work).await
    }

    /// Rebuilds `data`, as a step of a command.
    pub(super) async fn of(
        agent: &Agent,
        spec: &ValidSpec,
        data: Data,
        tools: &EtcdTools,
        progress: &Progress<'_>,
    ) -> Result<Self, AgentError> {
        let address = match agent.member() {
            Some(member) => member.cluster.record.address,
            None => preflight::own_address(agent, "prepare etcd's data")?,
        };
        let name = agent.member().map_or_else(
            || agent.config.host_name.clone(),
            |member| member.cluster.record.host_name.clone(),
        );
        let peer_url = format!("https://{}", SocketAddr::new(address, ETCD_PEER_PORT));
        let note = khactl_agent_backup::ProgressText::default();
        let rebuilt = progress
            .during(
                PREPARE,
                &note,
                data.rebuild(tools, spec, (&name, &peer_url), &note),
            )
            .await?;
        for warning in &rebuilt.warnings {
            progress.warn(PREPARE, warning).await;
        }
        progress.finish(PREPARE).await;
        Ok(Self {
            rebuilt,
            _data: data,
        })
    }
}
