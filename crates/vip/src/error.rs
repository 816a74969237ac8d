//! Everything that can go wrong in khavip outside the lease thread.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

/// A failed action of khavip.
#[derive(Debug, thiserror::Error)]
pub enum VipError {
    /// A feed that cannot be meant.
    #[error("invalid {field} in the configuration from khad: {reason}")]
    Feed {
        /// Which field.
        field: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The named interface is not there.
    #[error(
        "interface {interface} for the VIP {vip} does not exist on this host: create it or correct `vip.interface`"
    )]
    NoInterface {
        /// The VIP.
        vip: String,
        /// The interface asked for.
        interface: String,
    },
    /// No interface is in the VIP's network.
    #[error(
        "no interface of this host has an address in the network of the VIP {vip}: add such an \
         address, or set `vip.interface`"
    )]
    NoNetwork {
        /// The VIP.
        vip: String,
    },
    /// The interface cannot carry announcements.
    #[error(
        "interface {interface} for the VIP {vip} has no Ethernet address: set `vip.interface` to an \
        Ethernet interface"
    )]
    NoEthernet {
        /// The VIP.
        vip: String,
        /// The interface.
        interface: String,
    },
    /// A process cannot be held.
    #[error(
        "self-fencing cannot kill {component} (process {pid}): if this host loses quorum, another \
         host takes over only after the component's Lease expires"
    )]
    Fence {
        /// Which component.
        component: String,
        /// Its process.
        pid: u32,
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// The address could not be put on its interface.
    #[error("the VIP {address} cannot be added to its interface")]
    Add {
        /// The VIP.
        address: IpAddr,
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// The kernel refused to talk about addresses.
    #[error("{doing} failed (khavip needs CAP_NET_ADMIN and CAP_NET_RAW)")]
    Netlink {
        /// What was being done.
        doing: &'static str,
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// A kernel setting could not be changed.
    #[error(
        "cannot set {}, so other interfaces may answer ARP requests for the VIP: set it manually",
        path.display()
    )]
    Setting {
        /// The setting's file.
        path: PathBuf,
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// A kernel setting could not be given its former value.
    #[error("cannot restore the previous value of {}: set it manually", path.display())]
    SettingLeft {
        /// The setting's file.
        path: PathBuf,
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// The kernel does not let this process have BPF programs.
    #[error(
        "khavip is not permitted to load the gate's BPF programs: run it as root, or with CAP_BPF and CAP_NET_ADMIN"
    )]
    BpfNotPermitted {
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// The kernel does not take the gate's programs.
    #[error(
        "the kernel rejected the gate's BPF programs{}: Linux 5.8 or later is required",
        said(verdict)
    )]
    BpfRefused {
        /// The last words of its verifier.
        verdict: String,
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// The gate's programs do not do what they are for.
    #[error(
        "the gate's BPF programs let packets of the VIP {vip} pass at the wrong time: check that \
         khavip does not run in a time namespace"
    )]
    BpfMisjudges {
        /// Whose packets.
        vip: IpAddr,
    },
    /// The programs are loaded, but the interface does not take them.
    #[error(
        "cannot attach the gate's BPF programs to the VIP's interface: check that the kernel has \
         `clsact` and `cls_bpf`, and that preference 1 is free (`tc filter show dev IF ingress`)"
    )]
    BpfNotAttached {
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// The program `nft` is not there.
    #[error("the nftables gate needs the `nft` binary: install nftables")]
    NftMissing,
    /// nftables do not let this process have a table.
    #[error(
        "khavip is not permitted to create the gate's nftables table (CAP_NET_ADMIN): {reason}"
    )]
    NftNotPermitted {
        /// What `nft` said.
        reason: String,
    },
    /// `nft` does not take the gate's rules.
    #[error(
        "nftables rejected the gate's rules: {reason}; Linux 5.16 or later is required, with \
         `netdev` chains at ingress and egress"
    )]
    NftRefused {
        /// What `nft` said.
        reason: String,
    },
    /// `nft` or the kernel's nftables could not be spoken to.
    #[error("an nftables operation for the gate failed")]
    Nft {
        /// What went wrong.
        #[source]
        cause: io::Error,
    },
    /// A gate that stands could not be closed, or not be taken away.
    #[error("a leftover gate cannot be {doing} (this requires root)")]
    GateLeft {
        /// What was being done.
        doing: &'static str,
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// A file that remembers what is to be cleared away: the VIP, settings.
    #[error("cannot access {}: check that the run directory exists and is owned by root", path.display())]
    Leftover {
        /// The file.
        path: PathBuf,
        /// What the kernel said.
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
        /// The file.
        path: PathBuf,
        /// What the kernel said.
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
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// What a dead khavip held could not be given back.
    #[error(
        "cannot release the lease of the previous khavip process, so the lease expires instead"
    )]
    Release {
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// The khavip that runs did not take a hand-over, or there is none.
    #[error("the VIP handover request to {} failed (no handover is needed if khavip is not running)", path.display())]
    HandOver {
        /// Its socket.
        path: PathBuf,
        /// The way to it, or its own word.
        #[source]
        cause: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The lease thread ended by itself.
    #[error("the lease thread exited: {reason}; khavip exits so that it is restarted")]
    LeaseEnded {
        /// What it said.
        reason: String,
    },
    /// The balancer ended by itself.
    #[error("the balancer exited unexpectedly; khavip exits so that it is restarted")]
    BalancerEnded,
    /// The Unix socket's server ended.
    #[error("serving {} failed", path.display())]
    Serve {
        /// The socket.
        path: PathBuf,
        /// What went wrong.
        #[source]
        cause: tonic::transport::Error,
    },
    /// Threads or signals could not be had.
    #[error("{doing} failed")]
    Runtime {
        /// What was being done.
        doing: &'static str,
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
}

/// In brackets, if there is anything.
fn said(words: &str) -> String {
    match words {
        "" => String::new(),
        words => format!(" ({words})"),
    }
}

/// An error with all its causes, on one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
