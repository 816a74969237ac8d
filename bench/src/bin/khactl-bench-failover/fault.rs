//! The faults of the holder. Each is undone in the same trial.

use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::contender::Contender;

/// keepalived's usual configuration takes over after at most 3.7 s: three advertisements and a part of
/// one. Shorter faults would be over before.
const KEEPALIVED_LASTS: Duration = Duration::from_millis(4200);

/// Five times the lease of profile `lan`.
const KHACTL_LASTS: Duration = Duration::from_millis(1250);

/// For instantaneous faults: twice the lease of profile `lan`, in case they have a delayed effect.
const KHACTL_INSTANT: Duration = Duration::from_millis(500);

/// keepalived's usual script times out twice, after up to 2 s each, and the next host takes over within an advertisement interval. khad
/// would restart the API server after 8 s at the earliest.
const KEEPALIVED_HUNG: Duration = Duration::from_secs(7);

/// Health checks take up to 1.5 s to mark an unresponsive API server unhealthy.
const KHACTL_HUNG: Duration = Duration::from_secs(2);

/// One fault.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fault {
    /// The holder is cut from the other hosts, both ways; the client still reaches it
    CutOff,
    /// The other hosts' frames do not reach the holder
    HearsNothing,
    /// The holder's frames do not reach the other hosts
    SaysNothing,
    /// The holder is cut off, and another host's khavip is killed and restarted
    VoterRestarted,
    /// keepalived, or khad and khavip, are paused (SIGSTOP)
    Stopped,
    /// keepalived, or khad and khavip, are killed (SIGKILL); the host stays up
    Killed,
    /// Only khad is killed
    KhadKilled,
    /// Only khavip is killed
    KhavipKilled,
    /// keepalived or khavip is stopped gracefully (SIGTERM)
    OrderlyStop,
    /// `khactl vip transfer`
    Transfer,
    /// The same under CPU load from four busy loops
    TransferUnderLoad,
    /// The address is removed from the holder's interface
    AddressDeleted,
    /// The holder's own apiserver is paused (SIGSTOP): it accepts connections but does not respond
    ApiserverHung,
    /// The holder's own apiserver is killed
    ApiserverKilled,
    /// The same, for the holder's own clients on 127.0.0.1
    ApiserverKilledLoopback,
    /// The holder's host loses power
    HostLost,
}

impl Fault {
    /// All faults, with the slowest to recover from last.
    pub(crate) const ALL: [Self; 16] = [
        Self::CutOff,
        Self::HearsNothing,
        Self::SaysNothing,
        Self::VoterRestarted,
        Self::Stopped,
        Self::Killed,
        Self::KhadKilled,
        Self::KhavipKilled,
        Self::OrderlyStop,
        Self::Transfer,
        Self::TransferUnderLoad,
        Self::AddressDeleted,
        Self::ApiserverHung,
        Self::ApiserverKilled,
        Self::ApiserverKilledLoopback,
        Self::HostLost,
    ];

    /// The display name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::CutOff => "holder cut off from its peers",
            Self::HearsNothing => "holder hears nothing of them",
            Self::SaysNothing => "they hear nothing of the holder",
            Self::VoterRestarted => "cut off, and a voter restarted",
            Self::Stopped => "its processes paused",
            Self::Killed => "its processes killed",
            Self::KhadKilled => "khad killed",
            Self::KhavipKilled => "khavip killed",
            Self::OrderlyStop => "graceful stop",
            Self::Transfer => "transfer",
            Self::TransferUnderLoad => "transfer under load",
            Self::AddressDeleted => "address deleted by hand",
            Self::ApiserverHung => "own apiserver hung",
            Self::ApiserverKilled => "own apiserver killed",
            Self::ApiserverKilledLoopback => "own apiserver killed, by 127.0.0.1",
            Self::HostLost => "host lost",
        }
    }

    /// The display name of the recovery; `None` if it is not measured separately.
    pub(crate) fn name_of_end(self) -> Option<&'static str> {
        match self {
            Self::CutOff | Self::HearsNothing | Self::SaysNothing => Some("after the heal"),
            Self::Stopped => Some("after they resume"),
            Self::KhadKilled => Some("khad starts again"),
            Self::HostLost => Some("the host returns"),
            _ => None,
        }
    }

    /// Whether it can be done to this contender.
    pub(crate) fn suits(self, contender: Contender) -> bool {
        contender.is_khactl()
            || !matches!(
                self,
                Self::KhadKilled
                    | Self::KhavipKilled
                    | Self::VoterRestarted
                    | Self::Transfer
                    | Self::TransferUnderLoad
                    | Self::ApiserverKilledLoopback
            )
    }

    /// Whether the client runs on the holder and uses the local balancer, as the components do.
    pub(crate) fn is_seen_by_loopback(self) -> bool {
        self == Self::ApiserverKilledLoopback
    }

    /// Whether the fault has a fixed duration; others last at least until clients are served. It is fixed if a stale holder may remain,
    /// so that the times with two holders are comparable, and if some keepalived configurations may not recover before it is undone.
    pub(crate) fn ends_on_time(self) -> bool {
        self.leaves_a_holder() || matches!(self, Self::AddressDeleted | Self::ApiserverHung)
    }

    /// Whether a stale holder may keep the address.
    fn leaves_a_holder(self) -> bool {
        matches!(
            self,
            Self::CutOff | Self::HearsNothing | Self::SaysNothing | Self::Stopped | Self::Killed
        )
    }

    /// The fault's minimum duration.
    pub(crate) fn lasts(self, khactl: bool) -> Duration {
        match self {
            Self::ApiserverHung if khactl => KHACTL_HUNG,
            Self::ApiserverHung => KEEPALIVED_HUNG,
            _ if !khactl => KEEPALIVED_LASTS,
            // Checks take a second to notice a dead apiserver.
            Self::ApiserverKilled | Self::ApiserverKilledLoopback => KHACTL_LASTS,
            _ if self.leaves_a_holder() => KHACTL_LASTS,
            _ => KHACTL_INSTANT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepalived_gets_every_fault_that_needs_no_khactl() {
        let count = |contender| {
            Fault::ALL
                .iter()
                .filter(|fault| fault.suits(contender))
                .count()
        };
        assert_eq!(count(Contender::KeepalivedFastest), 10);
        assert_eq!(count(Contender::KhactlFast), Fault::ALL.len());
    }

    #[test]
    fn words_of_earlier_journals_are_known_still() {
        for word in [
            "cut-off",
            "hears-nothing",
            "says-nothing",
            "stopped",
            "killed",
            "khad-killed",
            "khavip-killed",
            "orderly-stop",
            "transfer",
            "apiserver-killed",
            "apiserver-killed-loopback",
            "host-lost",
        ] {
            let known = serde_json::from_str::<Fault>(&format!("\"{word}\""));
            assert!(known.is_ok(), "{word}");
        }
    }
}
