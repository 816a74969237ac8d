//! When a host reports that it cannot reach the VIP. That alone moves nothing, because the fault may be on either side.

use khactl_errors::codes;
use khactl_model::spec::VipSpec;
use khactl_model::status::Problem;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Routes need this long to follow the VIP without BFD, or after a boot.
pub const CONVERGENCE_MS: u64 = 10_000;

/// Since when each address has failed every probe.
#[derive(Debug, Default)]
pub struct Failures(BTreeMap<SocketAddr, u64>);

impl Failures {
    /// Records the addresses that have just failed, and returns those to report.
    pub fn record(&mut self, failed: &[SocketAddr], now_ms: u64) -> Vec<SocketAddr> {
        self.0.retain(|address, _| failed.contains(address));
        let mut lasting = failed.to_vec();
        lasting
            .retain(|address| now_ms >= *self.0.entry(*address).or_insert(now_ms) + CONVERGENCE_MS);
        lasting
    }
}

/// Decides whether a failure to reach the VIP counts against its holder. One that persists when the VIP moves does not, or the VIP
/// would circulate.
#[derive(Debug, Default)]
pub struct Blame {
    /// The holder at the last probe that succeeded; `None` once a failure has outlasted a move.
    reached_at: Option<u64>,
    /// The holder at the last probe, if that failed, and since when probes have failed there.
    failing: Option<(u64, u64)>,
}

impl Blame {
    /// Records that this host holds the VIP, and so cannot probe it. A host that has only ever held the VIP presumes that it can reach
    /// it, or it could not blame its successor. The presumption ends if the VIP returns without a probe having succeeded.
    pub fn record_holding(&mut self, own: u64) {
        if self.failing.is_none() {
            self.reached_at.get_or_insert(own);
        } else if self.reached_at == Some(own) {
            self.reached_at = None;
        }
    }

    /// Records a probe that began at `at_ms`. Returns the holder to blame, and from when.
    pub fn record(&mut self, holder: u64, failed: bool, at_ms: u64) -> Option<(u64, u64)> {
        match self.failing {
            _ if !failed => (self.reached_at, self.failing) = (Some(holder), None),
            Some((known, _)) if known == holder => {}
            Some(_) => (self.reached_at, self.failing) = (None, Some((holder, at_ms))),
            None => self.failing = Some((holder, at_ms)),
        }
        let (_, since_ms) = self.failing?;
        let has_moved = self.reached_at? != holder;
        Some((
            holder,
            since_ms + if has_moved { CONVERGENCE_MS } else { 0 },
        ))
    }
}

fn checks(vip: &VipSpec, holder: &str) -> String {
    if !vip.is_routed() {
        return format!(
            "check that no firewall on {holder} or in between blocks the address or the port"
        );
    }
    let delivery = if vip.on_acquire.is_some() {
        format!("vip.onAcquire has moved the address (`khactl logs khavip --host {holder}`)")
    } else {
        format!(
            "the routing daemon on {holder} announces the address, that the routers accept it (docs/operating/routed.md)"
        )
    };
    format!("check that {delivery}, and that no firewall blocks the port")
}

/// For a cluster's only host, whose own connections to the VIP never reach the network.
pub fn untested(vip: &VipSpec, holder: &str) -> Option<String> {
    vip.is_routed().then(|| {
        format!(
            "Only other hosts can test the route to the VIP: connect to it from another machine. If that fails, {}",
            checks(vip, holder)
        )
    })
}

pub fn problem(vip: &VipSpec, host: &str, holder: &str, address: SocketAddr) -> Problem {
    let text = format!("this host cannot connect to the VIP at {address}, which {holder} holds");
    Problem::new(codes::VIP_UNREACHABLE, text)
        .on(host)
        .about(address.ip())
        .with_advice(format!(
            "{}; `khactl vip transfer {host}` moves the VIP",
            checks(vip, holder)
        ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_is_blamed_unless_the_failure_has_outlasted_a_move() {
        let mut blame = Blame::default();
        assert_eq!(blame.record(1, true, 0), None, "never reached");
        assert_eq!(blame.record(1, false, 1_000), None);
        assert_eq!(blame.record(1, true, 2_000), Some((1, 2_000)));
        assert_eq!(blame.record(1, true, 3_000), Some((1, 2_000)));
        assert_eq!(blame.record(2, true, 4_000), None);
        assert_eq!(blame.record(2, false, 5_000), None);
        assert_eq!(blame.record(1, true, 6_000), Some((1, 16_000)));
    }

    #[test]
    fn the_first_holder_blames_its_successor_only_once_without_having_reached_the_vip() {
        let mut blame = Blame::default();
        blame.record_holding(1);
        assert_eq!(blame.record(2, true, 1_000), Some((2, 11_000)));
        for at_ms in [20_000, 30_000] {
            blame.record_holding(1);
            assert_eq!(blame.record(2, true, at_ms), None);
        }
    }

    #[test]
    fn a_blocked_holder_is_blamed_again_after_a_failback() {
        let mut blame = Blame::default();
        blame.record(2, false, 0);
        blame.record(2, true, 1_000);
        blame.record_holding(1);
        assert_eq!(blame.record(2, true, 60_000), Some((2, 1_000)));
    }

    #[test]
    fn each_address_is_reported_once_its_routes_should_have_converged() {
        let [v4, v6] =
            ["10.9.0.1:6443", "[fd09::1]:6443"].map(|text| text.parse::<SocketAddr>().unwrap());
        let mut failures = Failures::default();
        assert!(failures.record(&[v4], 0).is_empty());
        assert!(failures.record(&[v4, v6], 9_999).is_empty());
        assert_eq!(failures.record(&[v4, v6], 10_000), [v4]);
        assert!(failures.record(&[v6], 11_000).is_empty());
        assert_eq!(failures.record(&[v4, v6], 20_000), [v6]);
    }
}
