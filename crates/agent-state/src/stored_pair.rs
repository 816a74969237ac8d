//! Reads a certificate and its key while the host loop may be renewing them. A renewal stages both files, renames the key, and then
//! renames the certificate.

use khactl_pki::{CertFacts, CertKey};
use zeroize::Zeroizing;

/// A certificate and its key, in PEM.
pub(crate) struct StoredPair {
    pub certificate: String,
    pub key: Zeroizing<String>,
}

/// The temporary name of a file until its counterpart is written too.
pub fn staging_path(path: &str) -> String {
    format!("{path}.new")
}

impl StoredPair {
    /// Reads `NAME.crt` and `NAME.key` with `read`. The result matches unless a file is damaged.
    ///
    /// # Errors
    /// `read` fails for one of the two files.
    pub(crate) fn read<E>(
        name: &str,
        mut read: impl FnMut(&str) -> Result<String, E>,
    ) -> Result<Self, E> {
        let file = format!("{name}.crt");
        // The key is read second, so it is never older than the certificate.
        let certificate = read(&file)?;
        let key = Zeroizing::new(read(&format!("{name}.key"))?);
        let mut pair = Self { certificate, key };
        if !pair.matches() {
            pair.certificate = read(&staging_path(&file)).or_else(|_| read(&file))?;
        }
        Ok(pair)
    }

    /// Whether the key belongs to the certificate.
    pub(crate) fn matches(&self) -> bool {
        CertFacts::from_pem(&self.certificate).is_ok_and(|facts| {
            CertKey::from_pem(&facts.common_name, &self.key).is_ok_and(|key| key.pin() == facts.pin)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_pki::{Ca, CaName, CheckedRequest, Serial, kubelet_profile};
    use std::collections::BTreeMap;

    const NOW_S: i64 = 1_800_000_000;

    fn ca() -> Ca {
        Ca::generate(CaName::Kubernetes, "test", NOW_S, Serial::new([1; 16])).unwrap()
    }

    fn issued(ca: &Ca) -> StoredPair {
        let key = CertKey::generate("a").unwrap();
        let request = CheckedRequest::from_pem(&key.request("a").unwrap()).unwrap();
        let signed = ca.sign(&request, &kubelet_profile("a"), NOW_S, Serial::new([2; 16]));
        StoredPair {
            certificate: signed.unwrap(),
            key: key.pem(),
        }
    }

    #[test]
    fn the_pair_matches_wherever_the_renames_fall_between_the_reads() {
        let (old, new) = (issued(&ca()), issued(&ca()));
        for key_at in 0..5 {
            for certificate_at in key_at..5 {
                let mut files = BTreeMap::from([
                    ("a.crt", &old.certificate),
                    ("a.key", &*old.key),
                    ("a.crt.new", &new.certificate),
                    ("a.key.new", &*new.key),
                ]);
                let mut reads = 0;
                let pair = StoredPair::read("a", |file| {
                    for (at, renamed) in [(key_at, "a.key"), (certificate_at, "a.crt")] {
                        if reads == at {
                            let text = files.remove(format!("{renamed}.new").as_str()).unwrap();
                            files.insert(renamed, text);
                        }
                    }
                    reads += 1;
                    files.get(file).copied().cloned().ok_or(())
                })
                .unwrap();
                let expected = if key_at < 2 { &new } else { &old };
                assert!(
                    pair.certificate == expected.certificate && pair.key == expected.key,
                    "renames before reads {key_at} and {certificate_at}"
                );
            }
        }
    }

    #[test]
    fn another_key_is_detected() {
        let mut pair = issued(&ca());
        assert!(pair.matches());
        pair.key = issued(&ca()).key;
        assert!(!pair.matches());
    }
}
