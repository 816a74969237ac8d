//! A VIP as written: `ADDRESS/PREFIX`, or an address whose prefix comes from a known network.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::host_check::holds;
use super::{AddressPrefix, KnownNetworks, VipMode};

impl KnownNetworks {
    /// The prefix lengths that the address could have.
    fn prefixes(&self, address: IpAddr) -> BTreeSet<u8> {
        if let Some(vip) = self.active.iter().find(|vip| vip.contains(address)) {
            return BTreeSet::from([vip.prefix()]);
        }
        let matching = self.host.iter().filter(|own| holds(**own, address));
        matching.map(|own| own.prefix()).collect()
    }

    fn vip(&self, scalar: Scalar<'_>, mode: VipMode) -> Result<AddressPrefix, Refusal> {
        let refusal = |message: &str, example: &str| {
            let advice = format!("Write it as ADDRESS/PREFIX, for example {example}.");
            Refusal::malformed(message, advice)
        };
        let malformed = |_| {
            let advice = "Write it as 10.77.0.100 or 10.77.0.100/24.";
            Refusal::malformed(
                "is not an IP address with an optional prefix length",
                advice,
            )
        };
        let Ok(address) = scalar.text.parse::<IpAddr>() else {
            return scalar.text.parse::<AddressPrefix>().map_err(malformed);
        };
        if mode == VipMode::Routed {
            let prefix = if address.is_ipv6() { 128 } else { 32 };
            return AddressPrefix::new(address, prefix).map_err(malformed);
        }
        match *Vec::from_iter(self.prefixes(address)).as_slice() {
            [prefix] => AddressPrefix::new(address, prefix).map_err(malformed),
            [] => {
                let usual = if address.is_ipv6() { 64 } else { 24 };
                Err(refusal(
                    "has no prefix, and no network of this host contains it",
                    &format!("{address}/{usual}"),
                ))
            }
            [shortest, .., longest] => Err(refusal(
                &format!(
                    "has no prefix, and this host has both a /{shortest} and a /{longest} network that contain it"
                ),
                &format!("{address}/{longest}"),
            )),
        }
    }
}

/// Reads `spec.vip.addresses`.
pub(super) fn read(r: &mut Reader, vip: &Fields<'_>, name: &str) -> Vec<AddressPrefix> {
    let mode = if vip.is("mode", "routed") {
        VipMode::Routed
    } else {
        VipMode::Layer2
    };
    let networks = r.networks.clone();
    r.list(vip, name, |scalar| networks.vip(scalar, mode))
        .unwrap_or_default()
}
