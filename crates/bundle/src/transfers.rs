//! How far a host has come with the bundles that it fetches from a member.

use std::collections::BTreeMap;

use crate::staging::Staging;

/// Only bytes that were not reached before count, so a download that keeps starting over makes no progress.
#[derive(Debug, Default)]
pub struct Transfers {
    /// By the bundle's digest.
    furthest: BTreeMap<String, u64>,
    text: String,
}

impl Transfers {
    /// Records that `binary` has `offset` bytes, and returns whether that is progress. Binaries arrive in the manifest's order.
    pub fn advance(&mut self, staging: &Staging, binary: &str, offset: u64) -> bool {
        let entries = &staging.manifest().programs;
        let earlier = entries.iter().take_while(|(name, _)| *name != binary);
        let done = earlier.map(|(_, entry)| entry.size).sum::<u64>() + offset;
        let total = entries.values().map(|entry| entry.size).sum();
        let kind = if staging.manifest().is_for_nodes() {
            "node bundle"
        } else {
            "bundle"
        };
        self.reach(kind, staging.digest(), done, total)
    }

    fn reach(&mut self, kind: &str, digest: &str, done: u64, total: u64) -> bool {
        let furthest = self.furthest.entry(digest.to_owned()).or_default();
        if done <= *furthest {
            return false;
        }
        *furthest = done;
        self.text = format!("fetching the {kind}: {} of {} MiB", done >> 20, total >> 20);
        true
    }

    /// A download is complete, so a later one of the same bundle counts from its first byte.
    pub fn finish(&mut self) {
        self.furthest.clear();
    }

    /// The progress since `shown`, which is updated; `None` if there is less than a MiB of it.
    pub fn since(&self, shown: &mut String) -> Option<String> {
        (self.text != *shown).then(|| {
            shown.clone_from(&self.text);
            self.text.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_that_starts_over_makes_no_progress_until_it_gets_further() {
        let (mut transfers, mut shown) = (Transfers::default(), String::new());
        assert_eq!(transfers.since(&mut shown), None);
        assert!(transfers.reach("bundle", "a", 5 << 20, 9 << 20));
        let text = transfers.since(&mut shown).unwrap();
        assert_eq!(text, "fetching the bundle: 5 of 9 MiB");
        for mib in 1..=5 {
            assert!(!transfers.reach("bundle", "a", mib << 20, 9 << 20));
            assert_eq!(transfers.since(&mut shown), None);
        }
        for (digest, mib) in [("a", 6), ("b", 1)] {
            assert!(transfers.reach("bundle", digest, mib << 20, 9 << 20));
            assert!(transfers.since(&mut shown).is_some());
        }
        transfers.finish();
        assert!(transfers.reach("bundle", "a", 1 << 20, 9 << 20));
    }
}
