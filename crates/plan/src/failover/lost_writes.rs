//! Decides which of an API server's connections to its local etcd to close after an election.
//!
//! A follower keeps waiting for a write that it forwarded to a lost leader, although a new leader exists, until its own timeout of
//! 5 to 7 s. Closing the connection fails that write at once, with the same unknown outcome. Nothing repeats the write.

/// A new leader commits the entries that it has inherited within this time, so their writes are not failed needlessly.
pub const SETTLE_MS: u64 = 50;

/// What a host measures once its etcd member has named a new leader for [`SETTLE_MS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Election<'a> {
    /// The former leader was silent or disconnected before the member knew a new one, or its host answers no probe. Silence after the
    /// election shows no loss, because after a transfer of the leadership, two followers have little to send to each other.
    pub was_lost: bool,
    /// The time since the member last heard from the former leader before the election.
    pub silent_ms: u64,
    /// The member's metrics; empty if they could not be read.
    pub metrics: &'a str,
    pub heartbeat_ms: u64,
}

impl Election<'_> {
    /// A connection may wait for a lost write if it has carried a request within this many milliseconds. `None` if none is to be
    /// closed, which is also the answer to any missing measurement.
    pub fn lost_within_ms(&self) -> Option<u64> {
        // Without a leader, etcd would refuse the API server's watches, and its caches would list everything again.
        let has_leader = self.gauge("etcd_server_has_leader")? == 1;
        let has_pending = self.gauge("etcd_server_proposals_pending")? > 0;
        (self.was_lost && has_leader && has_pending).then_some(self.silent_ms + self.heartbeat_ms)
    }

    fn gauge(&self, name: &str) -> Option<u64> {
        let mut lines = self.metrics.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_closed_only_if_every_measurement_shows_a_lost_write() {
        let metrics = |has_leader: u8, pending: u8| {
            format!(
                "etcd_server_has_leader {has_leader}\netcd_server_proposals_pending {pending}\n"
            )
        };
        let within_ms = |was_lost, metrics: &str| {
            let election = Election {
                was_lost,
                silent_ms: 1_400,
                metrics,
                heartbeat_ms: 100,
            };
            election.lost_within_ms()
        };
        assert_eq!(within_ms(true, &metrics(1, 3)), Some(1_500));
        for (case, was_lost, metrics) in [
            ("a planned transfer", false, metrics(1, 3)),
            ("no leader", true, metrics(0, 3)),
            ("no write waits", true, metrics(1, 0)),
            ("no metrics", true, String::new()),
        ] {
            assert_eq!(within_ms(was_lost, &metrics), None, "{case}");
        }
    }
}
