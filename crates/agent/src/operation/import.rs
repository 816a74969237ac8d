//! `khactl init --from-kubeadm`: a new cluster with the CAs, the service-account key and the data of a kubeadm cluster.

use khactl_backup::check_snapshot;
use khactl_errors::{chain, codes};
use khactl_model::component::ComponentName;
use khactl_model::spec::{Mode, ValidSpec};
use khactl_model::state::READ_KEYS;
use khactl_pki::{Ca, CaName, CertFacts, ServiceAccountKeys};
use khactl_plan::spec::encryption::{self, NO_ENCRYPTION};
use khactl_plan::spec::kubeadm::KubeadmPod;
use khactl_proto::v1;
use std::fmt::Display;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

use super::progress::Progress;
use super::rerun::{self, Params};
use super::seed::{Prepared, Seed};
use crate::backup::contents::{self, ArgumentFile};
use crate::backup::rebuild::{Data, SNAPSHOT};
use crate::backup::work::{self, WorkDir, require_space};
use crate::backup::{backup_error, blocking, io_error};
use crate::error::AgentError;
use crate::preflight::argument_files;
use crate::state::agent::Agent;
use crate::time;

const CONTEXT: &str = "import a kubeadm cluster";
const VERIFY: &str = "verify";
const MANIFEST: &str = "manifests/kube-apiserver.yaml";
const KUBEADM_DIRECTORY: &str = "/etc/kubernetes";
/// Where the encryption configuration goes, unless the spec names one.
const ENCRYPTION_FILE: &str = "/etc/khactl/encryption.yaml";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// What was read from kubeadm's directory.
pub(super) struct Import {
    /// The operator's spec, plus the flags that the data and the tokens depend on.
    pub spec: ValidSpec,
    seed: Seed,
    snapshot: PathBuf,
    encryption: Option<Zeroizing<Vec<u8>>>,
    warnings: Vec<String>,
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
        request: &v1::InitRequest,
        params: &Params,
        spec: &ValidSpec,
    ) -> Result<Option<Self>, AgentError> {
        let (directory, snapshot) = (
            Path::new(&request.kubeadm_directory),
            &request.etcd_snapshot,
        );
        if request.kubeadm_directory.is_empty() && snapshot.is_empty() {
            return Ok(None);
        }
        if !directory.is_absolute()
            || !Path::new(snapshot).is_absolute()
            || spec.control_plane.mode != Mode::Managed
        {
            return Err(unusable(
                "an import needs kubeadm's directory, an etcd snapshot, and a spec in managed mode",
            ));
        }
        let mut seed = Seed::new(params.clone())?;
        for (name, file) in [
            (CaName::Kubernetes, "ca"),
            (CaName::FrontProxy, "front-proxy-ca"),
        ] {
            let (certificate, key) = (
                text(directory, &format!("pki/{file}.crt"))?,
                text(directory, &format!("pki/{file}.key"))?,
            );
            Ca::load(name, &certificate, &key)
                .map_err(|error| unusable(format!("pki/{file}.key: {}", chain(&error))))?;
            if CertFacts::from_pem(&certificate)
                .is_ok_and(|facts| facts.not_after_s <= time::now_s())
            {
                return Err(unusable(format!("pki/{file}.crt has expired")));
            }
            seed.add_ca(name, &certificate, &key)?;
        }
        let keys = ServiceAccountKeys::import(
            &text(directory, "pki/sa.key")?,
            &text(directory, "pki/sa.pub")?,
        );
        let keys = keys.ok_or_else(|| unusable("pki/sa.key and pki/sa.pub are not a key pair"))?;
        seed.add_secret(
            ServiceAccountKeys::NAME,
            &keys.public_pem,
            keys.private_pem.as_bytes(),
        )?;

        let manager = text(directory, "manifests/kube-controller-manager.yaml").ok();
        if let Some(conflict) =
            manager.and_then(|pod| KubeadmPod::parse(pod.as_bytes())?.pod_network_conflict(spec))
        {
            return Err(AgentError::new(
                codes::KUBEADM_IMPORT_INVALID,
                CONTEXT,
                conflict,
                "set spec.network.podCidr to match; nothing was changed",
            ));
        }
        let server = KubeadmPod::parse(text(directory, MANIFEST)?.as_bytes());
        let server = server.ok_or_else(|| {
            unusable(format!("{MANIFEST} is not the static Pod of an API server"))
        })?;
        let encryption = server.encryption_file().map(|path| {
            // The directory may be a copy.
            let below = Path::new(path)
                .strip_prefix(KUBEADM_DIRECTORY)
                .unwrap_or(Path::new(path));
            text(directory, &below.to_string_lossy())
                .map(|text| Zeroizing::new(text.as_bytes().to_vec()))
        });
        let encryption = encryption.transpose()?;
        let spec = server
            .adapt(spec, encryption.as_ref().map(|_| ENCRYPTION_FILE))
            .map_err(|conflicts| {
                AgentError::new(
                    codes::KUBEADM_IMPORT_INVALID,
                    CONTEXT,
                    conflicts.join("\n"),
                    "make the spec match the cluster; nothing was changed",
                )
            })?;
        let warnings = Vec::from_iter(
            text(directory, "admin.conf")
                .ok()
                .and_then(|text| unserved_endpoint(&text, &spec)),
        );
        Ok(Some(Self {
            spec,
            seed,
            snapshot: snapshot.into(),
            encryption,
            warnings,
        }))
    }

    /// Verifies the snapshot, makes etcd's data from it, and installs the encryption configuration.
    pub(super) async fn prepare(
        mut self,
        agent: &Agent,
        progress: &Progress<'_>,
    ) -> Result<(Seed, Prepared), AgentError> {
        progress.begin(VERIFY).await;
        let named = self
            .spec
            .control_plane
            .api_server
            .extra_args
            .get(encryption::FLAG);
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
            let live = contents::read_encryption(CONTEXT, named.map(String::as_str))?;
            if contents::add_read_keys(&live, imported)?.1 {
                self.seed.add_secret(READ_KEYS, "", imported)?;
            }
        }
        let data = copy_snapshot(agent, self.snapshot).await?;
        let tools = Prepared::check(agent, &self.spec, &data).await?;
        for warning in &self.warnings {
            progress.warn(VERIFY, warning).await;
        }
        progress.finish(VERIFY).await;
        let prepared = Prepared::of(agent, &self.spec, data, &tools, progress).await?;
        contents::write_missing_files(CONTEXT, &agent.config, &files).await?;
        argument_files::check_first_host(CONTEXT, &agent.config, &self.spec).await?;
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
    let (mut copy, copy_path) = (
        work.create(SNAPSHOT, work::owner_of(ComponentName::Etcd).await?)?,
        work.path(SNAPSHOT),
    );
    let copied = blocking(move || {
        let copied =
            File::open(&path).and_then(|file| std::io::copy(&mut file.take(size), &mut copy));
        let input = copied
            .and_then(|_| File::open(copy_path))
            .map_err(|error| io_error(CONTEXT, &path, &error))?;
        check_snapshot(BufReader::new(input)).map_err(|error| AgentError {
            advice: "take the snapshot with `etcdctl snapshot save`; nothing was changed"
                .to_owned(),
            ..backup_error(CONTEXT, &error)
        })
    });
    copied.await?;
    Ok(Data {
        work,
        snapshot_revision: 0,
        highest_revision: 0,
    })
}

/// A warning if the kubeconfigs name a server that the new API servers' certificates will not be valid for.
fn unserved_endpoint(kubeconfig: &str, spec: &ValidSpec) -> Option<String> {
    let tree: serde_json::Value = serde_saphyr::from_str(kubeconfig).ok()?;
    let server = tree["clusters"][0]["cluster"]["server"].as_str()?;
    let uri: tonic::transport::Uri = server.parse().ok()?;
    let host = uri.host()?.trim_matches(['[', ']']);
    let is_vip = spec
        .vip
        .addresses
        .iter()
        .any(|vip| vip.address().to_string() == host);
    let endpoint: tonic::transport::Uri = spec.api_endpoint().parse().ok()?;
    let named = is_vip
        || endpoint.host() == uri.host()
        || spec
            .control_plane
            .api_server
            .extra_sans
            .iter()
            .any(|name| name == host);
    (!named || Some(uri.port_u16().unwrap_or(443)) != endpoint.port_u16()).then(|| {
        format!(
            "existing kubeconfigs and kubelets use {server}, which the spec does not serve: set spec.endpoint to it, or make it a name \
             of the VIP in apiServer.extraSans"
        )
    })
}

fn text(directory: &Path, name: &str) -> Result<Zeroizing<String>, AgentError> {
    let (path, mut text) = (directory.join(name), Zeroizing::new(String::new()));
    let read =
        File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
    match read {
        Ok(size) if size as u64 <= FILE_BYTES_MAX => Ok(text),
        Ok(_) => Err(unusable(format!("{} is larger than 1 MiB", path.display()))),
        Err(error) => Err(unusable(format!("{}: {error}", path.display()))),
    }
}

fn unusable(cause: impl Display) -> AgentError {
    let advice = "specify /etc/kubernetes of a control-plane node, or a complete copy of it; nothing was changed";
    AgentError::new(codes::KUBEADM_IMPORT_INVALID, CONTEXT, cause, advice)
}
