//! khanode's command line.

use std::net::IpAddr;
use std::path::PathBuf;

/// The agent of a khactl node
///
/// khanode runs in the foreground on each host, usually under systemd, and is idle until the host becomes a node. It then runs
/// containerd, the kubelet and the pod network. They keep running without khanode, so you can stop, restart or upgrade it at any time.
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "khanode", version)]
pub struct Arguments {
    /// khad's optional configuration file, for runDir, hostName and advertiseAddress
    #[arg(long, value_name = "FILE", default_value = "/etc/khactl/khad.yaml")]
    pub config: PathBuf,
    /// Directory for this node's state and images [default: /var/lib/khactl-node]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Directory of khad's socket [default: /run/khactl]
    #[arg(long, value_name = "DIR")]
    pub run_dir: Option<PathBuf>,
    /// This host's name, a DNS label [default: the short hostname, in lowercase]
    #[arg(long, value_name = "NAME")]
    pub host_name: Option<String>,
    /// This host's address [default: the source address of the default route]
    #[arg(long, value_name = "IP")]
    pub advertise_address: Option<IpAddr>,
    /// Instead of running in the foreground.
    #[command(subcommand)]
    pub once: Option<Once>,
}

/// A task after which khanode exits.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum Once {
    /// Remove this node's containers, network and state; `khactl reset` runs this when khanode is not running
    Reset {
        /// Proceed even if this node has not been removed from its cluster
        #[arg(long)]
        force: bool,
        /// Also remove the logs of containerd, the kubelet and the Pods
        #[arg(long)]
        logs: bool,
    },
}
