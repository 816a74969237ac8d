//! `spec.vip.track`: the neighbors whose replies show that a host reaches the clients.

use std::net::IpAddr;

use super::VipSpec;
use super::fields::{Reader, Refusal, Scalar};
use super::problem::Code;

/// Every host probes every tracked address.
pub(super) const ADDRESSES_MAX: usize = 8;

const PATH: &str = "spec.vip.track";
const USE_A_NEIGHBOR: &str =
    "Write the address of a router or another device on the hosts' link, for example 10.77.0.1.";

/// Link-local addresses are allowed, because many routers have no other address on the link.
pub(super) fn neighbor(scalar: Scalar<'_>) -> Result<IpAddr, Refusal> {
    let Ok(address) = scalar.text.parse::<IpAddr>() else {
        return Err(Refusal::malformed(
            "is not an IP address",
            "Write an address without a prefix length, port or zone, for example 10.77.0.1 or fe80::1.",
        ));
    };
    let reason = match address.to_canonical() {
        address if address.is_loopback() => "is a loopback address",
        address if address.is_multicast() => "is a multicast address",
        address if address.is_unspecified() => "is the unspecified address",
        IpAddr::V4(address) if address.is_broadcast() => "is the broadcast address",
        address => return Ok(address),
    };
    Err(Refusal::malformed(reason, USE_A_NEIGHBOR))
}

pub(super) fn validate(vip: &VipSpec, r: &mut Reader) {
    let has_no_vip = vip.addresses.is_empty() && !r.is_broken("spec.vip.addresses") && !r.truncated;
    if has_no_vip && !vip.track.is_empty() {
        r.problem(
            PATH,
            Code::Exclusive,
            "track is set, but the cluster has no VIP: tracked addresses affect only which host holds the VIP",
            "Remove it, or set spec.vip.addresses.",
        );
        return;
    }
    if vip.track.len() > ADDRESSES_MAX {
        let count = vip.track.len();
        r.problem(
            PATH,
            Code::OutOfRange,
            format!("the list has {count} addresses, and at most {ADDRESSES_MAX} are allowed"),
            "Keep the routers through which clients reach the hosts. A reply from one address is enough.",
        );
    }
    for (index, address) in vip.track.iter().enumerate() {
        let path = r.positions.item(PATH, index);
        if vip.track[..index].contains(address) {
            let message = format!("{address} is in the list twice");
            r.problem(&path, Code::Duplicate, message, "Remove the duplicate.");
        } else if vip.addresses.iter().any(|vip| vip.address() == *address) {
            let message = format!(
                "{address} is a VIP, so its reply does not show that a host reaches the clients"
            );
            r.problem(&path, Code::Exclusive, message, USE_A_NEIGHBOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{ClusterSpec, SpecProblems, ValidSpec};

    fn parse(addresses: &str, track: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  \
             vip: {{addresses: [{addresses}], track: [{track}]}}\n  endpoint: api.example.org\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n"
        ))
    }

    fn routers(count: u8) -> String {
        let addresses: Vec<String> = (1..=count).map(|n| format!("10.77.0.{n}")).collect();
        addresses.join(", ")
    }

    #[test]
    fn tracked_addresses_are_stored_and_an_empty_list_is_not() {
        for (track, count) in [("10.77.0.1, 'fe80::1', 169.254.0.1", 3), (&routers(8), 8)] {
            let spec = parse("10.77.0.100/24", track).unwrap();
            assert_eq!(spec.vip.track.len(), count);
            assert_eq!(ClusterSpec::parse(&spec.to_yaml()).unwrap(), spec);
        }
        let stored = parse("10.77.0.100/24", "").unwrap().to_yaml();
        assert!(!stored.contains("track"), "{stored}");
    }

    #[test]
    fn addresses_that_cannot_be_evidence_are_refused() {
        for (track, message) in [
            ("10.77.0.1/24", "is not an IP address"),
            ("gateway", "is not an IP address"),
            ("127.0.0.1", "is a loopback address"),
            ("'ff02::2'", "is a multicast address"),
            ("'::'", "is the unspecified address"),
            ("255.255.255.255", "is the broadcast address"),
            ("10.77.0.100", "10.77.0.100 is a VIP"),
            ("10.77.0.1, '::ffff:10.77.0.1'", "is in the list twice"),
            (&routers(9), "at most 8 are allowed"),
        ] {
            let refusal = parse("10.77.0.100/24", track).unwrap_err().to_string();
            assert!(refusal.contains(message), "{track}: {refusal}");
        }
    }

    #[test]
    fn tracking_requires_a_vip() {
        let refusal = |addresses| parse(addresses, "10.77.0.1").unwrap_err().to_string();
        assert!(refusal("").contains("the cluster has no VIP"));
        assert!(!refusal("mistyped").contains("the cluster has no VIP"));
    }
}
