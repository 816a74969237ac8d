//! khactl's targets for the median and worst outage, and for retries.

use serde::Serialize;

use crate::contender::Contender;
use crate::fault::Fault;
use crate::row::Phase;

/// Limits in milliseconds, and of tries.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Target {
    pub(crate) median_ms_max: f64,
    pub(crate) worst_ms_max: f64,
    /// An immediate retry of a failed request must succeed.
    pub(crate) none_twice: bool,
}

impl Target {
    /// `None` if there is no target, as for keepalived.
    pub(crate) fn of(contender: Contender, fault: Fault, phase: Phase) -> Option<Self> {
        let limits = |median_ms_max, worst_ms_max| {
            Some(Self {
                median_ms_max,
                worst_ms_max,
                none_twice: false,
            })
        };
        if !contender.is_khactl() {
            return None;
        }
        match (phase, fault) {
            (Phase::After, Fault::CutOff | Fault::HearsNothing | Fault::SaysNothing) => {
                limits(20.0, 20.0)
            }
            (Phase::During | Phase::After, Fault::KhadKilled) => limits(5.0, 5.0),
            (Phase::Before | Phase::After, _)
            | (
                Phase::During,
                Fault::AddressDeleted | Fault::ApiserverHung | Fault::VoterRestarted,
            ) => None,
            (Phase::During, Fault::KhavipKilled) => limits(30.0, 60.0),
            (Phase::During, Fault::ApiserverKilled | Fault::ApiserverKilledLoopback) => {
                // On loopback every client uses the killed API server; through the VIP, one in three does.
                let median_ms_max = if fault == Fault::ApiserverKilled {
                    10.0
                } else {
                    20.0
                };
                limits(median_ms_max, 20.0).map(|target| Self {
                    none_twice: true,
                    ..target
                })
            }
            (Phase::During, Fault::OrderlyStop | Fault::Transfer | Fault::TransferUnderLoad) => {
                limits(10.0, 20.0)
            }
            (Phase::During, _) if contender == Contender::KhactlFast => limits(75.0, 120.0),
            (Phase::During, _) => limits(260.0, 320.0),
        }
    }

    pub(crate) fn is_met(self, median_ms: f64, worst_ms: f64) -> bool {
        median_ms <= self.median_ms_max && worst_ms <= self.worst_ms_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_missed_by_the_median_or_by_the_worst_case() {
        let target = Target::of(Contender::KhactlFast, Fault::HostLost, Phase::During).unwrap();
        assert!(target.is_met(75.0, 120.0));
        assert!(!target.is_met(75.1, 120.0));
        assert!(!target.is_met(60.0, 121.0));
        let keepalived = Contender::KeepalivedFastest;
        assert_eq!(Target::of(keepalived, Fault::HostLost, Phase::During), None);
        for fault in [Fault::AddressDeleted, Fault::ApiserverHung] {
            assert_eq!(
                Target::of(Contender::KhactlFast, fault, Phase::During),
                None
            );
        }
    }

    #[test]
    fn every_cut_has_the_same_target_after_its_heal() {
        let of = |fault| Target::of(Contender::KhactlLan, fault, Phase::After);
        let whole = of(Fault::CutOff).unwrap();
        assert!(whole.is_met(20.0, 20.0) && !whole.is_met(10.0, 20.1));
        for one_way in [Fault::HearsNothing, Fault::SaysNothing] {
            assert_eq!(of(one_way), Some(whole));
        }
        assert_eq!(of(Fault::HostLost), None);
    }
}
