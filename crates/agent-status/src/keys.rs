//! The cluster's keys in `status`, by their public parts.

use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::state::{ClusterState, Key, SealedSecret};
use khactl_model::status::states;
use khactl_model::status::{ClusterStatus, KeyStatus, Problem};
use khactl_pki::{CertFacts, Chain, San};
use khactl_plan::sha256_hex;

/// A company may take weeks to sign a request.
const EXPIRY_WARNING_S: i64 = 90 * 86_400;
/// The length of the digest prefix that identifies a key.
const DIGITS: usize = 16;

pub(super) fn list(state: &ClusterState) -> Vec<KeyStatus> {
    let mut keys = Vec::new();
    for key in Key::ALL {
        let active = state.active_key(key);
        // The first sealing key has no entry.
        if active.is_some() || key == Key::Sealing {
            keys.push(describe(key, states::ACTIVE, active.as_ref()));
        }
        keys.extend(
            state
                .next_key(key)
                .map(|next| describe(key, "next", Some(next))),
        );
        keys.extend(
            state
                .previous_key(key)
                .map(|previous| describe(key, "previous", Some(previous))),
        );
    }
    keys
}

/// Reports the expiry and the name constraints of an intermediate Kubernetes CA.
pub(super) fn describe_chain(status: &mut ClusterStatus, state: &ClusterState, now_s: i64) {
    let chain = state
        .active_key(Key::Kubernetes)
        .map(|ca| Chain::stored(&ca.public_pem));
    let Some(chain) = chain.filter(Chain::is_intermediate) else {
        return;
    };
    if let Some(end_s) = chain
        .not_after_s()
        .filter(|end_s| end_s - now_s <= EXPIRY_WARNING_S)
    {
        let text = format!(
            "the chain of the Kubernetes CA is valid only until {}",
            time::utc_text(end_s * 1000)
        );
        status
            .problems
            .push(Problem::new(codes::CA_CHAIN_EXPIRING, text));
    }
    if !chain.is_constrained() {
        let text =
            "the Kubernetes CA lacks name constraints for DNS names or IP addresses".to_owned();
        status
            .advisories
            .push(Problem::new(codes::CA_UNCONSTRAINED, text));
    }
    // A change of address is the only way to add a name that no command checks.
    for host in state.control_planes() {
        for address in chain.excluded(&[San::Ip(host.address)]) {
            let text = format!(
                "the name constraints of the Kubernetes CA exclude {address}, the address of {}",
                host.name
            );
            status
                .problems
                .push(Problem::new(codes::CA_EXCLUDES_HOST, text).on(&host.name));
        }
    }
}

fn describe(key: Key, state: &str, secret: Option<&SealedSecret>) -> KeyStatus {
    let public = secret.map_or("", |secret| &secret.public_pem);
    let ca = CertFacts::from_pem(public).ok();
    let id = match &ca {
        Some(ca) => ca.pin.to_hex()[..DIGITS].to_owned(),
        None if key == Key::Encryption || public.is_empty() => public.to_owned(),
        None => sha256_hex(public.as_bytes())[..DIGITS].to_owned(),
    };
    KeyStatus {
        name: key.name().to_owned(),
        state: state.to_owned(),
        id,
        not_after_s: Chain::stored(public).not_after_s(),
    }
}
