//! When the continuous backup ends a segment. Times are milliseconds since the host's boot.

/// The shortest time between two segments, unless they are large.
const BUSY_MS: u64 = 3_000;
/// How long a change waits for a mark, so that a time after it can be restored too.
const MARKED_MS: u64 = 1_000;
/// The longest time between two segments. Leases change all the time, and nobody restores them.
pub const IDLE_MS: u64 = 30_000;

/// The pace of the segments.
#[derive(Debug, Clone)]
pub struct Pace {
    /// The beginnings of the keys of Leases.
    leases: [String; 2],
    cut_ms: u64,
    /// When the oldest change arrived that cannot wait.
    urgent_ms: Option<u64>,
}

impl Pace {
    /// `prefix` is that of the API servers' keys in etcd.
    pub fn new(prefix: &str, now_ms: u64) -> Self {
        Self {
            leases: ["leases", "masterleases"].map(|kind| format!("{prefix}{kind}/")),
            cut_ms: now_ms,
            urgent_ms: None,
        }
    }

    /// A key has changed.
    pub fn note(&mut self, key: &[u8], now_ms: u64) {
        let mut leases = self.leases.iter();
        if !leases.any(|prefix| key.starts_with(prefix.as_bytes())) {
            self.expedite(now_ms);
        }
    }

    /// Makes the next segment due as if something other than a Lease had changed.
    pub fn expedite(&mut self, now_ms: u64) {
        self.urgent_ms.get_or_insert(now_ms);
    }

    pub fn is_due(&self, now_ms: u64) -> bool {
        let is_marked = self.urgent_ms.is_some_and(|ms| now_ms >= ms + MARKED_MS);
        now_ms >= self.cut_ms + if is_marked { BUSY_MS } else { IDLE_MS }
    }

    /// A segment has ended.
    pub fn cut(&mut self, now_ms: u64) {
        (self.cut_ms, self.urgent_ms) = (now_ms, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of a day's segments, if Leases change twice a second, and `other` at these times.
    fn segments(other: impl Fn(u64) -> bool) -> Vec<u64> {
        let (mut pace, mut cuts) = (Pace::new("/registry/", 0), Vec::new());
        for now_ms in (0..86_400_000).step_by(500) {
            pace.note(b"/registry/leases/kube-system/kube-scheduler", now_ms);
            pace.note(b"/registry/masterleases/10.77.0.11", now_ms);
            if other(now_ms) {
                pace.note(b"/registry/secrets/leases/key", now_ms);
            }
            if pace.is_due(now_ms) {
                pace.cut(now_ms);
                cuts.push(now_ms);
            }
        }
        cuts
    }

    #[test]
    fn leases_wait_and_every_other_change_is_shipped_within_three_seconds() {
        assert_eq!(segments(|_| false).len(), 2_879);
        assert_eq!(segments(|_| true).len(), 28_799);
        let cuts = segments(|now_ms| now_ms % 61_500 == 0);
        for change_ms in (0..86_000_000).step_by(61_500) {
            let next = cuts[cuts.partition_point(|cut_ms| *cut_ms < change_ms)];
            assert!(next - change_ms <= 3_000, "{change_ms}");
        }
    }
}
