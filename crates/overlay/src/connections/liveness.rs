//! Detects the loss of an API server's host without the leader, which may be that host.
//!
//! An ICMP echo costs the host almost nothing. Only a missing reply leads to TCP, which decides.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use khactl_model::nodes::NetworkConfig;
use khactl_sys::clock::boottime;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::echo::Echo;
use crate::kernel_probe::{self, CONNECT_DELAYS_MS, Outcome};

const ECHO_INTERVAL: Duration = Duration::from_millis(400);
/// The other hosts are tried between the attempts at the silent one, so an outage of this node cannot fail all of them and spare this one.
const OTHERS_DELAY_MS: u64 = 100;
/// How long the remaining hosts have to return after all were silent.
const RETURN_TIME: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Finding {
    Answers,
    /// It is silent while another host answers.
    Silent,
    /// No host answers, and this node's connections may outlast that.
    CutOff,
}

/// The hosts that have missed their last probe, each with the time until which a shared interruption explains that.
#[derive(Debug, Default)]
pub(super) struct Silences(BTreeMap<SocketAddr, Duration>);

impl Silences {
    /// Returns whether `server` is lost.
    fn note(
        &mut self,
        server: SocketAddr,
        finding: Finding,
        servers: &[SocketAddr],
        now: Duration,
    ) -> bool {
        if finding == Finding::Answers {
            self.0.remove(&server);
            return false;
        }
        self.0.entry(server).or_default();
        if finding == Finding::CutOff || self.0.len() == servers.len() {
            self.0
                .extend(servers.iter().map(|host| (*host, now + RETURN_TIME)));
        }
        now >= self.0[&server]
    }
}

/// Keeps `server` in `lost` while it is lost. Never returns.
pub(super) async fn monitor(
    server: SocketAddr,
    config: &NetworkConfig,
    silences: &Mutex<Silences>,
    lost: &watch::Sender<BTreeSet<SocketAddr>>,
) {
    let (servers, slowdown) = (&config.api_servers, config.slowdown.unwrap_or(1).max(1));
    let note = |finding: Finding| {
        let mut all = silences.lock().unwrap_or_else(PoisonError::into_inner);
        all.note(server, finding, servers, boottime())
    };
    let mut echo: Option<Echo> = None;
    loop {
        let answered_before = echo.is_some();
        // A socket keeps the source address that it started with, so one that fails is replaced.
        echo = echo
            .or_else(|| Echo::open(server.ip()).ok())
            .filter(Echo::send);
        sleep(ECHO_INTERVAL * slowdown).await;
        echo = echo.filter(Echo::was_answered);
        let finding = if echo.is_some() {
            Finding::Answers
        } else {
            // Missed echoes may be the only trace of a short interruption.
            if answered_before {
                note(Finding::Silent);
            }
            probe(server, servers, slowdown).await
        };
        if !note(finding) || config.witnesses.contains(&server) {
            lost.send_if_modified(|all| all.remove(&server));
        } else if lost.send_if_modified(|all| all.insert(server)) {
            tracing::info!(%server, "the host of an API server does not answer, so Pods' connections to it are reset");
        }
    }
}

/// One round of the same probes.
pub(super) async fn is_lost_now(server: SocketAddr, servers: &[SocketAddr]) -> bool {
    let echo = Echo::open(server.ip()).ok().filter(Echo::send);
    sleep(ECHO_INTERVAL).await;
    !echo.is_some_and(|echo| echo.was_answered())
        && probe(server, servers, 1).await == Finding::Silent
}

async fn probe(server: SocketAddr, servers: &[SocketAddr], slowdown: u32) -> Finding {
    let mut attempts = FuturesUnordered::new();
    attempts.extend(CONNECT_DELAYS_MS.map(|delay_ms| attempt(server, delay_ms, slowdown)));
    attempts.extend(
        servers
            .iter()
            .filter(|other| **other != server)
            .map(|other| attempt(*other, OTHERS_DELAY_MS, slowdown)),
    );
    let mut another_answers = false;
    while let Some(answered) = attempts.next().await {
        if answered == Some(server) {
            return Finding::Answers;
        }
        another_answers |= answered.is_some();
    }
    if another_answers {
        Finding::Silent
    } else {
        Finding::CutOff
    }
}

/// Returns `server` if it answers. A refusal is an answer, because that host resets its own connections. A local error is no sign of
/// a loss either.
async fn attempt(server: SocketAddr, delay_ms: u64, slowdown: u32) -> Option<SocketAddr> {
    (kernel_probe::attempt(server, delay_ms, slowdown).await != Outcome::Silent).then_some(server)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_that_was_silent_with_all_others_gets_time_to_return() {
        let servers = [1_u8, 2].map(|last| SocketAddr::from(([10, 77, 0, last], 6443)));
        let mut silences = Silences::default();
        for (second, host, finding, lost) in [
            (1, 0, Finding::CutOff, false),
            (2, 1, Finding::Answers, false),
            (6, 0, Finding::Silent, false),
            (7, 0, Finding::Silent, true),
            (8, 1, Finding::Silent, false),
            (9, 0, Finding::Answers, false),
            (9, 1, Finding::Answers, false),
            (10, 1, Finding::Silent, true),
        ] {
            let now = Duration::from_secs(second);
            assert_eq!(
                silences.note(servers[host], finding, &servers, now),
                lost,
                "{second}"
            );
        }
    }
}
