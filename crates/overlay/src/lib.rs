//! The built-in pod network of one host: the VXLAN device, routes, masquerading and the CNI configuration.
//!
//! The kernel carries all traffic, so the network keeps working while khanode or the control plane is down.

mod cleanup;
mod connections;
mod devices;
mod echo;
mod external;
mod firewall;
mod forwarding;
mod host_services;
mod iptables;
pub mod kernel_probe;
mod layout;
mod netlink;
pub mod overlaps;
mod paths;
mod pod_links;
mod policy_rules;
mod preflight;
mod reconcile;
mod sysctls;
mod tools;
mod turned_on;
mod undo;

use std::net::IpAddr;
use std::path::PathBuf;

use khactl_model::event::Event;
use khactl_model::nodes::{NetworkConfig, Peer, PeerPath};
use khactl_model::spec::AddressPrefix;
use khactl_model::status::Problem;
use khactl_sys::capture::Instruction;
use tokio::sync::{Mutex, mpsc, watch};

pub use cleanup::remove;
pub use connections::host_sockets;
pub use preflight::{missing_tools, preflight};
pub use sysctls::enable_forwarding;

/// Held while the host is changed, so that a repair in progress cannot restore what [`remove`] deletes.
static CHANGING: Mutex<()> = Mutex::const_new(());

#[derive(Debug, Clone)]
pub struct Options {
    /// Holds the CNI configuration, and the record of the settings to undo.
    pub data_dir: PathBuf,
    /// The host is a container, so nothing outside its network namespace may be changed.
    pub nested: bool,
}

impl Options {
    fn cni_file(&self) -> PathBuf {
        self.data_dir.join("cni/10-khactl.conflist")
    }
}

/// The desired network of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// The recorded address, which is never a VIP.
    pub address: IpAddr,
    pub pod_cidrs: Vec<AddressPrefix>,
    pub service_cidrs: Vec<AddressPrefix>,
    pub config: NetworkConfig,
    /// It may include this host.
    pub peers: Vec<Peer>,
    pub runs_pods: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    pub ready: bool,
    pub problems: Vec<Problem>,
    /// What the probes of other hosts have found.
    pub paths: Vec<PeerPath>,
}

/// Sets up, repairs and probes the network, and resets Pods' connections to a lost host, until the sender of `wanted` is dropped.
/// Neither that nor `None` changes anything on the host. The resets are sent to `events`, without a time or a host.
pub async fn run(
    options: Options,
    wanted: watch::Receiver<Option<Network>>,
    health: watch::Sender<Health>,
    events: mpsc::Sender<Event>,
) {
    let resets = Box::pin(connections::run(wanted.clone(), &events));
    let (probes, wanted_probes) = watch::channel(None);
    let (pod_probes, wanted_pod_probes) = watch::channel(None);
    let fault = watch::Sender::new(None);
    let channels = reconcile::Channels {
        probes: &probes,
        pod_probes: &pod_probes,
        forwarding_fault: &fault,
        health: &health,
    };
    let repairs = Box::pin(reconcile::run(&options, wanted, channels));
    let measurements = Box::pin(futures::future::join(
        paths::run(wanted_probes, &health),
        forwarding::run(wanted_pod_probes, &fault),
    ));
    futures::future::join(resets, futures::future::select(repairs, measurements)).await;
}

/// One instruction of a socket filter. A comparison that holds continues with the next one.
const fn instruction(code: u16, if_false: u8, value: u32) -> Instruction {
    Instruction {
        code,
        if_true: 0,
        if_false,
        value,
    }
}
