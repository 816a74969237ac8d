//! Signs and verifies datagrams with HMAC-SHA256 and the cluster's lease key, without parsing them.

use aws_lc_rs::hmac;
use khactl_lease::{AUTHENTICATED_LEN, DATAGRAM_LEN};

/// The key, ready for use.
pub(super) struct Authentication {
    key: hmac::Key,
    /// During a rotation: the other key, which only verifies.
    second: Option<hmac::Key>,
}

impl Authentication {
    pub(super) fn new(key: &[u8; 32]) -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, key),
            second: None,
        }
    }

    pub(super) fn also_accepting(self, second: Option<&[u8; 32]>) -> Self {
        let second = second.map(|key| hmac::Key::new(hmac::HMAC_SHA256, key));
        Self { second, ..self }
    }

    /// Fills in the HMAC at the end.
    pub(super) fn sign(&self, datagram: &mut [u8; DATAGRAM_LEN]) {
        let (payload, mac) = datagram.split_at_mut(AUTHENTICATED_LEN);
        mac.copy_from_slice(hmac::sign(&self.key, payload).as_ref());
    }

    /// Whether the HMAC at the end is right; compared in constant time.
    pub(super) fn is_authentic(&self, datagram: &[u8]) -> bool {
        datagram.len() == DATAGRAM_LEN && {
            let (payload, mac) = datagram.split_at(AUTHENTICATED_LEN);
            let mut keys = std::iter::once(&self.key).chain(&self.second);
            keys.any(|key| hmac::verify(key, payload, mac).is_ok())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_byte_another_key_and_a_truncated_datagram_are_refused() {
        let authentication = Authentication::new(&[7; 32]);
        let mut datagram = [3; DATAGRAM_LEN];
        authentication.sign(&mut datagram);
        assert!(authentication.is_authentic(&datagram));
        assert!(!Authentication::new(&[8; 32]).is_authentic(&datagram));
        let rotating = |second| Authentication::new(&[8; 32]).also_accepting(Some(second));
        assert!(rotating(&[7; 32]).is_authentic(&datagram));
        assert!(!rotating(&[9; 32]).is_authentic(&datagram));
        assert!(!authentication.is_authentic(&datagram[..AUTHENTICATED_LEN]));
        for index in 0..DATAGRAM_LEN {
            let mut changed = datagram;
            changed[index] ^= 1;
            assert!(!authentication.is_authentic(&changed), "byte {index}");
        }
    }
}
