//! Which size to try next, and when a result is certain enough to report. Pure.

use std::time::Duration;

use khactl_model::nodes::{PATH_SETTLE_MS, PeerPath};

const SMALL_BYTES: u32 = 64;
/// A host that was suspended has not measured during that time.
const ROUNDS_MIN: u32 = 3;

/// Finds the largest size that is answered: it tries a full packet twice, then a small one, and then bisects.
#[derive(Debug, Clone, Copy)]
pub(super) struct Search {
    mtu: u32,
    steps: u32,
    answered: u32,
    lost: u32,
}

impl Search {
    pub(super) fn new(mtu: u32) -> Self {
        Self {
            mtu,
            steps: 0,
            answered: 0,
            lost: mtu + 1,
        }
    }

    pub(super) fn next(&self) -> Option<u32> {
        match (self.answered, self.steps) {
            (0, 0 | 1) => Some(self.mtu),
            (0, 2) => Some(SMALL_BYTES),
            (0, _) => None,
            (answered, _) => (answered + 1 < self.lost).then(|| answered.midpoint(self.lost)),
        }
    }

    pub(super) fn record(&mut self, was_answered: bool) {
        match self.next() {
            Some(bytes) if was_answered => self.answered = bytes,
            Some(bytes) if self.answered > 0 => self.lost = bytes,
            // The bisection includes the full size, because the path may have been down for these probes.
            Some(_) => {}
            None => return,
        }
        self.steps += 1;
    }

    pub(super) fn carried(&self) -> u32 {
        self.answered
    }
}

/// The best result of the rounds since the reported one. Packet loss makes a result only worse, so the best one is stable.
#[derive(Debug, Default)]
pub(super) struct Window(Option<(Duration, u32, PeerPath)>);

impl Window {
    /// Returns what to report from now on. A recovery counts at once; a fault, and a path's first result, after a whole window.
    pub(super) fn settle(
        &mut self,
        reported: PeerPath,
        result: PeerPath,
        now: Duration,
    ) -> PeerPath {
        let open = self.0.take().filter(|(_, _, best)| best.mtu == result.mtu);
        if result.is_whole() && reported.is_measured() {
            return result;
        }
        let (since, rounds, mut best) = open.unwrap_or((now, 0, result));
        if (result.carried, result.underlay) > (best.carried, best.underlay) {
            best = result;
        }
        if rounds + 1 >= ROUNDS_MIN && now >= since + Duration::from_millis(PATH_SETTLE_MS) {
            return best;
        }
        self.0 = Some((since, rounds + 1, best));
        reported
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(carried: u32) -> PeerPath {
        PeerPath {
            mtu: 1_450,
            carried,
            ..PeerPath::unmeasured([10, 0, 0, 2].into())
        }
    }

    /// What is reported after each of these results, which are `step_s` apart.
    fn reports<const N: usize>(mut reported: PeerPath, step_s: u64, results: [u32; N]) -> [u32; N] {
        let (mut window, mut now) = (Window::default(), Duration::ZERO);
        results.map(|carried| {
            now += Duration::from_secs(step_s);
            reported = window.settle(reported, path(carried), now);
            reported.carried
        })
    }

    #[test]
    fn the_search_finds_the_exact_limit_and_a_whole_path_takes_one_probe() {
        for (limit, probes_max) in [(1_450, 1), (1_449, 14), (1_350, 14), (64, 14), (0, 3)] {
            let mut search = Search::new(1_450);
            while let Some(bytes) = search.next() {
                search.record(bytes <= limit);
            }
            assert_eq!(search.carried(), limit);
            assert!(search.steps <= probes_max, "{search:?}");
        }
    }

    #[test]
    fn a_path_that_returns_during_the_search_is_whole() {
        let mut search = Search::new(1_450);
        while search.next().is_some() {
            search.record(search.steps >= 2);
        }
        assert_eq!(search.carried(), 1_450);
    }

    #[test]
    fn a_fault_must_last_and_a_recovery_counts_at_once() {
        assert_eq!(
            reports(path(1_450), 6, [0, 0, 1_450, 0, 0, 0, 1_450]),
            [1_450, 1_450, 1_450, 1_450, 1_450, 0, 1_450]
        );
        assert_eq!(reports(path(1_450), 1, [0; 5]), [1_450; 5]);
        assert_eq!(reports(path(1_450), 600, [0; 2]), [1_450; 2]);
    }

    #[test]
    fn lost_probes_do_not_change_the_reported_size() {
        assert_eq!(
            reports(path(1_350), 6, [700, 1_350, 0, 1_349, 0, 1_350]),
            [1_350; 6]
        );
    }

    #[test]
    fn the_first_result_takes_a_whole_window() {
        let new = PeerPath::unmeasured(path(0).address);
        assert_eq!(reports(new, 6, [1_450; 3]), [0, 0, 1_450]);
    }
}
