//! How little disk space, and how few inodes, make a kubelet evict Pods.

use serde_json::{Map, Value};

use super::units::quantity;

/// A kubelet's eviction thresholds, from its `KubeletConfiguration`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvictionThresholds(Value);

impl EvictionThresholds {
    pub fn of(configuration: Value) -> Self {
        Self(configuration)
    }

    /// The thresholds in a kubelet's configuration file; the defaults if it is not YAML.
    pub fn parse(text: &str) -> Self {
        Self(serde_saphyr::from_str(text).unwrap_or_default())
    }

    /// Applies the kubelet's flags. One such as `--eviction-hard=nodefs.available<5%,...` replaces
    /// the whole setting.
    #[must_use]
    pub fn with_flags(self, flags: &[String]) -> Self {
        let mut settings = self.0.as_object().cloned().unwrap_or_default();
        for (field, prefix) in [
            ("evictionHard", "--eviction-hard="),
            ("evictionSoft", "--eviction-soft="),
        ] {
            let values = flags.iter().filter_map(|flag| flag.strip_prefix(prefix));
            let pairs = values.clone().flat_map(|value| value.split(','));
            let pairs = pairs.filter_map(|pair| pair.split_once('<'));
            if values.count() > 0 {
                let pairs = pairs.map(|(signal, amount)| (signal.trim(), amount.trim()));
                settings.insert(field.to_owned(), pairs.collect());
            }
        }
        Self(settings.into())
    }

    /// `evictionHard` or `evictionSoft`, if it is set.
    pub fn setting(&self, field: &str) -> Option<&Map<String, Value>> {
        self.0[field].as_object()
    }

    /// The free bytes below which Pods may be evicted from a file system of that size.
    pub fn bytes(&self, total: u64) -> u64 {
        let of = |signal, default| self.highest(signal, default, total);
        of("nodefs.available", "10%").max(of("imagefs.available", "15%"))
    }

    /// The same for inodes.
    pub fn inodes(&self, total: u64) -> u64 {
        let of = |signal| self.highest(signal, "5%", total);
        of("nodefs.inodesFree").max(of("imagefs.inodesFree"))
    }

    /// An absent hard threshold counts as its default, which the kubelet may or may not apply.
    fn highest(&self, signal: &str, default: &str, total: u64) -> u64 {
        let set = |kind: &str| amount(self.0[kind][signal].as_str()?, total);
        let hard = set("evictionHard").or_else(|| amount(default, total));
        hard.max(set("evictionSoft")).unwrap_or(0)
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "a threshold is approximate, and never negative"
)]
fn amount(text: &str, total: u64) -> Option<u64> {
    Some(match text.strip_suffix('%') {
        // The kubelet turns the threshold off, as it does for 0%.
        Some("100") => 0,
        Some(percent) => (total as f64 * quantity(percent)? / 100.0) as u64,
        None => quantity(text)? as u64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_threshold_counts() {
        for (text, bytes, inodes) in [
            ("kind: KubeletConfiguration", 1500, 500),
            ("{{", 1500, 500),
            ("evictionHard: {nodefs.available: 2Ki}", 2048, 500),
            ("evictionSoft: {nodefs.inodesFree: 7.5%}", 1500, 750),
            ("evictionHard: {imagefs.available: 100%}", 1000, 500),
            (
                "evictionHard: {nodefs.available: 0%, imagefs.available: 0%}",
                0,
                500,
            ),
        ] {
            let thresholds = EvictionThresholds::parse(text);
            let found = (thresholds.bytes(10_000), thresholds.inodes(10_000));
            assert_eq!(found, (bytes, inodes), "{text}");
        }
    }
}
