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
            "the routing daemon on {holder} announces the address, that the routers accept it (docs/routed.md)"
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
    Problem {
        code: codes::VIP_UNREACHABLE.to_owned(),
        host: host.to_owned(),
        subject: address.ip().to_string(),
        text: format!("this host cannot connect to the VIP at {address}, which {holder} holds"),
        advice: format!(
            "{}; `khactl vip transfer {host}` moves the VIP",
            checks(vip, holder)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
