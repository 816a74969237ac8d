//! Commands for a host's life cycle: preflight, init, join, remove, leave, recover and reset.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::{NewSpecArgs, Vip};
use crate::timespan;

/// `khactl preflight`
#[derive(Debug, Args)]
pub struct PreflightArgs {
    /// The cluster's spec, or - for standard input; if omitted, checks that need a spec are skipped
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Check for a join: do not require files that the members provide
    #[arg(long)]
    pub join: bool,
    /// Check for a join as a witness, which may be outside the VIP's network; with --peer, also its distance
    #[arg(long, requires = "file", conflicts_with = "node")]
    pub witness: bool,
    /// Check this host as a node, not as a control-plane host
    #[arg(long, conflicts_with_all = ["file", "peers"])]
    pub node: bool,
    /// A host that must be reachable from this one; may be repeated
    #[arg(long = "peer", value_name = "ADDRESS")]
    pub peers: Vec<IpAddr>,
}

/// `khactl init`
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("source").args(["vip", "file", "dry_run"]).required(true).multiple(true))]
#[command(group = clap::ArgGroup::new("import").args(["etcd_snapshot", "dry_run"]).multiple(true))]
pub struct InitArgs {
    /// The cluster's spec, or - for standard input; missing bundles in the default directories are downloaded
    #[arg(
        short,
        long,
        value_name = "FILE",
        conflicts_with_all = ["vip", "routed", "name", "kubernetes", "etcd", "bundle", "store", "nodes", "node_bundle", "no_local_storage", "network_policy", "no_network_policy", "pod_cidr", "service_cidr"]
    )]
    pub file: Option<PathBuf>,
    /// Generate a spec with this VIP, and download the binaries; once per IP family
    #[arg(
        long,
        value_name = "ADDRESS",
        value_parser = Vip::parse,
        conflicts_with = "etcd_snapshot"
    )]
    pub vip: Vec<Vip>,
    /// The rest of the spec for `--vip`
    #[command(flatten)]
    pub spec: NewSpecArgs,
    /// A mirror with the upstream layout, or a directory of binaries [default: $KHACTL_MIRROR, or else upstream]
    #[arg(long, value_name = "DIR|URL", conflicts_with = "bundle")]
    pub from: Option<String>,
    /// Use this Kubernetes CA: its certificate, with its chain and root, in PEM
    #[arg(long, value_name = "FILE", requires = "ca_key", conflicts_with_all = ["from_kubeadm", "etcd_snapshot", "dry_run"])]
    pub ca_certificate: Option<PathBuf>,
    /// That CA's unencrypted RSA or ECDSA key, in PEM
    #[arg(long, value_name = "FILE", requires = "ca_certificate", conflicts_with_all = ["from_kubeadm", "etcd_snapshot", "dry_run"])]
    pub ca_key: Option<PathBuf>,
    /// How long to wait for the API to respond at the VIP
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = timespan::parse)]
    pub timeout: Duration,
    /// Return once the cluster state is stored; the agent continues in the background, and other hosts can already join
    #[arg(long)]
    pub no_wait: bool,
    /// Import a stopped kubeadm cluster: its /etc/kubernetes, or a copy of it
    #[arg(long, value_name = "DIR", requires = "import")]
    pub from_kubeadm: Option<PathBuf>,
    /// A snapshot of that cluster's etcd, from `etcdctl snapshot save`
    #[arg(long, value_name = "FILE", requires = "from_kubeadm")]
    pub etcd_snapshot: Option<PathBuf>,
    /// Print the spec of the import and what it would drop, and change nothing; the kubeadm cluster may still be running
    #[arg(long, requires = "from_kubeadm", conflicts_with_all = ["routed", "kubernetes", "etcd", "from", "nodes", "node_bundle", "no_local_storage", "network_policy", "no_network_policy", "pod_cidr", "service_cidr"])]
    pub dry_run: bool,
}

/// `khactl join`
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The address of any member; the default port is 9443
    #[arg(value_name = "HOST[:PORT]")]
    pub member: String,
    /// A join token from `khactl token create`
    #[arg(
        long,
        value_name = "TOKEN",
        env = "KHACTL_TOKEN",
        hide_env_values = true
    )]
    pub token: String,
    /// How long to wait for this host to become ready
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = timespan::parse)]
    pub timeout: Duration,
}

/// `khactl remove`
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The host to remove
    pub host: String,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Proceed even if this reduces fault tolerance, and do not drain the host's Pods
    #[arg(long)]
    pub force: bool,
    /// Confirm that the host is off, so that its stateful Pods can start elsewhere
    #[arg(long)]
    pub powered_off: bool,
    /// How long to wait for the removal
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = timespan::parse)]
    pub timeout: Duration,
}

/// `khactl leave`
#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Proceed even if this reduces fault tolerance, and do not drain the host's Pods
    #[arg(long)]
    pub force: bool,
    /// How long to wait for this host to leave
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = timespan::parse)]
    pub timeout: Duration,
}

/// `khactl recover`
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// How long to wait for this host to become ready
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = timespan::parse)]
    pub timeout: Duration,
}

/// `khactl reset`
#[derive(Debug, Args)]
pub struct ResetArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Proceed even if this host is a member, even the last one, or a node of a working cluster
    #[arg(long)]
    pub force: bool,
    /// Also delete the components' logs
    #[arg(long)]
    pub logs: bool,
    /// Also delete the built-in backups and their key files, which hold the cluster's data and keys
    #[arg(long)]
    pub delete_backups: bool,
    /// How long to wait for the reset
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = timespan::parse)]
    pub timeout: Duration,
}
