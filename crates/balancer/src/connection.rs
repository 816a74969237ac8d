//! The lifecycle of one client connection. Client bytes are buffered only until the backend responds.
//!
//! ```text
//! accepted ─▶ dial ─▶ opening ──first byte of the backend──▶ relay ─▶ closed
//!              │ ▲       │ closed or silent, and what the client       │ backend or listener cut
//!              │ └───────┘ sent may be replayed: the next backend      │
//!              └─all dials fail──▶ reset ◀─────────────────────────────┘
//! ```

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use khactl_sys::clock::monotonic;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::backend::Backend;
use crate::balancer::Shared;
use crate::clients::Client;
use crate::dial::{Link, dial};
use crate::half_open::HalfOpen;
use crate::node_dial::dial_nodes;
use crate::permits::Admission;
use crate::relay::relay;
use crate::replay::ReplayBuffer;
use crate::retry_history::RetryHistory;
use crate::speculative_retry::{SpeculativeRetry, retry_delay};
use crate::worker::LoadGuard;

/// How long a client may stay connected after its backend has closed. Matches the kernel's timeout for orphaned sockets.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_mins(1);

/// A backend becomes suspect if a client gets no response for this long; a handshake takes milliseconds. If all backends are slow, all
/// become suspect, which has no effect.
const SLOW: Duration = Duration::from_millis(250);

/// A close within this time of connecting counts as a backend failure. A later one may be the server's idle timeout.
const UNANSWERED_MAX: Duration = Duration::from_secs(3);

/// The read size for a client's first bytes, enough for a ClientHello.
const CLIENT_HELLO_BYTES: usize = 2048;

/// The read size for the backend's first response, which includes its certificates.
const RESPONSE_BYTES: usize = 4096;

/// An accepted connection that is not registered with a runtime yet.
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) stream: std::net::TcpStream,
    pub(crate) address: SocketAddr,
    pub(crate) listener: SocketAddr,
    pub(crate) cut: watch::Receiver<u64>,
}

impl Accepted {
    /// Registers the socket with the current runtime.
    fn register(self) -> io::Result<Client> {
        Ok(Client {
            stream: TcpStream::from_std(self.stream)?,
            address: self.address,
            listener: self.listener,
            cut: self.cut,
        })
    }
}

/// The outcome of a connection's opening phase.
#[derive(Debug)]
enum Opened {
    /// The backend's first response, and its latency if known. Relaying starts.
    Answered(Vec<u8>, Option<Duration>),
    /// Relaying starts without a response.
    Relaying,
    /// The backend closed the connection gracefully without responding.
    Closed,
    /// The connection broke or was reset by the balancer before the backend responded.
    Lost,
    /// The backend responds to no client, so this one tries another: as the speculative retry, or because the backend is already
    /// suspect.
    Abandoned(Option<SpeculativeRetry>),
    /// The client aborted, or the listener's address is leaving this host.
    Cut,
    /// The client exceeded the half-open timeout or limit.
    Silent,
}

/// Serves one client until either side is done.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    accepted: Accepted,
    _permit: Admission,
    _served: LoadGuard,
) {
    let Ok(mut client) = accepted.register() else {
        return;
    };
    if !shared.allows(client.address.ip()) {
        return reset(&client.stream);
    }
    let _listed = shared.clients.add(client.address, client.listener);
    if shared.has_nodes() {
        return Box::pin(serve_from_nodes(&shared, &mut client)).await;
    }
    let mut half_open = Some(shared.track_half_open());
    let mut buffer = ReplayBuffer::default();
    let mut history = RetryHistory::default();
    loop {
        let order = shared.order(&client, &history);
        // Box the setup futures, so that a connection that idles for hours does not retain their memory.
        let link = tokio::select! {
            biased;
            _ = client.cut.changed() => None,
            link = Box::pin(dial(&order)) => link,
        };
        let Some(mut link) = link else {
            reset(&client.stream);
            return;
        };
        drop(order);
        let began = monotonic();
        let header_sent = shared.send_proxy_header(&client, &link.stream);
        let opening = Opening {
            client: &mut client.stream,
            link: &mut link,
            buffer: &mut buffer,
            half_open: &mut half_open,
            history: &history,
            shared: &shared,
        };
        let opened = if header_sent {
            Box::pin(opening.run(&mut client.cut)).await
        } else {
            Opened::Lost
        };
        match opened {
            Opened::Answered(answer, took) => {
                drop(half_open);
                if let Some(took) = took {
                    history.end(link.open.backend(), took);
                } else {
                    drop(history);
                }
                break relay_to_close(&mut client, &mut link, buffer, answer).await;
            }
            Opened::Relaying => {
                drop((half_open, history));
                break relay_to_close(&mut client, &mut link, buffer, Vec::new()).await;
            }
            Opened::Abandoned(retry) => {
                let backend = link.open.backend();
                backend.counters.unanswered.fetch_add(1, Ordering::Relaxed);
                history.abandon(backend, retry);
                buffer.forwarded = 0;
                reset(&link.stream);
            }
            Opened::Cut | Opened::Silent => {
                reset(&client.stream);
                reset(&link.stream);
                return;
            }
            Opened::Closed | Opened::Lost => {
                // Pass a reset on, as the client would see it on a direct connection.
                let give_up = || {
                    if matches!(opened, Opened::Lost) {
                        reset(&client.stream);
                    }
                };
                let backend = link.open.backend();
                backend.counters.unanswered.fetch_add(1, Ordering::Relaxed);
                if monotonic().saturating_sub(began) >= UNANSWERED_MAX {
                    give_up();
                    return;
                }
                backend.suspect("a connection closed without a response");
                if !buffer.may_replay(shared.replays_handshakes()) {
                    give_up();
                    return;
                }
                history.fail(backend);
                buffer.forwarded = 0;
            }
        }
    }
}

/// Serves a client of a Service. There is no opening phase, because either side may speak first, or not for hours.
async fn serve_from_nodes(shared: &Shared, client: &mut Client) {
    let order = shared.order(client, &RetryHistory::default());
    let link = tokio::select! {
        biased;
        _ = client.cut.changed() => None,
        link = dial_nodes(&order) => link,
    };
    drop(order);
    match link.filter(|link| shared.send_proxy_header(client, &link.stream)) {
        Some(mut link) => {
            relay_to_close(client, &mut link, ReplayBuffer::default(), Vec::new()).await;
        }
        None => reset(&client.stream),
    }
}

/// A connection until the backend responds or the replay buffer is full.
struct Opening<'a> {
    client: &'a mut TcpStream,
    link: &'a mut Link,
    buffer: &'a mut ReplayBuffer,
    half_open: &'a mut Option<HalfOpen>,
    history: &'a RetryHistory,
    shared: &'a Shared,
}

impl Opening<'_> {
    async fn run(self, listener_cut: &mut watch::Receiver<u64>) -> Opened {
        let Self {
            client,
            link,
            buffer,
            half_open,
            history,
            shared,
        } = self;
        let (mut client, _) = client.split();
        let (mut reader, writer) = link.stream.split();
        let (cut, backend) = (&mut link.cut, link.open.backend());
        let mut waiting: Option<Waiting> = None;
        let mut timer = pin!(sleep(SLOW));
        let mut suspected = false;
        let mut answer = Vec::new();
        loop {
            tokio::select! {
                biased;
                received = read_more(&mut reader, &mut answer, RESPONSE_BYTES) => match received {
                    Ok(0) => return Opened::Closed,
                    Err(_) => return Opened::Lost,
                    Ok(_) => {
                        backend.answered();
                        let took = waiting.map(|waiting| waiting.time(monotonic()));
                        if let Some(took) = took {
                            backend.response_latency.record(took);
                        }
                        return Opened::Answered(answer, took);
                    }
                },
                _ = cut.changed() => {
                    reset(writer.as_ref());
                    return Opened::Lost;
                }
                _ = listener_cut.changed() => return Opened::Cut,
                step = advance(&mut client, &writer, buffer) => {
                    // A partial ClientHello still counts as half-open, or a single byte could hold a permit forever.
                    if half_open.is_some() && (buffer.expects_response() || !shared.backends_speak_tls()) {
                        *half_open = None;
                    }
                    match step {
                        Step::Read if buffer.remaining() == 0 => return Opened::Relaying,
                        Step::Read => {}
                        Step::Forwarded => {
                            let begins = Waiting::begin(backend, monotonic());
                            timer.set(sleep(begins.retry_delay));
                            waiting = Some(begins);
                        }
                        Step::ClientDone => return Opened::Relaying,
                        Step::ClientGone => return Opened::Cut,
                        Step::BackendGone => return Opened::Lost,
                    }
                }
                () = HalfOpen::expired(half_open.as_mut()) => return Opened::Silent,
                () = &mut timer, if waiting.is_some() => {
                    let Some(waits) = &mut waiting else { continue };
                    let now = monotonic();
                    let speak_tls = shared.backends_speak_tls();
                    let may_abandon = buffer.expects_response()
                        && buffer.may_replay(shared.replays_handshakes())
                        && !history.has_abandoned(backend);
                    if may_abandon
                        && shared.has_alternative(backend, history)
                        && let Some(leaving) = waits.try_abandon(backend, now)
                    {
                        return leaving;
                    }
                    let rest = SLOW.saturating_sub(waits.time(now));
                    if rest.is_zero() {
                        // Even a healthy backend does not respond to a partial ClientHello.
                        if !suspected && (buffer.expects_response() || !speak_tls) {
                            suspected = true;
                            backend.suspect("no response to a client's first bytes");
                        }
                        if may_abandon {
                            timer.set(sleep(SLOW));
                        } else {
                            waiting = None;
                        }
                        continue;
                    }
                    timer.set(sleep(if may_abandon { waits.retry_delay.min(rest) } else { rest }));
                }
            }
        }
    }
}

/// A client whose bytes were forwarded and that awaits the response.
struct Waiting {
    since: Duration,
    /// The bytes that the backend had sent to all clients at the last poll.
    received: u64,
    retry_delay: Duration,
}

impl Waiting {
    fn begin(backend: &Backend, now: Duration) -> Self {
        Self {
            since: now,
            received: backend.bytes_sent(),
            retry_delay: retry_delay(
                backend.connect_latency.time(),
                backend.response_latency.time(),
            ),
        }
    }

    fn time(&self, now: Duration) -> Duration {
        now.saturating_sub(self.since)
    }

    /// Decides whether to abandon the backend, which requires that it has sent nothing to any client since the last poll.
    fn try_abandon(&mut self, backend: &Arc<Backend>, now: Duration) -> Option<Opened> {
        let received = backend.bytes_sent();
        if received != self.received {
            self.received = received;
            return None;
        }
        if backend.is_suspect() {
            return Some(Opened::Abandoned(None));
        }
        if !backend.claim_retry(now) {
            return None;
        }
        // The wait is a lower bound on the latency. Recording it raises the retry delay of a consistently slow backend.
        let waited = self.time(now);
        backend.response_latency.record(waited);
        Some(Opened::Abandoned(Some(SpeculativeRetry::new(
            backend, received, waited,
        ))))
    }
}

/// The result of one step of forwarding the client's first bytes.
enum Step {
    Read,
    Forwarded,
    /// The client half-closed the connection.
    ClientDone,
    ClientGone,
    BackendGone,
}

/// Forwards buffered client bytes, or else reads more. Cancel-safe.
async fn advance(
    client: &mut ReadHalf<'_>,
    backend: &WriteHalf<'_>,
    buffer: &mut ReplayBuffer,
) -> Step {
    if buffer.rest().is_empty() {
        let limit = buffer.remaining().min(CLIENT_HELLO_BYTES);
        return match read_more(client, &mut buffer.bytes, limit).await {
            Ok(0) => Step::ClientDone,
            Err(_) => Step::ClientGone,
            Ok(_) => Step::Read,
        };
    }
    match forward_pending(backend, buffer).await {
        Ok(()) => Step::Forwarded,
        Err(_) => Step::BackendGone,
    }
}

async fn forward_pending(backend: &WriteHalf<'_>, buffer: &mut ReplayBuffer) -> io::Result<()> {
    loop {
        match backend.try_write(buffer.rest()) {
            Ok(written) => {
                buffer.forwarded += written;
                return Ok(());
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => backend.writable().await?,
            Err(error) => return Err(error),
        }
    }
}

/// Appends the next available bytes to the buffer. Cancel-safe.
async fn read_more(
    from: &mut ReadHalf<'_>,
    received: &mut Vec<u8>,
    limit: usize,
) -> io::Result<usize> {
    // Allocate only once data has arrived.
    from.readable().await?;
    received.reserve_exact(limit);
    // Unlike `try_read_buf`, this treats a short read as draining the socket, which saves a system call.
    from.read_buf(received).await
}

/// Relays until the connection closes. Borrows `client` and `link`, because moving them would store them twice in a long-lived future.
async fn relay_to_close(
    client: &mut Client,
    link: &mut Link,
    mut buffer: ReplayBuffer,
    answer: Vec<u8>,
) {
    let counters = &link.open.backend().counters;
    counters
        .bytes_to_backend
        .fetch_add(buffer.forwarded as u64, Ordering::Relaxed);
    let received = [buffer.bytes.split_off(buffer.forwarded), answer];
    drop(buffer);
    let watched = [link.cut.clone(), client.cut.clone()];
    let graceful = {
        let relay = pin!(relay(
            &mut client.stream,
            &mut link.stream,
            received,
            counters,
            HALF_CLOSE_TIMEOUT
        ));
        let cut = pin!(async {
            tokio::select! {
                _ = link.cut.changed() => {}
                _ = client.cut.changed() => {}
            }
        });
        unless_cut(relay, cut, &watched).await
    };
    // Propagate an abort as a reset, so that a truncated response does not look complete. A graceful close would also keep one of the
    // 28,000 ephemeral ports in TIME_WAIT for a minute.
    if !graceful {
        reset(&client.stream);
        reset(&link.stream);
    }
}

/// Returns whether `relay` finished gracefully before `cut`, which completes when one of `watched` changes. Polling `cut` takes locks
/// and this is the hot path, so it is polled once to register the waker, and `watched` is inspected afterwards.
async fn unless_cut(
    mut relay: Pin<&mut impl Future<Output = io::Result<()>>>,
    mut cut: Pin<&mut impl Future<Output = ()>>,
    watched: &[watch::Receiver<u64>],
) -> bool {
    let mut registered = false;
    poll_fn(|cx| {
        // Poll it first: `relay` may exhaust the task's cooperative budget, and the waker would not be registered.
        if !registered {
            registered = true;
            if cut.as_mut().poll(cx).is_ready() {
                return Poll::Ready(false);
            }
        }
        if let Poll::Ready(ended) = relay.as_mut().poll(cx) {
            return Poll::Ready(ended.is_ok());
        }
        let changed = |cut: &watch::Receiver<u64>| cut.has_changed().unwrap_or(true);
        if watched.iter().any(changed) {
            Poll::Ready(false)
        } else {
            Poll::Pending
        }
    })
    .await
}

/// Makes the close that follows a reset, so that the peer learns at once.
fn reset(stream: &TcpStream) {
    // Fails only if the socket is dead already.
    let _dead = stream.set_zero_linger();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{BackendConfig, HealthConfig};

    const NOW: Duration = Duration::from_secs(5);
    const LATER: Duration = Duration::from_millis(5_010);

    fn backend() -> Arc<Backend> {
        let config = BackendConfig {
            host: "a".to_owned(),
            address: SocketAddr::from(([127, 0, 0, 1], 6443)),
            weight: 1,
            preferred: false,
            draining: false,
            evicted: false,
        };
        Arc::new(Backend::new(config, &HealthConfig::default()))
    }

    #[test]
    fn a_backend_that_responds_to_any_client_keeps_its_clients() {
        let backend = backend();
        let mut waiting = Waiting::begin(&backend, NOW);
        for _ in 0..3 {
            backend
                .counters
                .bytes_to_client
                .fetch_add(1, Ordering::Relaxed);
            assert!(waiting.try_abandon(&backend, LATER).is_none());
        }
        assert!(waiting.try_abandon(&backend, LATER).is_some());
    }

    #[test]
    fn one_client_retries_first_and_the_others_follow_if_it_succeeds() {
        let backend = backend();
        let mut first = Waiting::begin(&backend, NOW);
        let mut second = Waiting::begin(&backend, NOW);
        let Some(Opened::Abandoned(Some(retry))) = first.try_abandon(&backend, LATER) else {
            panic!("nobody goes");
        };
        assert!(second.try_abandon(&backend, LATER).is_none());
        retry.was_answered(&self::backend(), Duration::ZERO);
        let Some(Opened::Abandoned(None)) = second.try_abandon(&backend, LATER) else {
            panic!("the second one does not follow");
        };
    }

    fn retry_from(backend: &Arc<Backend>) -> SpeculativeRetry {
        match Waiting::begin(backend, NOW).try_abandon(backend, LATER) {
            Some(Opened::Abandoned(Some(retry))) => retry,
            other => panic!("nobody goes: {other:?}"),
        }
    }

    #[test]
    fn a_backend_that_responded_during_the_retry_is_not_suspect() {
        let backend = backend();
        let retry = retry_from(&backend);
        backend
            .counters
            .bytes_to_client
            .fetch_add(1, Ordering::Relaxed);
        retry.was_answered(&self::backend(), Duration::ZERO);
        assert!(!backend.is_suspect());
    }

    #[test]
    fn a_retry_that_is_slow_or_returns_to_the_same_backend_raises_no_suspicion() {
        let backend = backend();
        retry_from(&backend).was_answered(&backend, Duration::ZERO);
        assert!(!backend.is_suspect());
        let other = self::backend();
        retry_from(&other).was_answered(&self::backend(), Duration::from_secs(1));
        assert!(!other.is_suspect());
    }
}
