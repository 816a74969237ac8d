//! Verifies that received bytes are a lease datagram from another host of this cluster. Does not detect replays.

use khactl_lease::{Datagram, decode};

use super::authentication::Authentication;

/// Verifies datagrams that are captured outside the lease thread.
pub struct Verifier {
    authentication: Authentication,
    cluster: [u8; 16],
    host: u64,
}

impl Verifier {
    pub fn new(key: &[u8; 32], cluster: [u8; 16], host: u64) -> Self {
        Self {
            authentication: Authentication::new(key),
            cluster,
            host,
        }
    }

    /// Also accepts the second key of a rotation.
    #[must_use]
    pub fn also_accepting(self, second: Option<&[u8; 32]>) -> Self {
        Self {
            authentication: self.authentication.also_accepting(second),
            ..self
        }
    }

    /// None if it is forged, truncated, oversized, of another cluster, or this host's own.
    pub fn verify(&self, bytes: &[u8]) -> Option<Datagram> {
        verify(&self.authentication, &self.cluster, self.host, bytes)
    }
}

pub(super) fn verify(
    authentication: &Authentication,
    cluster: &[u8; 16],
    host: u64,
    bytes: &[u8],
) -> Option<Datagram> {
    if !authentication.is_authentic(bytes) {
        return None;
    }
    decode(bytes)
        .ok()
        .filter(|datagram| datagram.cluster == *cluster && datagram.sender != host)
}

#[cfg(test)]
mod tests {
    use khactl_lease::{DATAGRAM_LEN, Message, encode};
    use proptest::prelude::*;

    use super::*;

    const CLUSTER: [u8; 16] = [5; 16];
    const KEY: [u8; 32] = [7; 32];

    fn signed(cluster: [u8; 16], sender: u64, seq: u64) -> [u8; DATAGRAM_LEN] {
        let mut bytes = encode(&Datagram {
            cluster,
            sender,
            incarnation: 3,
            counter: 4,
            message: Message::Query { seq },
        });
        Authentication::new(&KEY).sign(&mut bytes);
        bytes
    }

    #[test]
    fn only_datagrams_from_other_hosts_of_this_cluster_are_accepted() {
        let verifier = Verifier::new(&KEY, CLUSTER, 1);
        let accepted = verifier.verify(&signed(CLUSTER, 2, 9)).expect("believed");
        assert_eq!(
            (accepted.sender, accepted.message),
            (2, Message::Query { seq: 9 })
        );
        assert_eq!(
            verifier.verify(&signed([6; 16], 2, 9)),
            None,
            "another cluster"
        );
        assert_eq!(verifier.verify(&signed(CLUSTER, 1, 9)), None, "its own");
        let other = Verifier::new(&[8; 32], CLUSTER, 1);
        assert_eq!(other.verify(&signed(CLUSTER, 2, 9)), None, "another key");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..2048)) {
            prop_assert_eq!(Verifier::new(&KEY, CLUSTER, 1).verify(&bytes), None);
        }

        #[test]
        fn a_datagram_with_any_byte_changed_is_rejected(
            seq in any::<u64>(),
            index in 0..DATAGRAM_LEN,
            change in 1..=u8::MAX,
        ) {
            let mut bytes = signed(CLUSTER, 2, seq);
            bytes[index] ^= change;
            prop_assert_eq!(Verifier::new(&KEY, CLUSTER, 1).verify(&bytes), None);
        }

        #[test]
        fn a_truncated_or_extended_datagram_is_rejected(
            length in 0..2 * DATAGRAM_LEN,
            filler in any::<u8>(),
        ) {
            let mut bytes = signed(CLUSTER, 2, 1).to_vec();
            bytes.resize(length, filler);
            let accepted = Verifier::new(&KEY, CLUSTER, 1).verify(&bytes).is_some();
            prop_assert_eq!(accepted, length == DATAGRAM_LEN);
        }

        /// A correctly signed datagram may still be malformed, so it is fully validated.
        #[test]
        fn whatever_is_signed_is_canonical_or_refused(bytes in prop::collection::vec(any::<u8>(), DATAGRAM_LEN)) {
            let mut bytes: [u8; DATAGRAM_LEN] = bytes.try_into().expect("that long");
            bytes[0] = 1;
            bytes[1] %= 10;
            bytes[4..20].copy_from_slice(&CLUSTER);
            Authentication::new(&KEY).sign(&mut bytes);
            if let Some(datagram) = Verifier::new(&KEY, CLUSTER, 1).verify(&bytes) {
                let mut again = encode(&datagram);
                Authentication::new(&KEY).sign(&mut again);
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
