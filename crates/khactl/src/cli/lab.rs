//! Labs.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `khactl lab …`
#[derive(Debug, Subcommand)]
pub enum LabCommand {
    /// Bring up a cluster of lab hosts: boot, init, join
    Up(LabUpArgs),
    /// Show a lab's hosts
    Status(LabName),
    /// Run a command on a lab host, or on the machine outside the cluster (`client`)
    Exec(LabExecArgs),
    /// Partition a host from all other hosts, or from one
    Cut(LabCutArgs),
    /// Give a host a faulty network, disk or CPU
    Impair(LabImpairArgs),
    /// End a host's partitions and impairments
    Heal(LabHostArgs),
    /// Power off a host abruptly
    Kill(LabHostArgs),
    /// Boot a host that is off
    Start(LabHostArgs),
    /// Shut down a host gracefully and boot it again
    Reboot(LabHostArgs),
    /// Freeze a host to simulate a hang
    Pause(LabHostArgs),
    /// Resume a paused host
    Resume(LabHostArgs),
    /// Delete a lab, including its disks
    Down(LabName),
    /// Bring up three hosts, kill the VIP's holder and the leader under load, print the outage
    Demo(LabDemoArgs),
    /// Open connections to an address and print one JSON line for each, until stdin closes
    #[command(hide = true)]
    Probe(LabProbeArgs),
    /// Write and read ConfigMaps and print one JSON line for each, until stdin closes
    #[command(hide = true)]
    Write(LabWriteArgs),
    /// Check that every write acknowledged to `lab write` is stored
    #[command(hide = true)]
    Verify(LabVerifyArgs),
}

/// Which lab.
#[derive(Debug, Clone, Args)]
pub struct LabName {
    /// The lab's name
    #[arg(long, value_name = "LAB", default_value = "lab")]
    pub name: String,
}

/// `khactl lab up`
#[derive(Debug, Clone, Args)]
pub struct LabUpArgs {
    /// Which lab
    #[command(flatten)]
    pub lab: LabName,
    /// Number of control-plane hosts
    #[arg(long, value_name = "NUMBER", default_value_t = 3)]
    pub hosts: usize,
    /// Number of nodes (n1, n2, …) that khactl runs; with nodes, the control-plane hosts also become tainted nodes
    #[arg(
        long,
        value_name = "NUMBER",
        default_value_t = 0,
        conflicts_with = "workers"
    )]
    pub nodes: usize,
    /// Number of workers (w1, w2, …) that join with kubeadm; with workers, the control-plane hosts also become tainted nodes
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub workers: usize,
    /// The bundle directory [default: the default release, downloaded once into ~/.cache/khactl]
    #[arg(
        long,
        value_name = "DIR",
        env = "KHACTL_BUNDLE",
        hide_env_values = true
    )]
    pub bundle: Option<PathBuf>,
    /// Put the hosts on separate subnets behind two routers, and announce the VIP over BGP; needs FRR and BIRD
    #[arg(long, conflicts_with = "workers")]
    pub routed: bool,
    /// Give each control-plane host a block device of its own, which `lab impair` can slow down or stall
    #[arg(long)]
    pub disks: bool,
    /// Boot the hosts without creating a cluster
    #[arg(long)]
    pub idle: bool,
}

/// A host of a lab.
#[derive(Debug, Args)]
pub struct LabHostArgs {
    /// The host's name
    pub host: String,
    /// Which lab
    #[command(flatten)]
    pub lab: LabName,
}

/// `khactl lab cut`
#[derive(Debug, Args)]
pub struct LabCutArgs {
    /// The host's name
    pub host: String,
    /// Partition it from this host only
    #[arg(long, value_name = "HOST")]
    pub from: Option<String>,
    /// Drop only the packets that HOST sends to the other host
    #[arg(long, requires = "from")]
    pub one_way: bool,
    /// Which lab
    #[command(flatten)]
    pub lab: LabName,
}

/// `khactl lab impair`
#[derive(Debug, Args)]
pub struct LabImpairArgs {
    /// The host's name
    pub host: String,
    /// Which fault
    #[command(flatten)]
    pub fault: LabFaultArgs,
    /// Impair only the link to this host
    #[arg(long, value_name = "HOST")]
    pub from: Option<String>,
    /// Impair only the packets that HOST sends
    #[arg(long)]
    pub one_way: bool,
    /// Which lab
    #[command(flatten)]
    pub lab: LabName,
}

/// The fault of `khactl lab impair`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct LabFaultArgs {
    /// Silently drop IP packets that are larger than this
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u16).range(68..1500))]
    pub mtu: Option<u16>,
    /// Drop this share of the packets at random, in each direction
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
    pub loss: Option<u8>,
    /// Add this many milliseconds to each round trip; needs python3
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u16).range(1..))]
    pub delay: Option<u16>,
    /// Drop the TCP and UDP packets from and to this port
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub block_port: Option<u16>,
    /// Cut the host off from the client, which acts as its gateway
    #[arg(long)]
    pub lose_gateway: bool,
    /// Make synchronous writes take about 100 ms; needs `lab up --disks`
    #[arg(long)]
    pub slow_disk: bool,
    /// Let no write to the disk complete; needs `lab up --disks`
    #[arg(long)]
    pub stuck_disk: bool,
    /// Let khad, etcd and the Kubernetes components run for about a tenth of the time
    #[arg(long)]
    pub slow_cpu: bool,
    /// Let the API server run for about a tenth of the time
    #[arg(long)]
    pub slow_api_server: bool,
}

/// `khactl lab exec`
#[derive(Debug, Args)]
pub struct LabExecArgs {
    /// The host's name
    pub host: String,
    /// Which lab
    #[command(flatten)]
    pub lab: LabName,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

/// `khactl lab demo`
#[derive(Debug, Args)]
pub struct LabDemoArgs {
    /// Which lab
    #[command(flatten)]
    pub lab: LabName,
    /// Number of nodes for a web application at the VIP; with two or more, one of them loses power too
    #[arg(
        long,
        value_name = "NUMBER",
        default_value_t = 0,
        conflicts_with = "workers"
    )]
    pub nodes: usize,
    /// Like --nodes, with workers that join with kubeadm
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub workers: usize,
    /// The bundle directory [default: the default release, downloaded once into ~/.cache/khactl]
    #[arg(
        long,
        value_name = "DIR",
        env = "KHACTL_BUNDLE",
        hide_env_values = true
    )]
    pub bundle: Option<PathBuf>,
    /// Delete the lab afterwards
    #[arg(long)]
    pub down: bool,
}

/// `khactl lab probe`
#[derive(Debug, Args)]
pub struct LabProbeArgs {
    /// The address and port
    #[arg(long, value_name = "IP:PORT")]
    pub target: SocketAddr,
    /// Milliseconds between two connections
    #[arg(long, value_name = "MS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    pub every_ms: u64,
    /// Request a web page on each connection
    #[arg(long)]
    pub http: bool,
}

/// `khactl lab write`
#[derive(Debug, Args)]
pub struct LabWriteArgs {
    /// The kubeconfig to write with
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: PathBuf,
    /// The prefix of the ConfigMap names
    #[arg(long, value_name = "NAME", default_value = "lab-write")]
    pub prefix: String,
    /// Milliseconds between two writes
    #[arg(long, value_name = "MS", default_value_t = 20)]
    pub every_ms: u64,
    /// Wait for each answer, as Kubernetes clients do, instead of reconnecting after one second
    #[arg(long)]
    pub wait: bool,
}

/// `khactl lab verify`
#[derive(Debug, Args)]
pub struct LabVerifyArgs {
    /// The kubeconfig to read with
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: PathBuf,
    /// The output of `lab write`
    #[arg(value_name = "FILE")]
    pub written: PathBuf,
}
