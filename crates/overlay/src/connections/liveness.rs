//! Detects the loss of an API server's host without the leader, which may be that host.
//!
//! An ICMP echo costs the host almost nothing. Only a missing reply leads to TCP, which decides.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::echo::Echo;
use crate::kernel_probe::{self, CONNECT_DELAYS_MS, Outcome};

const ECHO_INTERVAL: Duration = Duration::from_millis(400);
/// The other hosts are tried between the attempts at the silent one, so an outage of this node cannot fail all of them and spare this one.
const OTHERS_DELAY_MS: u64 = 100;

/// Keeps `server` in `lost` while it is lost. Never returns.
pub(super) async fn monitor(
    server: SocketAddr,
    servers: &[SocketAddr],
    lost: &watch::Sender<BTreeSet<SocketAddr>>,
) {
    let mut echo: Option<Echo> = None;
    loop {
        // A socket keeps the source address that it started with, so one that fails is replaced.
        echo = echo
            .or_else(|| Echo::open(server.ip()).ok())
            .filter(Echo::send);
        sleep(ECHO_INTERVAL).await;
        echo = echo.filter(Echo::was_answered);
        if echo.is_some() || !is_lost(server, servers).await {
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
    !echo.is_some_and(|echo| echo.was_answered()) && is_lost(server, servers).await
}

/// Whether `server` is silent while another host answers. If none does, this node is cut off, and its connections may outlast that.
async fn is_lost(server: SocketAddr, servers: &[SocketAddr]) -> bool {
    let mut attempts = FuturesUnordered::new();
    attempts.extend(CONNECT_DELAYS_MS.map(|delay_ms| attempt(server, delay_ms)));
    attempts.extend(
        servers
            .iter()
            .filter(|other| **other != server)
            .map(|other| attempt(*other, OTHERS_DELAY_MS)),
    );
    let mut another_answers = false;
    while let Some(answered) = attempts.next().await {
        if answered == Some(server) {
            return false;
        }
        another_answers |= answered.is_some();
    }
    another_answers
}

/// Returns `server` if it answers. A refusal is an answer, because that host resets its own connections. A local error is no sign of
/// a loss either.
async fn attempt(server: SocketAddr, delay_ms: u64) -> Option<SocketAddr> {
    (kernel_probe::attempt(server, delay_ms, 1).await != Outcome::Silent).then_some(server)
}
