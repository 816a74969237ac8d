//! Decides whether the connections of a backend that fails its checks are reset. Pure.
//!
//! With a shared cause (no etcd leader, a wrong path in the spec), backends fail one after another and recover one after another.
//! Clients that were reset in between would have no better backend.
//!
//! ```text
//! this backend: fail ── fail: unhealthy ──────────────────▶ connections reset
//! another one: healthy ─────────────────── checked ─ pass ─┘
//! ```

use std::time::Duration;

/// The time that a backend gets to finish its requests after it first reports shutting down. An API server keeps serving briefly, then
/// sends its clients away and waits for in-flight requests. Longer requests, such as watches, would delay its exit.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// For how long a backend keeps its connections after it last served a client. Resetting them would fail requests that are about to
/// succeed, and pass the load on to the next backend.
const BUSY_GRACE: Duration = Duration::from_secs(3);

/// For how long a backend may be unreachable while no other remote one answers either. The fault is then probably the network's.
const ISOLATION_GRACE: Duration = Duration::from_secs(6);

/// For how long a backend that has opened its port again gets no client before its first successful check. An API server that is
/// starting denies permitted requests. The limit keeps a wrong check from causing a lasting outage.
const START_TIME: Duration = Duration::from_secs(20);

/// For how long after its first answer a backend that has hung may still get no clients.
const READMISSION_TIME: Duration = Duration::from_secs(3);

/// For how long after its recovery a backend that has hung may get its clients back.
const RETURN_TIME: Duration = Duration::from_mins(2);

/// What a failed check says about the backend's open connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// Nothing listens at its port.
    Refused,
    /// It closed the connection, or its answer was not valid.
    Broken,
    /// Its kernel neither accepts nor refuses a connection.
    Unreachable,
    /// It answered with an error.
    NotReady,
    /// It did not answer in time.
    Silent,
    /// It did not answer in time, but served a client meanwhile, or is receiving the clients of a draining backend.
    Busy,
    /// It finishes in-flight requests and accepts no new ones.
    ShuttingDown,
    /// It is a node that answers, and wants no new connections.
    Declined,
}

/// Why a backend's connections are reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reset {
    /// Its process or its host is gone.
    Dead,
    /// It is running, and makes no progress.
    Stalled,
    /// The configuration asks for it.
    Evicted,
    /// It is slow, and loses only its loopback clients, which return to the preferred backend.
    Congested,
    /// It is busy, and loses only the clients that came during the latest hang of another backend.
    Displaced,
    /// It is stopping, and has had the time to finish its requests.
    Stopping,
}

/// Another backend, with which a failing one is compared.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    pub history: CheckHistory,
    pub is_healthy: bool,
    /// It is on this host, so its answers say nothing about the network.
    pub is_local: bool,
}

/// The timestamps of one backend's check results, on CLOCK_MONOTONIC.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckHistory {
    /// When the health state last changed.
    changed_at: Duration,
    /// When the last successful check was sent.
    last_pass: Duration,
    /// When the last failed check was sent.
    last_failure: Duration,
    /// When it first reported shutting down. It soon stops accepting connections, but finishes the open ones.
    shutdown: Option<Duration>,
    /// When it began to refuse connections.
    closed_at: Duration,
    /// When it last refused a connection, unless it has passed a check since.
    refused_at: Option<Duration>,
    /// How the last check failed; `None` if it passed.
    failure: Option<Failure>,
    /// When it was last found busy while it was unhealthy.
    busy_at: Option<Duration>,
    /// Since when its host has been reachable.
    reachable_since: Duration,
    /// Until then, its clients go to other backends because it has hung.
    displaces_until: Duration,
}

impl CheckHistory {
    /// Records the result of a check sent at `sent_at`, and whether it changed the health state.
    pub fn note(
        &mut self,
        sent_at: Duration,
        failure: Option<Failure>,
        changed: bool,
        now: Duration,
    ) {
        let last = match failure {
            None => &mut self.last_pass,
            Some(_) => &mut self.last_failure,
        };
        *last = sent_at.max(*last);
        if changed {
            (self.changed_at, self.busy_at) = (now, None);
        }
        if !matches!(self.failure, Some(Failure::Refused | Failure::Broken)) {
            self.closed_at = now;
        }
        if std::mem::replace(&mut self.failure, failure) == Some(Failure::Unreachable) {
            self.reachable_since = now;
        }
        self.displaces_until = match failure {
            Some(Failure::Unreachable) => Duration::ZERO,
            None | Some(Failure::Busy) => self.displaces_until.min(now + READMISSION_TIME),
            Some(_) => self.displaces_until,
        };
        match failure {
            None => (self.shutdown, self.refused_at) = (None, None),
            Some(Failure::Refused) => self.refused_at = Some(now),
            Some(Failure::ShuttingDown) => self.shutdown = self.shutdown.or(Some(now)),
            Some(Failure::Busy) => self.busy_at = Some(now),
            Some(_) => {}
        }
    }

    /// Records a hang if this unhealthy backend is silent, and not only slow. Its clients then leave it, because either the balancer
    /// resets them or khad restarts the server.
    pub fn note_hang(&mut self, is_exempt: bool, now: Duration) {
        if self.failure == Some(Failure::Silent) && !self.is_busy(is_exempt, now) {
            self.displaces_until = Duration::MAX;
        }
    }

    /// Whether its clients go to other backends because it hangs, or has not yet recovered from a hang.
    pub fn displaces_clients(&self, now: Duration) -> bool {
        now < self.displaces_until
    }

    /// Whether it has displaced clients recently enough to get them back.
    pub fn has_hung_lately(&self, now: Duration) -> bool {
        !self.displaces_until.is_zero() && now.saturating_sub(self.displaces_until) < RETURN_TIME
    }

    /// Whether it has not been ready since it started.
    pub fn is_starting(&self, now: Duration) -> bool {
        self.refused_at.is_some_and(|at| now < at + START_TIME)
    }

    /// Whether this unhealthy backend is only slow. `is_exempt` is that of its configuration.
    pub fn is_busy(&self, is_exempt: bool, now: Duration) -> bool {
        match self.failure {
            None => true,
            Some(Failure::Silent | Failure::Busy) => {
                is_exempt || self.busy_at.is_some_and(|at| now < at + BUSY_GRACE)
            }
            Some(Failure::NotReady) => is_exempt,
            Some(_) => false,
        }
    }

    /// Why the connections of this unhealthy backend are to be reset, if they are.
    pub fn reset(&self, is_exempt: bool, peers: &[Peer], now: Duration) -> Option<Reset> {
        if !peers
            .iter()
            .any(|peer| peer.is_healthy && self.fails_alone(&peer.history))
        {
            return None;
        }
        if is_exempt && self.is_finishing(now) {
            return None;
        }
        if let Some(since) = self.shutdown {
            return (now >= since + SHUTDOWN_GRACE).then_some(Reset::Stopping);
        }
        match self.failure? {
            Failure::Declined => None,
            Failure::Refused | Failure::Broken => Some(Reset::Dead),
            Failure::Unreachable => (self.is_unreachable_alone(is_exempt, peers)
                || now >= self.changed_at + ISOLATION_GRACE)
                .then_some(Reset::Dead),
            _ => (!self.is_busy(is_exempt, now)).then_some(Reset::Stalled),
        }
    }

    /// A stopping API server sends its clients away only when it closes its port, which takes a busy one seconds. Its checks may time out
    /// until then, so the closed port can be the first sign.
    fn is_finishing(&self, now: Duration) -> bool {
        match self.failure {
            Some(Failure::Refused | Failure::Broken) => now < self.closed_at + SHUTDOWN_GRACE,
            Some(Failure::Unreachable) => false,
            _ => self.shutdown.is_some(),
        }
    }

    /// Whether `healthy` was healthy at this backend's last failure, and passed a check sent after this backend became unhealthy.
    fn fails_alone(&self, healthy: &Self) -> bool {
        healthy.changed_at <= self.last_failure && healthy.last_pass >= self.changed_at
    }

    /// The same for the network. The local API server is no proof, because it caches its check of etcd for seconds.
    fn is_unreachable_alone(&self, is_exempt: bool, peers: &[Peer]) -> bool {
        let remote = || {
            peers
                .iter()
                .filter(|peer| !peer.is_local)
                .map(|peer| &peer.history)
        };
        (remote().next().is_none() && !is_exempt)
            || remote().any(|other| {
                other.failure != Some(Failure::Unreachable)
                    && other.reachable_since <= self.last_failure
                    && other.last_pass.max(other.last_failure) >= self.changed_at
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A backend that passed a check at 0, followed by these results: (sent, received, failure, state changed).
    fn record(answers: &[(u64, u64, Option<Failure>, bool)]) -> CheckHistory {
        let mut record = CheckHistory::default();
        record.note(ms(0), None, true, ms(1));
        for &(sent_at, now, failure, changed) in answers {
            record.note(ms(sent_at), failure, changed, ms(now));
        }
        record
    }

    /// It is unhealthy from 1,250 ms on.
    fn failing(kind: Failure) -> CheckHistory {
        record(&[
            (500, 1_000, Some(kind), false),
            (750, 1_250, Some(kind), true),
        ])
    }

    fn peer(history: CheckHistory) -> Peer {
        Peer {
            history,
            is_healthy: true,
            is_local: false,
        }
    }

    fn passes(at: u64) -> [Peer; 1] {
        [peer(record(&[(at, at + 1, None, false)]))]
    }

    #[test]
    fn a_hung_backend_fails_alone_once_another_passes_later() {
        let hangs = failing(Failure::Silent);
        assert_eq!(hangs.reset(false, &passes(1_000), ms(9_000)), None);
        assert_eq!(
            hangs.reset(false, &passes(1_251), ms(1_252)),
            Some(Reset::Stalled)
        );
    }

    #[test]
    fn a_backend_is_starting_from_a_refusal_until_it_passes_or_for_twenty_seconds() {
        for kind in [Failure::Broken, Failure::NotReady, Failure::Unreachable] {
            assert!(!failing(kind).is_starting(ms(1_300)), "{kind:?}");
        }
        let mut restarted = failing(Failure::Refused);
        restarted.note(ms(2_000), Some(Failure::NotReady), false, ms(2_001));
        assert!(restarted.is_starting(ms(21_249)) && !restarted.is_starting(ms(21_250)));
        restarted.note(ms(3_000), None, false, ms(3_001));
        assert!(!restarted.is_starting(ms(3_002)));
    }

    #[test]
    fn a_backend_displaces_clients_from_a_hang_until_it_recovers_or_its_host_is_lost() {
        for (failure, is_exempt) in [
            (Failure::Silent, true),
            (Failure::Busy, false),
            (Failure::Refused, false),
        ] {
            let mut other = failing(failure);
            other.note_hang(is_exempt, ms(1_300));
            assert!(!other.displaces_clients(ms(1_300)) && !other.has_hung_lately(ms(1_300)));
        }
        // An overloaded server is already unhealthy when it hangs.
        let mut overloaded = failing(Failure::Busy);
        overloaded.note(ms(5_000), Some(Failure::Silent), false, ms(5_500));
        overloaded.note_hang(false, ms(5_500));
        assert!(overloaded.displaces_clients(ms(60_000)));
        overloaded.note(ms(60_000), None, false, ms(60_000));
        assert!(
            overloaded.has_hung_lately(ms(182_999)) && !overloaded.has_hung_lately(ms(183_000))
        );
        for (next, expected) in [
            (Some(Failure::Refused), [true; 2]),
            (Some(Failure::Unreachable), [false; 2]),
            (Some(Failure::Busy), [true, false]),
            (None, [true, false]),
        ] {
            let mut hung = failing(Failure::Silent);
            hung.note_hang(false, ms(1_500));
            hung.note(ms(2_000), next, false, ms(2_000));
            assert_eq!(
                [4_999, 5_000].map(|now| hung.displaces_clients(ms(now))),
                expected,
                "{next:?}"
            );
        }
    }

    #[test]
    fn a_stopping_backend_gets_a_grace_period() {
        for (now, expected) in [(3_999, None), (4_000, Some(Reset::Stopping))] {
            assert_eq!(
                failing(Failure::ShuttingDown).reset(false, &passes(1_500), ms(now)),
                expected
            );
        }
    }

    #[test]
    fn the_grace_period_of_an_exempt_backend_starts_when_its_port_closes() {
        for first_sign in [Failure::ShuttingDown, Failure::Silent] {
            let mut stopping = failing(first_sign);
            assert_eq!(stopping.reset(true, &passes(1_500), ms(8_000)), None);
            for (now, is_reset) in [(9_000, false), (11_999, false), (12_000, true)] {
                stopping.note(ms(now), Some(Failure::Broken), false, ms(now));
                let reset = stopping.reset(true, &passes(1_500), ms(now));
                assert_eq!(reset.is_some(), is_reset, "{first_sign:?} at {now}");
            }
        }
    }

    #[test]
    fn a_busy_backend_keeps_its_connections_for_as_long_as_it_serves() {
        let mut busy = failing(Failure::Busy);
        busy.note(ms(59_500), Some(Failure::Busy), false, ms(60_000));
        busy.note(ms(60_000), Some(Failure::Silent), false, ms(60_500));
        for (now, expected) in [(62_999, None), (63_000, Some(Reset::Stalled))] {
            assert_eq!(busy.reset(false, &passes(1_251), ms(now)), expected);
        }
    }

    #[test]
    fn an_exempt_backend_is_reset_only_if_it_is_gone() {
        for (kind, expected) in [
            (Failure::Silent, None),
            (Failure::NotReady, None),
            (Failure::Unreachable, Some(Reset::Dead)),
        ] {
            assert_eq!(
                failing(kind).reset(true, &passes(1_251), ms(1_252)),
                expected
            );
        }
    }

    #[test]
    fn an_interruption_of_the_network_resets_nothing() {
        let mut lost = failing(Failure::Unreachable);
        let local = Peer {
            is_local: true,
            ..passes(1_251)[0]
        };
        let mut other = Peer {
            is_healthy: false,
            ..peer(lost)
        };
        assert_eq!(lost.reset(false, &[local, other], ms(6_000)), None);
        other.history.note(ms(6_000), None, false, ms(6_001));
        assert_eq!(lost.reset(false, &[local, other], ms(6_001)), None);
        lost.note(ms(6_100), Some(Failure::Unreachable), false, ms(6_600));
        assert_eq!(
            lost.reset(false, &[local, other], ms(6_600)),
            Some(Reset::Dead)
        );
    }

    #[test]
    fn a_shared_failure_is_not_attributed_to_one_backend() {
        let error = Some(Failure::NotReady);
        let first = record(&[(500, 501, error, false), (1_000, 1_001, error, true)]);
        assert!(!first.fails_alone(&record(&[(600, 601, error, false)])));
        let mut recovered = first;
        recovered.note(ms(1_500), None, false, ms(1_501));
        recovered.note(ms(2_000), None, true, ms(2_001));
        let mut later = record(&[(600, 601, error, false), (1_100, 1_101, error, true)]);
        later.note(ms(1_400), error, false, ms(1_401));
        assert!(!later.fails_alone(&recovered));
        // It still fails long after the other one has recovered.
        later.note(ms(2_400), error, false, ms(2_401));
        assert!(later.fails_alone(&recovered));
    }
}
