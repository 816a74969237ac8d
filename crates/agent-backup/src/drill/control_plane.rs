//! The throw-away etcd and kube-apiserver of a drill. They have keys of their own, and a network namespace with nothing but a
//! loopback interface, because restored webhooks and APIServices name live services.

use std::io::Write;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use khactl_agent_pki::issue;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_errors::{chain, codes};
use khactl_host::bundle::DigestCache;
use khactl_host::files::Owner;
use khactl_kube::Api;
use khactl_model::component::ComponentName;
use khactl_model::spec::ValidSpec;
use khactl_pki::{Ca, CaName, CertKey, CertKind, Kubeconfig, ServiceAccountKeys};
use khactl_plan::spec::encryption::{self, NO_ENCRYPTION};
use khactl_sys::own_network::{raise_loopback, within_own_network};
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use super::CONTEXT;
use crate::private_process::{PrivateProcess, binary};
use crate::rebuild::{ETCD, EtcdTools};
use crate::work::{self, WorkDir};
use crate::{blocking, io_error};

const START_TIMEOUT: Duration = Duration::from_mins(5);
const ETCD_URL: &str = "http://127.0.0.1:2379";
const SERVER_URL: &str = "https://127.0.0.1:6443";
/// The cluster's own flags that decide where objects are stored and how they are decoded.
const STORAGE_FLAGS: [&str; 5] = [
    "emulated-version",
    "etcd-prefix",
    "feature-gates",
    "runtime-config",
    "storage-media-type",
];

/// A drill's control plane, prepared but not started.
pub(super) struct ControlPlane {
    work: WorkDir,
    tools: EtcdTools,
    size: u64,
    apiserver: PathBuf,
    user: Owner,
    pub(super) arguments: Vec<String>,
    kubeconfig: Zeroizing<String>,
}

impl ControlPlane {
    /// Generates keys and arguments for the rebuilt data in `work`.
    pub(super) async fn prepare(
        work: WorkDir,
        tools: EtcdTools,
        size: u64,
        spec: &ValidSpec,
        digests: &DigestCache,
        encryption: &[u8],
    ) -> Result<Self, AgentError> {
        let pki = |error| issue::pki_error(CONTEXT, &error);
        let ca = Ca::generate(CaName::Kubernetes, "drill", time::now_s(), issue::serial()?)
            .map_err(pki)?;
        let issue = |kind| -> Result<_, AgentError> {
            let key = CertKey::generate("drill").map_err(pki)?;
            let request = key.request("drill").map_err(pki)?;
            let host = ("localhost", Ipv4Addr::LOCALHOST.into());
            Ok((
                issue::sign_with(&ca, kind, spec, host, None, &request)?,
                key.pem(),
            ))
        };
        let (server, admin) = (issue(CertKind::Apiserver)?, issue(CertKind::Admin)?);
        let accounts = ServiceAccountKeys::generate().map_err(pki)?;
        let mut files = vec![
            ("client-ca-file", ca.certificate_pem().as_bytes()),
            ("tls-cert-file", server.0.as_bytes()),
            ("tls-private-key-file", server.1.as_bytes()),
            ("service-account-key-file", accounts.public_pem.as_bytes()),
            (
                "service-account-signing-key-file",
                accounts.private_pem.as_bytes(),
            ),
        ];
        files.extend((encryption != NO_ENCRYPTION).then_some((encryption::FLAG, encryption)));
        let user = work::owner_of(ComponentName::KubeApiserver).await?;
        let mut arguments = arguments(spec);
        for (flag, content) in files {
            let written = work.create(flag, user)?.write_all(content);
            written.map_err(|error| io_error(CONTEXT, &work.path(flag), &error))?;
            arguments.push(format!("--{flag}={}", work.path(flag).display()));
        }
        let kubeconfig = Kubeconfig {
            cluster: "drill",
            server: SERVER_URL,
            ca_pem: ca.certificate_pem(),
            user: "drill",
            certificate_pem: &admin.0,
            key_pem: &admin.1,
        }
        .render();
        let apiserver = binary(spec, digests, "kube-apiserver").await?;
        Ok(Self {
            work,
            tools,
            size,
            apiserver,
            user,
            arguments,
            kubeconfig,
        })
    }

    /// Starts etcd and kube-apiserver, and counts the readable namespaces and Secrets. Dropping the future stops both.
    pub(super) async fn count(self) -> Result<(usize, usize), AgentError> {
        let (_waiting, abandoned) = oneshot::channel::<()>();
        let isolated = move || {
            raise_loopback()?;
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            Ok(runtime.block_on(async {
                tokio::select! {
                    counted = self.start_and_count() => counted,
                    _ = abandoned => Err(failed("it was interrupted")),
                }
            }))
        };
        let outcome = blocking(|| within_own_network(isolated).and_then(|outcome| outcome)).await;
        outcome
            .map_err(|error| failed(&format!("khad cannot create a network namespace: {error}")))?
    }

    async fn start_and_count(&self) -> Result<(usize, usize), AgentError> {
        let _etcd = self
            .tools
            .start(&self.work, ETCD, self.size, &format!(",{ETCD_URL}"), &[])
            .await?;
        let mut server = PrivateProcess::start(
            &self.work,
            &self.apiserver,
            &self.arguments,
            self.user,
            &self.work.path(""),
        )?;
        let api = Api::from_kubeconfig(&self.kubeconfig).map_err(|error| failed(&chain(&error)))?;
        // /readyz never passes while Secrets cannot be decrypted, whereas listing them reports the cause.
        let answers = || async {
            api.get("/api/v1/namespaces?limit=1")
                .await
                .map(drop)
                .map_err(|error| chain(&error))
        };
        server.wait_until(START_TIMEOUT, answers).await?;
        Ok((
            count(&api, "namespaces").await?,
            count(&api, "secrets").await?,
        ))
    }
}

fn arguments(spec: &ValidSpec) -> Vec<String> {
    let mut arguments = vec![format!("--etcd-servers={ETCD_URL}")];
    let fixed = [
        "--bind-address=127.0.0.1",
        "--advertise-address=192.0.2.1",
        "--secure-port=6443",
        "--authorization-mode=RBAC",
        "--service-account-issuer=https://drill.invalid",
        "--endpoint-reconciler-type=none",
        "--disable-admission-plugins=MutatingAdmissionWebhook,ValidatingAdmissionWebhook",
        // Lists then come from etcd, and the cache takes no memory.
        "--watch-cache=false",
    ];
    arguments.extend(fixed.map(str::to_owned));
    let own = &spec.control_plane.api_server.extra_args;
    arguments.extend(
        STORAGE_FLAGS
            .iter()
            .filter_map(|flag| Some(format!("--{flag}={}", own.get(*flag)?))),
    );
    arguments
}

async fn count(api: &Api, resource: &str) -> Result<usize, AgentError> {
    let (mut count, mut next) = (0, String::new());
    loop {
        let page = api
            .get(&format!("/api/v1/{resource}?limit=20&continue={next}"))
            .await;
        let page = page.map_err(|error| {
            failed(&format!(
                "the restored {resource} cannot be read: {}",
                chain(&error)
            ))
        })?;
        count += page["items"].as_array().map_or(0, Vec::len);
        page["metadata"]["continue"]
            .as_str()
            .unwrap_or_default()
            .clone_into(&mut next);
        if next.is_empty() {
            return Ok(count);
        }
    }
}

fn failed(cause: &str) -> AgentError {
    AgentError::new(codes::DRILL_FAILED, CONTEXT, cause, "")
}
