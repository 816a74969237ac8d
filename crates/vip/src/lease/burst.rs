//! Schedules extra announcements: after a link event, such as a returning peer, a link that comes up or another machine that claims the
//! VIP, and in the seconds after a takeover. The lease schedules the first announcements of a takeover itself.

const MS: u64 = 1_000_000;

/// Switches and neighbours that were away may miss the first.
pub(super) const AFTER_LINK_EVENT: &[u64] = &[0, 20 * MS, 100 * MS, 500 * MS];
/// These are for a router that misses all announcements of the first half second. A round of connection resets follows each.
pub(super) const AFTER_TAKEOVER: &[u64] = &[1_400 * MS, 3_000 * MS, 6_000 * MS];

/// The minimum time between the starts of two bursts, so that two machines defending one address do not flood the link.
const QUIET: u64 = 1_000 * MS;

/// At most one burst runs, and one more waits.
#[derive(Debug)]
pub(super) struct Burst {
    /// When each announcement is due, from the start of the burst.
    at: &'static [u64],
    /// When the present or last one began; 0 before the first.
    begun: u64,
    /// Announcements sent in the current burst; `None` between bursts.
    sent: Option<usize>,
    again: bool,
}

impl Burst {
    pub(super) fn new(at: &'static [u64]) -> Self {
        Self {
            at,
            begun: 0,
            sent: None,
            again: false,
        }
    }

    /// Requests a burst as soon as the rate limit allows.
    pub(super) fn request(&mut self, now: u64) {
        if self.sent.is_some() {
            self.again = true;
            return;
        }
        let earliest = if self.begun == 0 {
            0
        } else {
            self.begun + QUIET
        };
        (self.begun, self.sent) = (now.max(earliest), Some(0));
    }

    /// Cancels the current and the queued burst.
    pub(super) fn stop(&mut self) {
        (self.sent, self.again) = (None, false);
    }

    /// When the next one is due; `u64::MAX` if none is.
    pub(super) fn next(&self) -> u64 {
        self.sent
            .and_then(|sent| self.at.get(sent))
            .map_or(u64::MAX, |at| self.begun + at)
    }

    /// Returns true if an announcement is due, and counts it as sent.
    pub(super) fn take(&mut self, now: u64) -> bool {
        if now < self.next() {
            return false;
        }
        let sent = self.sent.map_or(0, |sent| sent + 1);
        if sent < self.at.len() {
            self.sent = Some(sent);
        } else if std::mem::take(&mut self.again) {
            (self.begun, self.sent) = (now.max(self.begun + QUIET), Some(0));
        } else {
            self.sent = None;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(burst: &mut Burst) -> Vec<u64> {
        let mut sent = Vec::new();
        while burst.next() < u64::MAX {
            let at = burst.next();
            assert!(burst.take(at));
            sent.push(at / MS);
        }
        sent
    }

    #[test]
    fn a_burst_announces_at_once_and_three_more_times() {
        let mut burst = Burst::new(AFTER_LINK_EVENT);
        assert!(!burst.take(u64::MAX - 1));
        burst.request(7_000 * MS);
        assert_eq!(run(&mut burst), [7_000, 7_020, 7_100, 7_500]);
    }

    #[test]
    fn at_most_one_burst_starts_per_second() {
        let mut burst = Burst::new(AFTER_LINK_EVENT);
        burst.request(1_000 * MS);
        for _ in 0..50 {
            burst.request(1_001 * MS);
        }
        let sent = run(&mut burst);
        assert_eq!(
            sent,
            [1_000, 1_020, 1_100, 1_500, 2_000, 2_020, 2_100, 2_500]
        );
        burst.request(2_600 * MS);
        assert_eq!(burst.next(), 3_000 * MS);
        burst.stop();
        assert_eq!(run(&mut burst), Vec::<u64>::new());
    }
}
