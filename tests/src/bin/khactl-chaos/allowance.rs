//! What clients may notice of a round.

use std::time::Duration;

use khactl_tests::{LONG, MayFail};

use crate::schedule::{Command, Round};

/// `convergence` is the time that the cluster may take to become healthy after the faults.
pub(crate) fn may_fail(round: &Round, convergence: Duration) -> MayFail {
    let command = round.command.map(|(_, command)| command);
    let faults: Duration = round.waves.iter().map(|wave| wave.gap + wave.hold).sum();
    let until_converged = MayFail::outage(faults + convergence);
    match command {
        // The node may have all replicas of CoreDNS.
        _ if round.node_fault.is_some() || round.node_loss.is_some() => MayFail {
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
