//! The capabilities that khavip retains. Components with their own user retain none.

use rustix::thread::CapabilitySet;

/// The capabilities of khavip, and of the `nft` that it runs when BPF is unavailable. They exclude accessing other users' files,
/// switching users and changing file owners. Root-owned files, such as sysctls, remain writable.
const KHAVIP: [CapabilitySet; 10] = [
    // Netlink (the VIP, peers' neighbor entries, the gate), nftables, and attaching BPF programs to interfaces.
    CapabilitySet::NET_ADMIN,
    // VIP announcements and address conflict detection.
    CapabilitySet::NET_RAW,
    // The balancer may use a privileged port.
    CapabilitySet::NET_BIND_SERVICE,
    // The gate's BPF programs and their deadline.
    CapabilitySet::BPF,
    // BPF before Linux 5.8. On any kernel, finding a previous khavip's gate by BPF program ID.
    CapabilitySet::SYS_ADMIN,
    // Real-time priority of the lease thread.
    CapabilitySet::SYS_NICE,
    // Locks memory, so that page faults cannot stall the lease thread.
    CapabilitySet::IPC_LOCK,
    // Raises the locked memory limit, which the gate counts against before Linux 5.11.
    CapabilitySet::SYS_RESOURCE,
    // Fencing kills processes of other users.
    CapabilitySet::KILL,
    // Makes those processes visible if /proc is mounted with `hidepid`. A hidden process would appear to have exited, and would
    // silently escape fencing.
    CapabilitySet::SYS_PTRACE,
];

/// The capabilities to retain. Only khavip has no user of its own.
pub(super) fn kept(has_user: bool) -> CapabilitySet {
    if has_user {
        CapabilitySet::empty()
    } else {
        KHAVIP.into_iter().collect()
    }
}
