//! Simulated node agents. Each has its own key, connection and Node object, and runs nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use khactl_lab::measure::now_us;
use khactl_model::nodes::{Desired, NODE_TOKEN_PREFIX, NodeReport, SYNC_HOLD_MS};
use khactl_net::{LiveCertificate, TlsFiles, connect_member, connect_pinned_from};
use khactl_pki::{CertKey, JoinToken};
use khactl_proto::v1::node_service_client::NodeServiceClient;
use khactl_proto::v1::{EnrolNodeRequest, NodeSyncRequest};
use khactl_tests::{Cluster, SOON, bundle_versions};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tokio::runtime::{Builder, Runtime};

const USES_PER_TOKEN: usize = 16;

/// The agents run until this is dropped.
pub(crate) struct Agents {
    _runtime: Runtime,
    /// When an agent last received a change or lost its connection.
    changed_us: Arc<AtomicU64>,
}

impl Agents {
    /// Whether every agent has completed a call without a change.
    pub(crate) fn are_idle(&self) -> bool {
        now_us().saturating_sub(self.changed_us.load(Relaxed)) > 2_000 * SYNC_HOLD_MS
    }
}

/// Enrols the agents from the lab's client.
pub(crate) fn start(cluster: &Cluster, count: u16) -> Result<Agents> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    // An agent joins from its own address, where the client's kernel also answers the members' probes.
    cluster.sh("client", "ip route add local 10.78.0.0/16 dev lo");
    let client = cluster.lab().client().address();
    for member in cluster.names() {
        cluster.sh(&member, &format!("ip route add 10.78.0.0/16 via {client}"));
    }
    // The runtime's threads inherit the network namespace.
    cluster.inside("client", || {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let changed_us = Arc::new(AtomicU64::new(now_us()));
        let (endpoint, version) = (cluster.endpoint("cp1"), bundle_versions().0);
        let mut api = cluster.api();
        let numbers: Vec<u16> = (0..count).collect();
        for batch in numbers.chunks(USES_PER_TOKEN) {
            let text = cluster.token("cp1", &["--role=node", &format!("--uses={}", batch.len())]);
            let token = JoinToken::parse(
                text.strip_prefix(NODE_TOKEN_PREFIX)
                    .context("not a node token")?,
            )?;
            for number in batch {
                let [high, low] = number.to_be_bytes();
                let (name, address) = (format!("sim{number}"), format!("10.78.{high}.{low}"));
                let agent =
                    runtime.block_on(Agent::enrol(&endpoint, &token, &name, &address, &version))?;
                runtime.spawn(agent.run(endpoint.clone(), Arc::clone(&changed_us)));
                let range = format!("10.{}.{low}.0/24", 128 + high);
                let node = json!({
                    "metadata": {"name": name},
                    "spec": {"podCIDR": range, "podCIDRs": [range]},
                    "status": {
                        "addresses": [{"type": "InternalIP", "address": address}],
                        "conditions": [{"type": "Ready", "status": "True"}],
                        "nodeInfo": {"kubeletVersion": version, "bootID": name},
                    },
                });
                api.drop_closed_connection();
                let created = api.call("POST", "/api/v1/nodes", &node.to_string(), SOON)?;
                ensure!(
                    created.status == 201,
                    "{}",
                    String::from_utf8_lossy(&created.body)
                );
            }
        }
        cluster.step(&format!("{count} agents are enrolled"));
        Ok(Agents {
            _runtime: runtime,
            changed_us,
        })
    })
}

struct Agent {
    name: String,
    kubelet_version: String,
    certificate: Arc<LiveCertificate>,
    desired: Desired,
}

impl Agent {
    async fn enrol(
        endpoint: &str,
        token: &JoinToken,
        name: &str,
        address: &str,
        kubelet_version: &str,
    ) -> Result<Self> {
        let key = CertKey::generate("agent")?;
        let request = EnrolNodeRequest {
            token_id: token.id().to_owned(),
            token_secret: token.secret().to_vec().into(),
            name: name.to_owned(),
            address: address.to_owned(),
            csr_pem: key.request(name)?,
            arch: if cfg!(target_arch = "aarch64") {
                "arm64"
            } else {
                "amd64"
            }
            .to_owned(),
            dry_run: false,
        };
        let mut client = NodeServiceClient::new(
            connect_pinned_from(Some(address.parse()?), endpoint, *token.pin().bytes()).await?,
        );
        let identity = client.enrol(request).await?.into_inner();
        let desired: Desired = serde_json::from_slice(&identity.desired_json)?;
        let certificate = LiveCertificate::new(&TlsFiles {
            ca_pem: desired.trust.agent_ca_pem.clone(),
            cert_pem: identity.certificate_pem,
            key_pem: key.pem(),
        })?;
        Ok(Self {
            name: name.to_owned(),
            kubelet_version: kubelet_version.to_owned(),
            certificate,
            desired,
        })
    }

    async fn run(mut self, mut endpoint: String, changed_us: Arc<AtomicU64>) {
        loop {
            match self.exchange(&endpoint, &changed_us).await {
                Ok(leader) => endpoint = leader,
                Err(error) => eprintln!("{}: {error:#}", self.name),
            }
            changed_us.store(now_us(), Relaxed);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Reports until the member names another leader, and returns that.
    async fn exchange(&mut self, endpoint: &str, changed_us: &AtomicU64) -> Result<String> {
        let (trust, own) = (&self.desired.trust, Some(Arc::clone(&self.certificate)));
        let channel =
            connect_member(endpoint, &trust.agent_ca_pem, trust.restored_at_ms, own).await?;
        let mut client = NodeServiceClient::new(channel);
        let mut request = NodeSyncRequest::default();
        loop {
            request.report_json = serde_json::to_vec(&self.report())?.into();
            let response = client.exchange(request.clone()).await?.into_inner();
            if !response.leader.is_empty() {
                return Ok(response.leader);
            }
            if !response.desired_json.is_empty() {
                self.desired = serde_json::from_slice(&response.desired_json)?;
            }
            if !response.desired_json.is_empty() || !response.peers_json.is_empty() {
                changed_us.store(now_us(), Relaxed);
            }
            request.desired_id = response.desired_id;
            request.peers_id = response.peers_id;
        }
    }

    fn report(&self) -> NodeReport {
        let config = self.desired.config.as_ref();
        let id = config.map(|config| config.id.clone()).unwrap_or_default();
        NodeReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            boot_id: self.name.clone(),
            config_id: id.clone(),
            fetched_id: id,
            kubelet_version: self.kubelet_version.clone(),
            blocks_external: true,
            healthy: true,
            keys_revision: self.desired.trust.keys_revision,
            ..NodeReport::default()
        }
    }
}
