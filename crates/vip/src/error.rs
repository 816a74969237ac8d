//! Everything that can go wrong in khavip outside the lease thread.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

/// A failed action of khavip.
#[derive(Debug, thiserror::Error)]
pub enum VipError {
    #[error("invalid {field} in the configuration from khad: {reason}")]
    InvalidConfig { field: &'static str, reason: String },
    #[error(
        "interface {interface} for the VIP {vip} does not exist on this host: create it or correct `vip.interface`"
    )]
    NoInterface { vip: String, interface: String },
    /// No interface is in the VIP's network.
    #[error(
        "no interface of this host has an address in the network of the VIP {vip}: add such an \
         address, or set `vip.interface`"
    )]
    NoNetwork { vip: String },
    /// The interface cannot carry announcements.
    #[error(
        "interface {interface} for the VIP {vip} has no Ethernet address: set `vip.interface` to an \
        Ethernet interface"
    )]
    NoEthernet { vip: String, interface: String },
    /// A process could not be opened or killed.
    #[error(
        "self-fencing cannot kill {component} (process {pid}): if this host loses quorum, another \
         host takes over only after the component's Lease expires"
    )]
    Fence {
        component: String,
        pid: u32,
        #[source]
        cause: io::Error,
    },
    #[error("the VIP {address} cannot be added to its interface")]
    Add {
        address: IpAddr,
        #[source]
        cause: io::Error,
    },
    /// A netlink request failed.
    #[error("{action} failed (khavip needs CAP_NET_ADMIN and CAP_NET_RAW)")]
    Netlink {
        action: &'static str,
        #[source]
        cause: io::Error,
    },
    /// A kernel setting could not be changed.
    #[error(
        "cannot set {}, so other interfaces may answer ARP requests for the VIP: set it manually",
        path.display()
    )]
    Setting {
        path: PathBuf,
        #[source]
        cause: io::Error,
    },
    /// A kernel setting could not be given its former value.
    #[error("cannot restore the previous value of {}: set it manually", path.display())]
    SettingLeft {
        path: PathBuf,
        #[source]
        cause: io::Error,
    },
    #[error(
        "khavip is not permitted to load the gate's BPF programs: run it as root, or with CAP_BPF and CAP_NET_ADMIN"
    )]
    BpfNotPermitted {
        #[source]
        cause: io::Error,
    },
    #[error(
        "the kernel rejected the gate's BPF programs{}: Linux 5.8 or later is required",
        parenthesized(verdict)
    )]
    BpfRefused {
        /// The last line of the verifier's log.
        verdict: String,
        #[source]
        cause: io::Error,
    },
    /// The gate's programs failed their self-test.
    #[error(
        "the gate's BPF programs let packets of the VIP {vip} pass at the wrong time: check that \
         khavip does not run in a time namespace"
    )]
    BpfSelfTest { vip: IpAddr },
    #[error(
        "cannot attach the gate's BPF programs to the VIP's interface: check that the kernel has \
         `clsact` and `cls_bpf`, and that preference 1 is free (`tc filter show dev IF ingress`)"
    )]
    BpfNotAttached {
        #[source]
        cause: io::Error,
    },
    #[error("the nftables gate needs the `nft` binary: install nftables")]
    NftMissing,
    #[error(
        "khavip is not permitted to create the gate's nftables table (CAP_NET_ADMIN): {reason}"
    )]
    NftNotPermitted {
        /// The error output of `nft`.
        reason: khactl_errors::Quoted,
    },
    #[error(
        "nftables rejected the gate's rules (Linux 5.16 or later is required, with \
         `netdev` chains at ingress and egress): {reason}"
    )]
    NftRefused {
        /// The error output of `nft`.
        reason: khactl_errors::Quoted,
    },
    #[error("an nftables operation for the gate failed")]
    Nft {
        #[source]
        cause: io::Error,
    },
    #[error("a leftover gate cannot be {action} (this requires root)")]
    GateLeft {
        action: &'static str,
        #[source]
        cause: io::Error,
    },
    /// A file that records addresses or sysctls for later cleanup is inaccessible.
    #[error("cannot access {}: check that the run directory exists and is owned by root", path.display())]
    Leftover {
        path: PathBuf,
        #[source]
        cause: io::Error,
    },
    /// Another khavip runs here (rule P10).
    #[error("another khavip holds {}: stop it first", path.display())]
    AlreadyRunning {
        /// The lock's file.
        path: PathBuf,
    },
    /// The lock or the socket could not be made.
    #[error("cannot create {}: check that the run directory exists and is owned by root", path.display())]
    RunFile {
        path: PathBuf,
        #[source]
        cause: io::Error,
    },
    /// The lease thread did not start.
    #[error(
        "cannot start the lease on {bind}: check that this host has the address and that the port is free"
    )]
    Lease {
        /// Where its datagrams arrive.
        bind: std::net::SocketAddr,
        #[source]
        cause: io::Error,
    },
    #[error(
        "cannot release the lease of the previous khavip process, so the lease expires instead"
    )]
    Release {
        #[source]
        cause: io::Error,
    },
    /// khavip rejected the handover request, or is not running.
    #[error("the VIP handover request to {} failed (no handover is needed if khavip is not running)", path.display())]
    HandOver {
        /// Its socket.
        path: PathBuf,
        #[source]
        cause: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("the lease thread exited: {reason}; khavip exits so that it is restarted")]
    LeaseEnded { reason: String },
    #[error("the balancer exited unexpectedly; khavip exits so that it is restarted")]
    BalancerEnded,
    #[error("serving {} failed", path.display())]
    Serve {
        /// The socket.
        path: PathBuf,
        #[source]
        cause: tonic::transport::Error,
    },
    /// Setting up threads or signal handlers failed.
    #[error("{action} failed")]
    Runtime {
        action: &'static str,
        #[source]
        cause: io::Error,
    },
}

/// Empty text stays empty.
fn parenthesized(words: &str) -> String {
    match words {
        "" => String::new(),
        words => format!(" ({words})"),
    }
}
