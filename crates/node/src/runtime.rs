//! Reconciles containerd, the kubelet and the network with the stored state, and fills the report.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use khactl_bundle::node::PAUSE_IMAGE;
use khactl_bundle::{Manifest, digest};
use khactl_errors::codes;
use khactl_host::probe::Probe;
use khactl_host::process::{ProcessName, ProcessSpec, Processes};
use khactl_host::{files, logs, network};
use khactl_model::nodes::{Desired, NodeConfig, Trust};
use khactl_model::spec::AddressPrefix;
use khactl_overlay::{Health, Network};
use khactl_sys::clock::boottime;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::credentials::{self, KUBELET_PEM, KUBERNETES_CA};
use crate::error::{self, Context, NodeError, Result};
use crate::render::{self, Platform};
use crate::state::{Membership, Node};
use crate::{bundle, containers, link, preflight, settings, tool};

pub(crate) const ACTIVE: &str = "active.json";
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const STARTING_INTERVAL: Duration = Duration::from_millis(200);
/// How long a process may take to pass its health check.
const START_TIMEOUT: Duration = Duration::from_mins(1);
const STOP_GRACE: Duration = Duration::from_secs(10);
/// The shortest time between two attempts that are costly: an import of images, or a restart for a serving certificate.
const RETRY_INTERVAL: Duration = Duration::from_secs(20);
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// What the running Pods were started with.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Active {
    config: Option<NodeConfig>,
    ranges: Vec<AddressPrefix>,
}

struct Runtime {
    node: Arc<Node>,
    processes: Processes,
    network: watch::Sender<Option<Network>>,
    /// Set once the kernel is prepared: whether that was for Pods.
    prepared: Option<bool>,
    /// Zero unless the last import of images failed.
    import_after: Duration,
    /// The CAs and the credentials that the kubelet was last started with. The files may already hold newer ones.
    kubelet_keys: Option<(String, String)>,
}

/// Starts the tasks of a joined node.
pub(crate) async fn start(node: &Arc<Node>, tasks: &mut JoinSet<()>) -> Result<()> {
    let processes = node.processes().await?;
    let (network, wanted) = watch::channel(None);
    let (reporter, health) = watch::channel(Health::default());
    let runtime = Runtime {
        node: Arc::clone(node),
        processes,
        network,
        prepared: None,
        import_after: Duration::ZERO,
        kubelet_keys: None,
    };
    tasks.spawn(runtime.run(health));
    tasks.spawn(khactl_overlay::run(node.config.overlay(), wanted, reporter));
    tasks.spawn(link::run(Arc::clone(node)));
    tasks.spawn(bundle::run(Arc::clone(node)));
    Ok(())
}

/// The kubelet stops first, or it would start the containers again.
pub(crate) async fn stop(node: &Node, processes: &Processes) -> Result<()> {
    processes
        .stop(ProcessName::Kubelet, STOP_GRACE)
        .await
        .context("stop the kubelet")?;
    processes
        .stop(ProcessName::Containerd, STOP_GRACE)
        .await
        .context("stop containerd")?;
    containers::stop_all(&node.config).await
}

impl Runtime {
    async fn run(mut self, mut health: watch::Receiver<Health>) {
        let node = Arc::clone(&self.node);
        let mut changes = self.processes.changes();
        let mut last_event = boottime();
        loop {
            let membership = node.current();
            let desired = &membership.desired;
            let outcome = if !desired.stop {
                Box::pin(self.reconcile(&membership)).await
            } else if node.report.borrow().stopped {
                Ok(true)
            } else {
                Box::pin(stop(&node, &self.processes)).await.map(|()| true)
            };
            let settled = outcome == Ok(true);
            let starting = outcome == Ok(false) && boottime() < last_event + START_TIMEOUT;
            let Health {
                ready,
                problems,
                paths,
            } = health.borrow_and_update().clone();
            // A lasting fault that has nothing to do with keys must not block a rotation.
            let keys_in_use = !starting
                && !credentials::agent_is_due(&node, &desired.trust)
                && (desired.stop
                    || !node.config.owns_kubelet()
                    || self.kubelet_has_keys(&desired.trust));
            node.set_error("runtime", outcome.err());
            node.set_problems("network", problems);
            node.update_report(|report| {
                report.stopped = settled && desired.stop;
                report.healthy = settled && !desired.stop && (ready || desired.network.is_none());
                report.paths = paths;
                report.reboot_required = khactl_host::reboot::is_required();
                report.certificates_expire_at_ms = credentials::first_expiry_ms(&node);
                if keys_in_use {
                    report.keys_revision = desired.trust.keys_revision;
                }
            });
            node.set_error(
                "logs",
                logs::rotate(node.config.log_dir())
                    .await
                    .context("rotate the logs")
                    .err(),
            );
            tokio::select! {
                () = tokio::time::sleep(if starting { STARTING_INTERVAL } else { IDLE_INTERVAL }) => {}
                () = node.wake.notified() => last_event = boottime(),
                Ok(()) = changes.changed() => last_event = boottime(),
                Ok(()) = health.changed() => {}
            }
        }
    }

    fn kubelet_has_keys(&self, trust: &Trust) -> bool {
        let running = self
            .processes
            .fact(ProcessName::Kubelet)
            .is_some_and(|fact| fact.running);
        let pem = self.node.read(KUBELET_PEM);
        !credentials::kubelet_is_due(&pem, trust)
            && !runs_with_other_keys(
                running,
                self.kubelet_keys.as_ref(),
                &trust.kubernetes_ca_pem,
                &pem,
            )
    }

    /// Returns whether every process that should run is healthy.
    async fn reconcile(&mut self, membership: &Membership) -> Result<bool> {
        let node = Arc::clone(&self.node);
        let (config, desired) = (&node.config, &membership.desired);
        let mut active: Active = node.load(ACTIVE)?;
        let pods = desired.config.is_some() || active.config.is_some();
        if pods && !config.owns_kubelet() {
            // A member may get its kubelet long after it was attached.
            preflight::refuse_blocking(&preflight::for_kubelet(config, Some(desired)))?;
            node.write("kubelet.yaml", "").await?;
        }
        self.connect(desired, pods).await?;

        let fetched = desired
            .config
            .as_ref()
            .filter(|wanted| bundle::manifest(config, &wanted.bundle_digest).is_some());
        if let Some(wanted) = fetched {
            node.update_report(|report| report.fetched_id.clone_from(&wanted.id));
            if switches(active.config.as_ref(), wanted, desired.switch) {
                active.config = Some(wanted.clone());
                node.store(ACTIVE, &active).await?;
            }
        }
        let Some(current) = active.config.clone() else {
            return Ok(!pods);
        };
        node.update_report(|report| {
            // Reported even if the start fails, so that a rollout can replace a broken configuration.
            if report.config_id != current.id {
                report.config_id.clone_from(&current.id);
                report.healthy = false;
            }
        });
        let manifest = bundle::manifest(config, &current.bundle_digest)
            .ok_or_else(|| error::failed("use the node bundle", "some of its files are missing"))?;
        let version = |name: &str| {
            manifest
                .programs
                .get(name)
                .map(|entry| entry.version.clone())
                .unwrap_or_default()
        };
        node.update_report(|report| {
            report.kubelet_version = version("kubelet");
            report.containerd_version = version("containerd");
        });
        bundle::activate(config, &current.bundle_digest).await?;
        self.follow_ranges(desired, &mut active).await?;
        node.set_error("mirrors", self.write_mirrors(desired).await.err());

        let platform = Platform::detect(config);
        if !self
            .containerd(desired, &current, &manifest, &platform)
            .await?
        {
            return Ok(false);
        }
        // A failed import must not keep the kubelet from running the other Pods.
        if boottime() >= self.import_after {
            let imported = containers::import_images(
                &node,
                &current.bundle_digest,
                &manifest,
                platform.snapshotter,
            )
            .await;
            self.import_after = if imported.is_ok() {
                Duration::ZERO
            } else {
                boottime() + RETRY_INTERVAL
            };
            node.set_error("images", imported.err());
        }
        let pem = node.read(KUBELET_PEM);
        if pem.is_empty() || !self.kubelet(membership, &current, &platform, pem).await? {
            return Ok(false);
        }
        bundle::prune(&node, &current.bundle_digest).await?;
        Ok(self.import_after.is_zero())
    }

    /// Prepares the kernel, and passes the desired network to the overlay.
    async fn connect(&mut self, desired: &Desired, pods: bool) -> Result<()> {
        if self.prepared != Some(pods) {
            settings::prepare_kernel(&self.node, pods, desired.network.is_some()).await?;
            if pods && desired.network.is_none() {
                khactl_overlay::enable_forwarding(&self.node.config.overlay(), &desired.pod_cidrs)
                    .context("enable IP forwarding")?;
            }
            self.prepared = Some(pods);
        }
        let wanted = desired
            .address
            .zip(desired.network.clone())
            .map(|(address, config)| Network {
                address,
                pod_cidrs: desired.pod_cidrs.clone(),
                service_cidrs: desired.service_cidrs.clone(),
                config,
                peers: self.node.peers.borrow().clone(),
                runs_pods: pods,
            });
        if *self.network.borrow() != wanted {
            self.network.send_replace(wanted);
        }
        Ok(())
    }

    /// Stops the sandboxes that have addresses of former ranges, once their replacements will get new ones.
    async fn follow_ranges(&self, desired: &Desired, active: &mut Active) -> Result<()> {
        let ranges = match &desired.network {
            Some(network) if !network.ranges.is_empty() && network.ranges != active.ranges => {
                &network.ranges
            }
            _ => return Ok(()),
        };
        let cni = self.node.read("cni/10-khactl.conflist");
        if !ranges
            .iter()
            .all(|range| cni.contains(&format!("\"{range}\"")))
        {
            return Ok(());
        }
        if !active.ranges.is_empty() {
            tracing::warn!("this node's pod ranges have changed; restarting its Pods");
            stop(&self.node, &self.processes).await?;
        }
        active.ranges.clone_from(ranges);
        self.node.store(ACTIVE, &*active).await
    }

    async fn write_mirrors(&self, desired: &Desired) -> Result<()> {
        let directory = self.node.config.data("registries");
        for registry in tool::names_in(&directory) {
            if !desired.registry_mirrors.contains_key(&registry) {
                files::remove_tree(directory.join(registry))
                    .await
                    .context("remove a registry mirror")?;
            }
        }
        for (registry, url) in &desired.registry_mirrors {
            self.node
                .write(
                    &format!("registries/{registry}/hosts.toml"),
                    &render::mirror(url),
                )
                .await?;
        }
        Ok(())
    }

    async fn containerd(
        &self,
        desired: &Desired,
        current: &NodeConfig,
        manifest: &Manifest,
        platform: &Platform,
    ) -> Result<bool> {
        let config = &self.node.config;
        if desired.network.is_none() {
            settings::add_plugins(&self.node).await?;
        }
        let pause = manifest
            .programs
            .get(PAUSE_IMAGE)
            .map_or(&current.pause_image, |entry| &entry.version);
        let text = render::containerd(config, platform, pause, desired.network.is_some());
        self.node.write("containerd.toml", &text).await?;
        let args = vec![format!(
            "--config={}",
            config.data("containerd.toml").display()
        )];
        let running = self
            .ensure(self.spec(ProcessName::Containerd, current, args, &text))
            .await?;
        let healthy = running
            && tokio::net::UnixStream::connect(config.runtime("containerd.sock"))
                .await
                .is_ok();
        self.diagnose(ProcessName::Containerd, healthy)
    }

    async fn kubelet(
        &mut self,
        membership: &Membership,
        current: &NodeConfig,
        platform: &Platform,
        pem: String,
    ) -> Result<bool> {
        let action = "start the kubelet";
        let (config, desired) = (&self.node.config, &membership.desired);
        let address = desired
            .address
            .ok_or_else(|| error::failed(action, "this node has no recorded address"))?;
        let interfaces = network::interfaces().context(action)?;
        let Some((interface, _)) = network::interface_of(&interfaces, address) else {
            let advice = "restore the address, or run `khactl join` with a new token";
            return Err(NodeError::new(
                codes::ADDRESS_NOT_ON_HOST,
                action,
                format!("this host does not have its recorded address {address}"),
                advice,
            ));
        };
        let ips: Vec<String> = render::node_ips(address, desired, &interface.addresses)
            .iter()
            .map(ToString::to_string)
            .collect();
        let ca = &desired.trust.kubernetes_ca_pem;
        let text = format!("{:#}\n", render::kubelet(config, platform, current));
        let kubeconfig = format!("{:#}\n", render::kubeconfig(config, &desired.api_server));
        self.node.write(KUBERNETES_CA, ca).await?;
        self.node.write("kubelet.yaml", &text).await?;
        self.node.write("kubelet.conf", &kubeconfig).await?;

        let args = vec![
            format!("--config={}", config.data("kubelet.yaml").display()),
            format!("--kubeconfig={}", config.data("kubelet.conf").display()),
            format!("--hostname-override={}", membership.name),
            format!("--node-ip={}", ips.join(",")),
        ];
        // A kubelet registers only when it starts, and its Node may be missing after a restore or another join.
        let registration = (
            desired.trust.restored_at_ms,
            desired.last_restore,
            membership.token_id.as_deref().unwrap_or_default(),
        );
        let inputs = format!("{text}{kubeconfig}{ca}{pem}{registration:?}");
        let mut spec = self.spec(ProcessName::Kubelet, current, args, &inputs);
        // Not in the digest: the leader changes the taints of a registered Node.
        if !desired.taints.is_empty() {
            spec.args.push(format!(
                "--register-with-taints={}",
                desired.taints.join(",")
            ));
        }
        let certified = self.replace_serving_certificate(ca, &spec.digest).await?;
        let probe = Probe::http(
            SocketAddr::from(([127, 0, 0, 1], render::HEALTH_PORT)),
            "/healthz",
        );
        let healthy = self.ensure(spec).await? && probe.run(IDLE_INTERVAL).await.is_ready();
        self.kubelet_keys = certified.then(|| (ca.clone(), pem));
        Ok(self.diagnose(ProcessName::Kubelet, healthy)? && certified)
    }

    /// Makes the kubelet request a new serving certificate if the first CA has not signed it. Returns false while that has to wait.
    async fn replace_serving_certificate(&self, ca: &str, digest: &str) -> Result<bool> {
        let path = self.node.config.kubelet("pki/kubelet-server-current.pem");
        let pem = tool::text(&path);
        if pem.is_empty() || khactl_pki::is_signed_by(&pem, ca) {
            return Ok(true);
        }
        if let Some(fact) = self.processes.fact(ProcessName::Kubelet)
            && fact.digest == digest
        {
            // This kubelet has already asked. Either the cluster has a separate signer, or its signer still used the previous CA.
            if !ca
                .split_inclusive("-----END CERTIFICATE-----\n")
                .any(|one| khactl_pki::is_signed_by(&pem, one))
            {
                return Ok(true);
            }
            if boottime() < Duration::from_millis(fact.started_at_ms) + RETRY_INTERVAL {
                return Ok(false);
            }
        }
        let action = "replace the kubelet's serving certificate";
        self.processes
            .stop(ProcessName::Kubelet, STOP_GRACE)
            .await
            .context(action)?;
        files::remove(path).await.context(action)?;
        Ok(true)
    }

    /// A change of the bundle, `args` or `inputs` restarts the process.
    fn spec(
        &self,
        name: ProcessName,
        current: &NodeConfig,
        args: Vec<String>,
        inputs: &str,
    ) -> ProcessSpec<ProcessName> {
        let config = &self.node.config;
        let inherited = std::env::var("PATH").unwrap_or_default();
        let mut env = vec![(
            "PATH".to_owned(),
            format!(
                "{}:{}",
                config.data("bin").display(),
                search_path(&inherited)
            ),
        )];
        if name == ProcessName::Containerd {
            for key in ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"] {
                env.extend(std::env::var(key).ok().map(|value| (key.to_owned(), value)));
            }
        }
        ProcessSpec {
            name,
            program: bundle::directory(config, &current.bundle_digest).join(name.as_str()),
            digest: digest::of_bytes(
                format!("{}{args:?}{env:?}{inputs}", current.bundle_digest).as_bytes(),
            ),
            args,
            env,
            user: None,
        }
    }

    /// Returns false while the process waits for its restart.
    async fn ensure(&self, spec: ProcessSpec<ProcessName>) -> Result<bool> {
        if let Some(fact) = self.processes.fact(spec.name)
            && fact.digest == spec.digest
            && let Some(exit) = fact.exit
            && boottime() < Duration::from_millis(exit.at_ms) + restart_delay(fact.quick_exits)
        {
            return Ok(false);
        }
        let _guard = self.node.uninterrupted.read().await;
        let action = format!("start {}", spec.name);
        Box::pin(self.processes.ensure(spec))
            .await
            .context(&action)?;
        Ok(true)
    }

    /// Passes `healthy` on, unless the process has had enough time or attempts.
    fn diagnose(&self, name: ProcessName, healthy: bool) -> Result<bool> {
        let cause = match self.processes.fact(name).filter(|_| !healthy) {
            Some(fact) if fact.quick_exits >= 3 => {
                format!("it keeps exiting ({})", fact.unexpected_exits.last)
            }
            Some(fact)
                if fact.running
                    && boottime() > Duration::from_millis(fact.started_at_ms) + START_TIMEOUT =>
            {
                "it fails its health check".to_owned()
            }
            _ => return Ok(healthy),
        };
        let advice = format!(
            "see {} on the node",
            logs::path(&self.node.config.log_dir(), name.as_str()).display()
        );
        Err(NodeError::new(
            codes::NODE_HOST_PROCESS_DOWN,
            format!("run {name}"),
            cause,
            &advice,
        ))
    }
}

/// A node takes its first configuration at once, and later ones only in its turn.
fn switches(active: Option<&NodeConfig>, wanted: &NodeConfig, turn: bool) -> bool {
    active.is_none_or(|active| turn && active != wanted)
}

/// A stopped kubelet starts with the stored keys. Those of an adopted one are unknown at first.
fn runs_with_other_keys(
    running: bool,
    given: Option<&(String, String)>,
    ca: &str,
    pem: &str,
) -> bool {
    running && given.is_none_or(|given| given.0 != ca || given.1 != pem)
}

/// The standard directories, and the one in which khanode's own `PATH` has iptables: preflight accepts it there, and portmap runs it.
/// The rest of `inherited` is left out, because a different value restarts containerd and the kubelet.
fn search_path(inherited: &str) -> String {
    inherited
        .split(':')
        .find(|directory| Path::new(directory).join("iptables").is_file())
        .filter(|directory| !SEARCH_PATH.split(':').any(|known| known == *directory))
        .map_or_else(
            || SEARCH_PATH.to_owned(),
            |directory| format!("{SEARCH_PATH}:{directory}"),
        )
}

fn restart_delay(quick_exits: u32) -> Duration {
    Duration::from_millis(250) * ((1_u32 << quick_exits.min(6)) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_configuration_until_its_turn() {
        let old = NodeConfig::default();
        let new = NodeConfig {
            id: "new".into(),
            ..NodeConfig::default()
        };
        assert!(switches(None, &new, false));
        assert!(!switches(Some(&old), &new, false));
        assert!(switches(Some(&old), &new, true));
        assert!(!switches(Some(&new), &new, true));
    }

    #[test]
    fn only_a_running_kubelet_with_other_keys_delays_a_rotation() {
        let given = ("ca".to_owned(), "pem".to_owned());
        assert!(!runs_with_other_keys(true, Some(&given), "ca", "pem"));
        assert!(runs_with_other_keys(true, Some(&given), "new", "pem"));
        assert!(runs_with_other_keys(true, Some(&given), "ca", "new"));
        assert!(runs_with_other_keys(true, None, "ca", "pem"));
        assert!(!runs_with_other_keys(false, Some(&given), "new", "new"));
    }

    #[test]
    fn only_the_directory_of_iptables_extends_the_search_path() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().display();
        let inherited = format!("/nonexistent:{directory}:{SEARCH_PATH}");
        assert_eq!(search_path(&inherited), SEARCH_PATH);
        std::fs::write(scratch.path().join("iptables"), "").unwrap();
        assert_eq!(
            search_path(&inherited),
            format!("{SEARCH_PATH}:{directory}")
        );
    }

    #[test]
    fn restarts_slow_down_but_never_end() {
        assert_eq!(
            [0, 1, 2, u32::MAX].map(|exits| restart_delay(exits).as_millis()),
            [0, 250, 750, 15_750]
        );
    }
}
