//! The shortest VIP lease that a host supports, based on khavip's measurements. This is advice only; the spec sets the lease time.
//!
//! The holder renews every fifth of the lease time T, and needs a majority's answer before the deadline from its previous renewal. That
//! interval must cover a round trip plus scheduling delay, doubled as a safety margin.

use khactl_model::facts::{VipFact, VipMeasured};
use khactl_model::spec::Profile;

/// What a host measured, in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Delay {
    /// The worst round trip to the fastest members that form a majority with this host.
    pub round_trip_us: u32,
    /// The worst scheduling delay of a thread.
    pub lateness_us: u32,
}

impl Delay {
    /// `None` while too few members have answered khavip, or it does not run a lease.
    pub fn of(vip: &VipFact) -> Option<Self> {
        let VipMeasured {
            lateness_us_max,
            peers,
            ..
        } = &vip.measured;
        let answered = peers.iter().map(|peer| peer.rtt_us_max);
        let round_trip_us = majority_round_trip(peers.len(), answered.filter(|us| *us > 0))?;
        let measured = peers.is_empty() || round_trip_us > 0 || *lateness_us_max > 0;
        measured.then_some(Self {
            round_trip_us,
            lateness_us: *lateness_us_max,
        })
    }

    pub fn supports(self, lease_ms: u32) -> bool {
        let needed_us = 2 * (u64::from(self.round_trip_us) + u64::from(self.lateness_us));
        needed_us <= spare_us(lease_ms)
    }

    /// The fastest supported profile; `None` if even the slowest is too fast.
    pub fn profile(self) -> Option<Profile> {
        [Profile::Fast, Profile::Lan, Profile::Wan]
            .into_iter()
            .find(|profile| self.supports(profile.lease_ms()))
    }
}

/// The round trip to the fastest members that form a majority with this host. `others` is the number of other members, and
/// `answered_us` are the round trips of those that answered. `None` if too few answered.
pub fn majority_round_trip(others: usize, answered_us: impl Iterator<Item = u32>) -> Option<u32> {
    let mut round_trips: Vec<u32> = answered_us.collect();
    round_trips.sort_unstable();
    // Clusters of two or three need one other member, and clusters of four or five need two.
    match others.div_ceil(2) {
        0 => Some(0),
        needed => round_trips.get(needed - 1).copied(),
    }
}

/// A lease member that is silent for longer counts as unreachable. Members other than the holder send a request every second.
pub const LEASE_PEER_TIMEOUT_MS: u32 = 3_000;

/// Whether this khavip would reach a majority after joining a lease that has `members` members. A peer that does not answer in time for
/// a renewal does not count.
pub(crate) fn would_find_majority(vip: &VipFact, members: usize, lease_ms: u32) -> bool {
    let in_time = |us: u32| u64::from(us) <= spare_us(lease_ms);
    let peers = vip.measured.peers.iter();
    let reachable =
        peers.filter(|peer| peer.silent_ms <= LEASE_PEER_TIMEOUT_MS && in_time(peer.rtt_us_p50));
    reachable.count() >= members.div_ceil(2)
}

/// From a renewal to the deadline (docs/internals/lease.md: RHO 2 %, DELTA min(3 ms, T/10), RENEW T/5).
fn spare_us(lease_ms: u32) -> u64 {
    let whole = u64::from(lease_ms) * 1_000;
    let earned = whole - whole * 2 / 100 - 3_000.min(whole / 10);
    earned - whole / 5
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_model::facts::VipPeerFact;

    fn delay(round_trip_us: u32, lateness_us: u32) -> Delay {
        Delay {
            round_trip_us,
            lateness_us,
        }
    }

    fn vip(round_trips_us: &[u32], lateness_us_max: u32) -> VipFact {
        let peers = (2..)
            .zip(round_trips_us)
            .map(|(host_id, us)| VipPeerFact {
                host_id,
                rtt_us_p50: us / 2,
                rtt_us_max: *us,
                silent_ms: 1,
            })
            .collect();
        VipFact {
            measured: VipMeasured {
                lateness_us_p99: lateness_us_max / 2,
                lateness_us_max,
                peers,
                ..VipMeasured::default()
            },
            ..VipFact::default()
        }
    }

    #[test]
    fn one_switch_supports_fast_a_busy_host_lan_and_a_continent_wan() {
        assert_eq!(delay(300, 5_200).profile(), Some(Profile::Fast));
        assert_eq!(delay(300, 40_000).profile(), Some(Profile::Lan));
        assert_eq!(delay(120_000, 5_000).profile(), Some(Profile::Wan));
        assert_eq!(delay(900_000, 0).profile(), None);
    }

    #[test]
    fn the_limits_are_half_of_what_is_left_between_a_renewal_and_the_deadline() {
        for (lease_ms, limit_us) in [(60, 21_900), (250, 96_000), (2_000, 778_500), (40, 14_100)] {
            assert!(delay(limit_us, 0).supports(lease_ms), "{lease_ms}");
            assert!(delay(0, limit_us).supports(lease_ms), "{lease_ms}");
            assert!(!delay(limit_us, 1).supports(lease_ms), "{lease_ms}");
        }
    }

    #[test]
    fn a_far_member_counts_only_where_a_majority_needs_it() {
        let of = |us: &[u32]| Delay::of(&vip(us, 7)).map(|delay| delay.round_trip_us);
        assert_eq!(of(&[]), Some(0));
        assert_eq!(of(&[300]), Some(300));
        assert_eq!(of(&[90_000, 300]), Some(300));
        assert_eq!(of(&[90_000, 300, 400]), Some(400));
        assert_eq!(of(&[90_000, 300, 400, 80_000]), Some(400));
        // A member that never answered does not count.
        assert_eq!(of(&[0, 300]), Some(300));
        assert_eq!(of(&[0]), None);
    }
}
