//! The order in which hosts are preferred for the VIP.

use khactl_model::spec::ValidSpec;
use khactl_model::state::Host;

/// The host's index in `spec.vip.preference`. Unlisted hosts rank last.
pub(crate) fn preference(spec: &ValidSpec, host: &Host) -> u8 {
    let place = spec
        .vip
        .preference
        .iter()
        .position(|name| *name == host.name);
    place.map_or(u8::MAX, |place| {
        u8::try_from(place).map_or(u8::MAX - 1, |place| place.min(u8::MAX - 1))
    })
}
