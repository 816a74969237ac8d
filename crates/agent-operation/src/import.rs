//! `khactl init --from-kubeadm`: a new cluster with the CAs, the service-account key and the data of a kubeadm cluster.

mod directory;
pub mod dry_run;

use std::fmt::Display;
use std::fs::File;
use std::io::{BufReader, Read};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use directory::Directory;
use khactl_agent_backup::contents::{self, ArgumentFile};
use khactl_agent_backup::rebuild::{Data, SNAPSHOT};
use khactl_agent_backup::work::{self, WorkDir, require_space};
use khactl_agent_backup::{backup_error, blocking, io_error};
use khactl_agent_pki::company;
use khactl_agent_preflight::{argument_files, own_address};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::error::AgentError;
use khactl_backup::check_snapshot;
use khactl_errors::codes;
use khactl_host::bundle::Bundle;
use khactl_model::component::ComponentName;
use khactl_model::spec::{KubernetesVersion, Mode, ValidSpec};
use khactl_model::state::READ_KEYS;
use khactl_pki::{CaName, ServiceAccountKeys};
use khactl_plan::maintenance::backup::older_etcd;
use khactl_plan::spec::encryption::{self, NO_ENCRYPTION};
use khactl_plan::spec::kubeadm::{DIRECTORY, Draft, ENCRYPTION_FILE, Kubeadm, Source};
use khactl_plan::spec::spec_files;
use khactl_proto::v1;
use zeroize::Zeroizing;

use super::progress::Progress;
use super::rerun::{self, Params};
use super::seed::{Prepared, Seed};

const CONTEXT: &str = "import a kubeadm cluster";
const VERIFY: &str = "verify";

/// What was read from kubeadm's directory.
pub(super) struct Import {
    draft: Draft,
    seed: Seed,
    snapshot: PathBuf,
    encryption: Option<Zeroizing<Vec<u8>>>,
    etcd_version: Option<KubernetesVersion>,
}

impl Import {
    /// What a request imports, as parameters of the init operation. The source is empty if it asks for no import.
    pub(super) async fn params(request: &v1::InitRequest) -> Params {
        let snapshot = &request.etcd_snapshot;
        let mut params = Params::from([
            (rerun::SOURCE.to_owned(), request.kubeadm_directory.clone()),
            ("snapshot".to_owned(), snapshot.clone()),
        ]);
        let content = rerun::fingerprint(Path::new(snapshot)).await;
        params.extend(content.map(|content| (rerun::CONTENT.to_owned(), content)));
        params
    }

    /// `None` if the request asks for no import. Writes nothing.
    pub(super) fn read(
        agent: &Agent,
        request: &v1::InitRequest,
        params: &Params,
        spec: &ValidSpec,
    ) -> Result<Option<Self>, AgentError> {
        if request.kubeadm_directory.is_empty() && request.etcd_snapshot.is_empty() {
            return Ok(None);
        }
        let snapshot = PathBuf::from(&request.etcd_snapshot);
        if !snapshot.is_absolute() {
            return Err(unusable("an import needs an etcd snapshot"));
        }
        let import = Self::of(
            agent,
            Path::new(&request.kubeadm_directory),
            params.clone(),
            spec,
        )?;
        Ok(Some(Self { snapshot, ..import }))
    }

    /// An import without a snapshot.
    fn of(
        agent: &Agent,
        directory: &Path,
        params: Params,
        spec: &ValidSpec,
    ) -> Result<Self, AgentError> {
        if !directory.is_absolute() || spec.control_plane.mode != Mode::Managed {
            return Err(unusable(
                "an import needs kubeadm's directory, and a spec in managed mode",
            ));
        }
        let source = Directory(directory);
        let cluster = Kubeadm::read(&source).map_err(unusable)?;
        let config = &agent.config;
        let draft = cluster.complete(spec, &config.host_name, &config.data_dir.to_string_lossy());
        let mut draft = draft.map_err(|lines| contradiction(lines.join("\n")))?;

        // The preflight checks report a missing address.
        let address = own_address(agent, CONTEXT).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let host = (config.host_name.as_str(), address);
        let mut seed = Seed::new(params)?;
        for (name, file) in [
            (CaName::Kubernetes, "ca"),
            (CaName::FrontProxy, "front-proxy-ca"),
        ] {
            let read = |extension: &str| {
                source
                    .read(&format!("{DIRECTORY}/pki/{file}.{extension}"))
                    .map_err(unusable)
            };
            let (certificate, key) = (read("crt")?, Zeroizing::new(read("key")?));
            let (ca, warnings) =
                company::import(CONTEXT, name, &certificate, &key, &draft.spec, host).map_err(
                    |error| AgentError {
                        code: codes::KUBEADM_IMPORT_INVALID.to_owned(),
                        cause: format!("pki/{file}.crt and pki/{file}.key: {}", error.cause),
                        ..error
                    },
                )?;
            draft.warnings.extend(warnings);
            seed.add_ca(name, ca.certificate_pem(), &ca.key_pem())?;
        }
        let (private, public) = cluster.service_account_keys().map_err(unusable)?;
        let keys = ServiceAccountKeys::import(&Zeroizing::new(private), &public).ok_or_else(|| {
            unusable("the API server's service account keys, usually pki/sa.key and pki/sa.pub, are not a key pair")
        })?;
        seed.add_secret(
            ServiceAccountKeys::NAME,
            &keys.public_pem,
            keys.private_pem.as_bytes(),
        )?;
        let encryption = cluster.encryption().map_err(unusable)?;
        Ok(Self {
            draft,
            seed,
            snapshot: PathBuf::new(),
            encryption: encryption.map(|text| Zeroizing::new(text.into_bytes())),
            etcd_version: cluster.version(ComponentName::Etcd),
        })
    }

    /// The operator's spec, plus what is carried over.
    pub(super) fn spec(&self) -> &ValidSpec {
        &self.draft.spec
    }

    fn encryption_path(&self) -> Option<&str> {
        let arguments = &self.spec().control_plane.api_server.extra_args;
        arguments
            .get(encryption::FLAG)
            .map(String::as_str)
            .filter(|path| !path.is_empty())
    }

    /// The encryption configuration, unless khad distributes it.
    fn host_file(&self) -> Option<&str> {
        self.encryption_path()
            .filter(|path| spec_files::name_in(ComponentName::KubeApiserver, path).is_none())
    }

    /// Returns the encryption configuration to write. If the spec names an existing one, the seed gets the imported keys instead.
    fn encryption_files(&mut self) -> Result<Vec<ArgumentFile>, AgentError> {
        let named = self.encryption_path();
        let entry =
            named.and_then(|path| spec_files::at(self.spec(), ComponentName::KubeApiserver, path));
        if let Some((entry, imported)) = entry.zip(self.encryption.as_ref())
            && entry.sha256 != khactl_plan::sha256_hex(imported)
        {
            let cause = "the encryption configuration in spec.files differs from the one with the keys of the imported data";
            khactl_agent_preflight::spec_files::refuse(CONTEXT, &[cause.to_owned()])?;
        }
        let files: Vec<ArgumentFile> = named
            .zip(self.encryption.clone())
            .into_iter()
            .filter(|(path, _)| *path == ENCRYPTION_FILE || !Path::new(path).exists())
            .map(|(path, content)| contents::encryption_file(path, content))
            .collect();
        contents::refuse_different_files(CONTEXT, &files)?;
        if files.is_empty() {
            let imported = self
                .encryption
                .as_deref()
                .map_or(NO_ENCRYPTION, Vec::as_slice);
            let live = contents::read_encryption(CONTEXT, named)?;
            if contents::add_read_keys(&live, imported)?.1 {
                self.seed.add_secret(READ_KEYS, "", imported)?;
            }
        }
        Ok(files)
    }

    async fn warnings(&self, agent: &Agent) -> Vec<String> {
        let mut lines = self.draft.warnings.clone();
        lines.extend(self.host_file().map(|path| {
            format!("after the import, copy {path} to each other host before it joins")
        }));
        if let Some((theirs, directory)) = self
            .etcd_version
            .zip(self.spec().control_plane.bundle.as_ref())
            && let Ok(bundle) = Bundle::open(directory, &agent.digests).await
        {
            lines.extend(older_etcd(&theirs.to_string(), &bundle.manifest().etcd));
        }
        lines
    }

    /// Verifies the snapshot, makes etcd's data from it, and installs the encryption configuration.
    pub(super) async fn prepare(
        mut self,
        agent: &Agent,
        progress: &Progress<'_>,
    ) -> Result<(Seed, Prepared), AgentError> {
        progress.begin(VERIFY).await;
        let files = self.encryption_files()?;
        let mut warnings = self.warnings(agent).await;
        warnings.extend(
            self.draft
                .dropped()
                .map(|setting| format!("dropped {setting}")),
        );
        for warning in &warnings {
            progress.warn(VERIFY, warning).await;
        }
        let spec = &self.draft.spec;
        let data = copy_snapshot(agent, self.snapshot).await?;
        let tools = Prepared::check(agent, spec, &data).await?;
        progress.finish(VERIFY).await;
        let prepared = Prepared::of(agent, spec, data, &tools, progress).await?;
        contents::write_missing_files(CONTEXT, &agent.config, &files).await?;
        argument_files::check_first_host(CONTEXT, &agent.config, spec).await?;
        Ok((self.seed, prepared))
    }
}

async fn copy_snapshot(agent: &Agent, path: PathBuf) -> Result<Data, AgentError> {
    let work = WorkDir::new(&agent.config)?;
    let size = path
        .metadata()
        .map_err(|error| io_error(CONTEXT, &path, &error))?
        .len();
    require_space(CONTEXT, &work.path(""), 2 * size)?;
    let mut copy = work.create(SNAPSHOT, work::owner_of(ComponentName::Etcd).await?)?;
    let failed = |error: std::io::Error| io_error(CONTEXT, &path, &error);
    let open = || {
        File::open(&path)
            .map(|file| file.take(size))
            .map_err(failed)
    };
    let (mut to_copy, to_check) = (open()?, open()?);
    // The API is down, so both run at once. Rebuilding verifies the copy itself.
    let (copied, checked) = tokio::join!(
        blocking(move || std::io::copy(&mut to_copy, &mut copy)),
        blocking(move || check_snapshot(BufReader::new(to_check))),
    );
    copied.map_err(failed)?;
    checked.map_err(|error| AgentError {
        advice: "take the snapshot with `etcdctl snapshot save`; nothing was changed".to_owned(),
        ..backup_error(CONTEXT, &error)
    })?;
    Ok(Data {
        work,
        snapshot_revision: 0,
        highest_revision: 0,
        kept_tokens: None,
        kept_admins: None,
    })
}

fn contradiction(cause: String) -> AgentError {
    let advice = "make the spec match the cluster; nothing was changed";
    AgentError::new(codes::KUBEADM_IMPORT_INVALID, CONTEXT, cause, advice)
}

fn unusable(cause: impl Display) -> AgentError {
    let advice = "specify /etc/kubernetes of a control-plane node, or a complete copy of it; nothing was changed";
    AgentError::new(codes::KUBEADM_IMPORT_INVALID, CONTEXT, cause, advice)
}
