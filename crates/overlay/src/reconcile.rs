//! The loop that sets up the network, and repairs it after a network restart or a firewall reload.
//!
//! A repair belongs to the automatic action `correct-drift`.

use std::io;
use std::time::Duration;

use khactl_errors::codes;
use khactl_model::status::Problem;
use khactl_sys::clock::boottime;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::devices::Devices;
use crate::firewall::Firewall;
use crate::netlink::Mac;
use crate::paths::Probes;
use crate::policy_rules::PolicyRules;
use crate::{
    CHANGING, Health, Network, Options, devices, forwarding, host_services, iptables, layout,
    sysctls, tools,
};

const INTERVAL_MS: u64 = 3_000;
/// A pass reads every peer's entries.
const INTERVAL_MS_PER_PEER: u64 = 5;
/// These checks run commands.
const HOST_FIREWALL_INTERVAL: Duration = Duration::from_secs(20);

/// What the loop shares with the probes.
pub(crate) struct Channels<'a> {
    pub(crate) probes: &'a watch::Sender<Option<Probes>>,
    pub(crate) pod_probes: &'a watch::Sender<Option<forwarding::Probes>>,
    /// What the latter have found.
    pub(crate) forwarding_fault: &'a watch::Sender<Option<Problem>>,
    pub(crate) health: &'a watch::Sender<Health>,
}

pub(crate) async fn run(
    options: &Options,
    mut wanted: watch::Receiver<Option<Network>>,
    channels: Channels<'_>,
) {
    let (probes, health) = (channels.probes, channels.health);
    let mut reconciler = Reconciler::default();
    loop {
        let changing = CHANGING.lock().await;
        if wanted.has_changed().is_err() {
            return;
        }
        let network = wanted.borrow_and_update().clone();
        let mut found = if let Some(network) = &network {
            reconciler.note_blocked(&health.borrow());
            reconciler.pass(options, network).await
        } else {
            reconciler = Reconciler::default();
            Health::default()
        };
        drop(changing);
        if let Some(probes) = &reconciler.probes {
            found.paths = probes.paths(&health.borrow().paths);
        }
        probes.send_replace(reconciler.probes.clone());
        channels
            .pod_probes
            .send_replace(reconciler.pod_probes.clone());
        if reconciler.pod_probes.is_some() {
            found
                .problems
                .extend(channels.forwarding_fault.borrow().clone());
        }
        if *health.borrow() != found {
            for problem in &found.problems {
                tracing::warn!(code = %problem.code, "{}", problem.text);
            }
            health.send_replace(found);
        }
        let peers = network.map_or(0, |network| network.peers.len() as u64);
        let _unchanged = timeout(
            Duration::from_millis(INTERVAL_MS + INTERVAL_MS_PER_PEER * peers),
            wanted.changed(),
        )
        .await;
    }
}

#[derive(Default)]
struct Reconciler {
    firewall: Firewall,
    policy_rules: PolicyRules,
    /// When the host's firewall was last checked, and the result.
    host_firewall: Option<(Duration, Option<Problem>)>,
    /// The interface and the port for which the running firewalld has been configured.
    opened: Option<(String, u16)>,
    /// Whether a probe has found the VXLAN port blocked.
    blocked: bool,
    probes: Option<Probes>,
    pod_probes: Option<forwarding::Probes>,
}

impl Reconciler {
    /// Asking firewalld takes seconds of CPU time, so its settings are compared again only when the port turns out to be blocked.
    fn note_blocked(&mut self, health: &Health) {
        let blocked = health.paths.iter().any(|path| path.underlay);
        if blocked && !self.blocked {
            (self.opened, self.host_firewall) = (None, None);
        }
        self.blocked = blocked;
    }

    async fn pass(&mut self, options: &Options, network: &Network) -> Health {
        let mut problems = Vec::new();
        let result = if let Some(mac) = layout::mac(&network.config.ranges) {
            self.set_up(options, network, mac, &mut problems)
                .await
                .map(|devices| Some((devices, mac)))
        } else {
            // An earlier range may now belong to another node.
            tools::remove_file(&options.cni_file()).map(|_| None)
        };
        let enforces = network.runs_pods && network.config.network_policy;
        let followed = Box::pin(self.policy_rules.follow(options, enforces, boottime())).await;
        problems.extend(host_problem("NetworkPolicy rules", followed));
        let previous = (self.probes.take(), self.pod_probes.take());
        if let Ok(Some((devices, mac))) = &result {
            let (owned, mtu) = (network.clone(), devices.mtu);
            let of_pods = tools::blocking(move || {
                let closed = forwarding::of_default_route(&owned)?;
                Ok((forwarding::Probes::new(previous.1, &owned, mtu)?, closed))
            });
            let of_pods = of_pods.await.map(|(probes, closed)| {
                self.pod_probes = probes;
                problems.extend(closed);
            });
            let of_paths = Probes::new(previous.0.as_ref(), network, devices, *mac)
                .map(|probes| self.probes = Some(probes));
            if let Err(error) = of_paths.and(of_pods) {
                let text = format!("cannot probe the pod network: {error}");
                problems.push(Problem::new(codes::OVERLAY_PROBE_FAILED, text));
            }
        }
        if let Err(error) = &result {
            let text = format!("cannot set up the pod network: {error}");
            problems.push(Problem::new(codes::OVERLAY_SETUP_FAILED, text));
        }
        if let Some(peer) = network
            .peers
            .iter()
            .find(|peer| peer.address.is_ipv4() != network.address.is_ipv4())
        {
            let text = format!(
                "the pod network cannot reach the host at {} from {}",
                peer.address, network.address
            );
            problems.push(Problem::new(codes::OVERLAY_FAMILIES_DIFFER, text));
        }
        Health {
            ready: matches!(result, Ok(Some(_))),
            problems,
            paths: Vec::new(),
        }
    }

    /// The order matters: forwarding and the VXLAN port are filtered before they begin to work, and
    /// the CNI configuration makes the Node Ready.
    async fn set_up(
        &mut self,
        options: &Options,
        network: &Network,
        mac: Mac,
        problems: &mut Vec<Problem>,
    ) -> io::Result<Devices> {
        let changes = sysctls::record_forwarding(options, &network.pod_cidrs)?;
        let unmanaged = host_services::set_unmanaged(options, true).await;
        problems.extend(host_problem("NetworkManager", unmanaged));
        let reloaded = self.firewall.ensure(options, network).await?;
        sysctls::set_all(&changes)?;
        let owned = network.clone();
        let devices = tools::blocking(move || devices::ensure(&owned, mac)).await?;
        sysctls::forward_on_own_devices()?;
        if network.runs_pods
            && network
                .pod_cidrs
                .iter()
                .any(|cidr| cidr.address().is_ipv4())
        {
            sysctls::forward_on_uplink(options, &devices.underlay)?;
        }
        let port = network.config.port();
        if reloaded
            || self.opened.as_ref().is_some_and(|(_, old)| *old != port)
            || self
                .host_firewall
                .as_ref()
                .is_none_or(|(at, _)| boottime().saturating_sub(*at) >= HOST_FIREWALL_INTERVAL)
        {
            let result = self
                .open_host_firewall(options, network, devices.underlay.clone())
                .await;
            self.host_firewall = Some((boottime(), host_problem("firewall", result)));
        }
        problems.extend(
            self.host_firewall
                .as_ref()
                .and_then(|(_, found)| found.clone()),
        );
        // A member that gets a kubelet has only its overlay address at first.
        let ranges = &network.config.ranges;
        if network.runs_pods && ranges.iter().all(|range| range.host_bits() > 0) {
            tools::write_file(
                &options.cni_file(),
                &layout::cni_config(ranges, devices.mtu),
            )?;
        }
        Ok(devices)
    }

    async fn open_host_firewall(
        &mut self,
        options: &Options,
        network: &Network,
        interface: String,
    ) -> io::Result<()> {
        let wanted = (interface, network.config.port());
        if !host_services::firewalld_runs(options).await {
            self.opened = None;
        } else if self.opened.as_ref() != Some(&wanted) {
            host_services::open_firewalld(options, &wanted.0, wanted.1, &network.pod_cidrs).await?;
            self.opened = Some(wanted);
        }
        iptables::allow_forwarding(&network.pod_cidrs).await
    }
}

fn host_problem(subject: &str, result: io::Result<()>) -> Option<Problem> {
    let text = format!(
        "cannot configure the host's {subject} for the pod network: {}",
        result.err()?
    );
    Some(Problem::new(codes::OVERLAY_HOST_SETTING_FAILED, text).about(subject))
}
