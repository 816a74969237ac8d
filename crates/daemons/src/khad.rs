//! khad's command line.

use std::net::IpAddr;
use std::path::PathBuf;

/// The agent of a khactl control-plane host
///
/// khad runs in the foreground on each control-plane host, usually under systemd, and is idle until you run `khactl init` or
/// `khactl join`. It replicates the cluster state with the other agents, and supervises this host's components: etcd,
/// kube-apiserver, kube-controller-manager, kube-scheduler and khavip. The components keep running without khad, so you can
/// stop, restart or upgrade it at any time.
///
/// Command-line flags override the configuration file, which overrides the defaults.
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "khad", version)]
pub struct Arguments {
    /// Optional configuration file with dataDir, runDir, hostName and advertiseAddress
    #[arg(long, value_name = "FILE", default_value = "/etc/khactl/khad.yaml")]
    pub config: PathBuf,
    /// Directory for this host's state [default: /var/lib/khactl]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Directory on tmpfs for sockets and runtime state [default: /run/khactl]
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

/// What khad does at once and ends.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum Once {
    /// Remove everything that khactl created on this host; `khactl reset` runs this when khad is not running
    Reset {
        /// Proceed even if the local state shows that this host is a member of a cluster
        #[arg(long)]
        force: bool,
        /// Also remove the components' logs
        #[arg(long)]
        logs: bool,
        /// Also delete the built-in backups and their key files
        #[arg(long)]
        delete_backups: bool,
    },
    /// Stop this host's components gracefully at shutdown, after `khavip hand-over`
    ///
    /// Stops the controllers, the API server, etcd and khavip, in that order, whether or not khad is running. Returns when they
    /// have exited; khad restarts them the next time it starts. khactl-shutdown.service runs this command.
    EndComponents,
}
