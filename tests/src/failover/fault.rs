//! The faults of the VIP's holder and their expected outcomes. No I/O.

use std::time::Duration;

use crate::soak;

/// Several leases of profile `lan`, so a holder that lost its lease is replaced long before the fault ends.
const SHORT: Duration = Duration::from_millis(1500);

/// As long as conventional VIP managers left an address on two hosts.
const LONG: Duration = Duration::from_secs(10);

/// One fault of the host that holds the VIP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// SIGKILL to `khad`.
    KhadKilled,
    /// SIGKILL to `khavip`; `khad` releases its resources.
    KhavipKilled,
    /// SIGKILL to both, so nothing on the host releases the VIP.
    BothKilled,
    /// SIGSTOP to both; they are resumed later.
    BothStopped,
    /// A power cut; later the host boots.
    HostLost,
    /// SIGKILL to the holder's own apiserver.
    ApiserverKilled,
    /// SIGSTOP to the holder's API server; it is resumed later.
    ApiserverHung,
    /// The holder is partitioned from the other hosts; the client still reaches it.
    CutOff,
    /// Frames from the holder to the other hosts are dropped.
    ReceivingOnly,
    /// Frames from the other hosts to the holder are dropped.
    SendingOnly,
    /// The address is removed from the interface.
    AddressDeleted,
    /// SIGTERM to `khavip`.
    KhavipEnded,
    /// `khactl vip transfer` to another host, while all cores are overloaded.
    Transferred,
    /// The host shuts down gracefully; later it boots.
    HostShutDown,
    /// The holder is cut off, and another voter's `khavip` dies and starts again while the lease runs.
    VoterRestarted,
}

/// Where the VIP must be until a fault is undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// On the same host: the fault does not affect the VIP.
    Stays,
    /// On another host: this one cannot have it.
    Moves,
    /// On any host.
    Anywhere,
}

impl Fault {
    /// All faults, with the slowest to recover from last.
    pub const ALL: [Self; 15] = [
        Self::KhadKilled,
        Self::KhavipKilled,
        Self::KhavipEnded,
        Self::Transferred,
        Self::AddressDeleted,
        Self::CutOff,
        Self::ReceivingOnly,
        Self::SendingOnly,
        Self::VoterRestarted,
        Self::BothStopped,
        Self::BothKilled,
        Self::ApiserverHung,
        Self::ApiserverKilled,
        Self::HostShutDown,
        Self::HostLost,
    ];

    /// The name in reports and in KHACTL_FAULTS.
    pub fn name(self) -> &'static str {
        match self {
            Self::KhadKilled => "khad killed",
            Self::KhavipKilled => "khavip killed",
            Self::BothKilled => "both killed",
            Self::BothStopped => "both stopped",
            Self::HostLost => "host lost",
            Self::ApiserverKilled => "own apiserver killed",
            Self::ApiserverHung => "own apiserver hung",
            Self::CutOff => "cut off from its peers",
            Self::ReceivingOnly => "receiving only",
            Self::SendingOnly => "sending only",
            Self::AddressDeleted => "address deleted",
            Self::KhavipEnded => "khavip stopped",
            Self::Transferred => "transfer under load",
            Self::HostShutDown => "host shut down",
            Self::VoterRestarted => "cut off and a voter restarted",
        }
    }

    /// Filters the faults by the comma-separated names in KHACTL_FAULTS, if it is set. Panics on an unknown name.
    #[track_caller]
    pub fn chosen(among: &[Self]) -> Vec<Self> {
        let Ok(text) = std::env::var("KHACTL_FAULTS") else {
            return among.to_vec();
        };
        let names: Vec<_> = text.split(',').map(str::trim).collect();
        for name in &names {
            assert!(
                Self::ALL.iter().any(|fault| fault.name() == *name),
                "KHACTL_FAULTS: there is no fault named {name:?}"
            );
        }
        let mut chosen = among.to_vec();
        chosen.retain(|fault| names.contains(&fault.name()));
        chosen
    }

    /// Where the VIP is to be found while the fault lasts.
    pub fn expected_placement(self) -> Placement {
        match self {
            Self::KhadKilled
            | Self::AddressDeleted
            | Self::ApiserverKilled
            | Self::ApiserverHung => Placement::Stays,
            Self::KhavipKilled => Placement::Anywhere,
            _ => Placement::Moves,
        }
    }

    /// Whether the VIP may return to the victim once the fault is undone. No host is preferred, so this is allowed only if the others
    /// may have lost etcd's leader with the victim: until they elect another, the victim may be the first host that can serve.
    pub fn may_return(self) -> bool {
        matches!(
            self,
            Self::CutOff | Self::ReceivingOnly | Self::SendingOnly | Self::VoterRestarted
        )
    }

    /// How long the fault is kept up after the client is served again.
    pub fn lasts(self) -> Duration {
        match self {
            Self::BothStopped => LONG,
            Self::ApiserverHung if soak() => LONG,
            Self::BothKilled
            | Self::ApiserverHung
            | Self::CutOff
            | Self::ReceivingOnly
            | Self::SendingOnly
            | Self::VoterRestarted => SHORT,
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_can_be_named_in_a_list() {
        let names: std::collections::BTreeSet<_> = Fault::ALL.map(Fault::name).into();
        assert_eq!(names.len(), Fault::ALL.len());
        assert!(names.iter().all(|name| !name.contains(',')));
    }
}
