//! What clients may notice of a round.

use std::time::Duration;

use khactl_tests::{LONG, MayFail, SOON};

use crate::schedule::{Command, Round};

/// How many requests of a Pod may fail when another node is lost. Each takes a second. Plain Kubernetes fails about 30, but leaves
/// no long gap, because every second request reaches the surviving replica.
pub(crate) const FAILURES_AT_NODE_LOSS: usize = 10;

/// `convergence` is the time that the cluster may take to become healthy after the faults.
pub(crate) fn may_fail(round: &Round, convergence: Duration) -> MayFail {
    if let Some((_, length)) = round.disturbance {
        // The backoff of TCP's retransmissions can double an interruption.
        return MayFail::outage(2 * length + MayFail::AT_FAILOVER.api_outage);
    }
    let command = round.command.map(|(_, command)| command);
    let faults: Duration = round.waves.iter().map(|wave| wave.gap + wave.hold).sum();
    let until_converged = MayFail::outage(faults + convergence);
    match command {
        // The lost node's own client Pod runs until the fence, and starts before CoreDNS after the boot.
        _ if round.node_loss.is_some() => MayFail {
            pod_outage: SOON,
            ..MayFail::AT_FAILOVER
        },
        // The node may have all replicas of CoreDNS, and some faults last until the status names them.
        _ if round.node_fault.is_some() => MayFail {
            api_outage: MayFail::AT_FAILOVER.api_outage,
            ..MayFail::outage(LONG + convergence)
        },
        // It stops every API server.
        Some(Command::Restore) => until_converged,
        Some(Command::Reboot) if round.waves.is_empty() => MayFail::AT_REBOOTS,
        _ if round.waves.is_empty() => MayFail::AT_MOVES,
        // A fault on one host during another host's turn costs the quorum.
        Some(command) if takes_turns(command) => until_converged,
        // A faulty host's Pods stay in their Services, and it may have all replicas of CoreDNS.
        _ => MayFail {
            api_outage: MayFail::AT_FAILOVER.api_outage,
            ..until_converged
        },
    }
}

/// Whether the hosts without a fault are a majority that no command stops.
pub(crate) fn has_healthy_majority(round: &Round) -> bool {
    round
        .command
        .is_none_or(|(_, command)| command != Command::Restore && !takes_turns(command))
}

fn takes_turns(command: Command) -> bool {
    use Command::{ApplyConfig, Etcd, Reboot, Restart, Rotate, UpgradeOrRollBack};
    matches!(
        command,
        Restart(_) | ApplyConfig { .. } | Etcd("defrag") | UpgradeOrRollBack | Rotate(_) | Reboot
    )
}
