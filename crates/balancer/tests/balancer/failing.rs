//! Tests that backend failures between two checks are hidden from clients where possible.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::ca::Ca;
use crate::server::{Server, TIMEOUT, config, connect, free_port, run, until, until_healthy, who};
use khactl_balancer::{BackendConfig, BalancerConfig, Scheme};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A backend whose kernel drops every SYN, as if its host were lost: its queue is full for good.
struct Silent {
    address: SocketAddr,
    _listener: Socket,
    _queue: Vec<Socket>,
}

impl Silent {
    fn start() -> Self {
        let listener = Socket::new(Domain::IPV4, Type::STREAM, None).expect("socket");
        let any: SocketAddr = "127.0.0.1:0".parse().expect("address");
        listener.bind(&any.into()).expect("bind");
        listener.listen(0).expect("listen");
        let address = listener.local_addr().expect("address");
        let queue = (0..4)
            .map(|_| {
                let client = Socket::new(Domain::IPV4, Type::STREAM, None).expect("socket");
                client.set_nonblocking(true).expect("set");
                // The first ones fill the queue, the others get no answer.
                let _in_progress = client.connect(&address);
                client
            })
            .collect();
        Self {
            address: address.as_socket().expect("of IP"),
            _listener: listener,
            _queue: queue,
        }
    }
}

/// Simulates a dying process: accepts a connection, reads once and resets.
struct Dying {
    address: SocketAddr,
    _tasks: JoinSet<()>,
}

impl Dying {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address");
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.expect("accept");
                let mut received = [0; 64];
                let _read = stream.read(&mut received).await;
                stream.set_zero_linger().expect("set");
            }
        });
        Self {
            address,
            _tasks: tasks,
        }
    }
}

/// A backend that answers once on each connection and never again, as behind a firewall that forgets them.
struct Forgotten {
    address: SocketAddr,
    answered: Arc<AtomicUsize>,
    _tasks: JoinSet<()>,
}

impl Forgotten {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address");
        let answered = Arc::new(AtomicUsize::new(0));
        let count = answered.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (mut stream, _) = listener.accept().await.expect("accept");
                let count = count.clone();
                connections.spawn(async move {
                    let mut received = [0; 256];
                    let _read = stream.read(&mut received).await;
                    let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
                    stream.write_all(answer).await.expect("written");
                    count.fetch_add(1, Ordering::SeqCst);
                    pending::<()>().await;
                });
            }
        });
        Self {
            address,
            answered,
            _tasks: tasks,
        }
    }
}

fn at(address: SocketAddr, host: &str) -> BackendConfig {
    BackendConfig {
        host: host.to_owned(),
        address,
        weight: 1,
        preferred: false,
        draining: false,
        evicted: false,
    }
}

/// Disables checks with an invalid path, so that all backends are tried and only client connections reveal their state.
fn unchecked(port: u16, backends: Vec<BackendConfig>) -> BalancerConfig {
    let mut settings = config(port, backends);
    "not a path".clone_into(&mut settings.health.path);
    settings
}

fn of_tls(mut settings: BalancerConfig) -> BalancerConfig {
    settings.health.scheme = Scheme::Https { ca_pem: Vec::new() };
    settings
}

#[tokio::test]
async fn a_backend_that_drops_syns_is_overtaken_once_and_then_tried_last() {
    let silent = Silent::start();
    let alive = Server::start("alive", None).await;
    let port = free_port().await;
    let backends = vec![at(silent.address, "silent"), alive.config("alive")];
    let (balancer, _owner) = run(unchecked(port, backends));
    for _ in 0..6 {
        assert_eq!(who(&mut connect(port).await).await.expect("name"), "alive");
    }
    let status = balancer.status();
    assert!(status.backends[0].suspect, "{status:?}");
    assert_eq!(status.backends[0].connects_failed, 1);
    assert_eq!(status.backends[0].connections_open, 0);
    assert!(!status.backends[1].suspect);
    assert_eq!(status.backends[1].connections_total, 6);
}

#[tokio::test]
async fn a_client_of_silent_backends_alone_is_reset_in_the_end() {
    let (first, second) = (Silent::start(), Silent::start());
    let port = free_port().await;
    let backends = vec![at(first.address, "first"), at(second.address, "second")];
    let (balancer, _owner) = run(unchecked(port, backends));
    let mut client = connect(port).await;
    let ended = timeout(TIMEOUT, client.read_u8()).await.expect("ends");
    assert_eq!(
        ended.expect_err("a reset").kind(),
        std::io::ErrorKind::ConnectionReset
    );
    until(&balancer, |status| status.connections == 0).await;
    let failed = balancer.status().backends;
    assert!(failed.iter().all(|backend| backend.connects_failed == 1));
}

#[tokio::test]
async fn a_connection_closed_without_a_response_is_retried_on_the_next_backend() {
    let dying = Dying::start().await;
    let alive = Server::start("alive", None).await;
    let port = free_port().await;
    let backends = vec![at(dying.address, "dying"), alive.config("alive")];
    let (balancer, _owner) = run(of_tls(unchecked(port, backends)));
    for _ in 0..4 {
        assert!(is_echoed(port, HANDSHAKE).await);
    }
    let status = balancer.status();
    assert_eq!(status.backends[0].connections_unanswered, 1);
    assert!(status.backends[0].suspect, "{status:?}");
    assert_eq!(status.backends[1].connections_total, 4);
    assert_eq!(
        status.backends[1].bytes_to_backend,
        4 * HANDSHAKE.len() as u64
    );
}

/// One TLS record with an empty handshake message.
const HANDSHAKE: &[u8] = &[22, 3, 1, 0, 4, 1, 0, 0, 0];

async fn is_echoed(port: u16, bytes: &[u8]) -> bool {
    let mut client = connect(port).await;
    client.write_all(bytes).await.expect("written");
    let mut echo = vec![0; bytes.len()];
    let read = timeout(TIMEOUT, client.read_exact(&mut echo)).await;
    read.expect("in time").is_ok() && echo == bytes
}

#[tokio::test]
async fn plaintext_is_never_replayed_and_a_handshake_only_if_allowed() {
    for (bytes, no_replay) in [(&b"POST / HTTP/1.0\r\n\r\n"[..], false), (HANDSHAKE, true)] {
        let dying = Dying::start().await;
        let alive = Server::start("alive", None).await;
        let port = free_port().await;
        let backends = vec![at(dying.address, "dying"), alive.config("alive")];
        let mut settings = of_tls(unchecked(port, backends));
        settings.no_replay = no_replay;
        let (balancer, _owner) = run(settings);
        assert!(!is_echoed(port, bytes).await);
        assert_eq!(balancer.status().backends[1].connections_total, 0);
    }
}

#[tokio::test]
async fn data_that_may_have_been_processed_is_not_replayed() {
    let dying = Dying::start().await;
    let alive = Server::start("alive", None).await;
    let port = free_port().await;
    let backends = vec![at(dying.address, "dying"), alive.config("alive")];
    let (balancer, _owner) = run(unchecked(port, backends));
    let mut client = connect(port).await;
    client.write_all(b"create\n").await.expect("written");
    let mut answer = Vec::new();
    // An end of file, or a reset: no answer in any case.
    let _either = timeout(TIMEOUT, client.read_to_end(&mut answer))
        .await
        .expect("ends");
    assert_eq!(answer, b"");
    let status = balancer.status();
    assert_eq!(status.backends[0].connections_unanswered, 1);
    assert_eq!(status.backends[1].connections_total, 0);
}

#[tokio::test]
async fn a_waiting_client_moves_once_its_hung_backend_is_marked_unhealthy() {
    let ca = Ca::new();
    // The kernel accepts connections, but nothing responds.
    let hung = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = hung.local_addr().expect("address");
    let alive = Server::start("alive", Some(ca.acceptor())).await;
    let port = free_port().await;
    let mut settings = of_tls(config(port, vec![at(address, "hung")]));
    settings.health.timeout = Duration::from_millis(100);
    let (balancer, _owner) = run(settings.clone());
    let stream = connect(port).await;
    let handshake = ca.handshake(stream);
    tokio::pin!(handshake);
    let waits = until(&balancer, |status| {
        status.backends[0].connections_open == 1 && !status.backends[0].reason.is_empty()
    });
    tokio::select! {
        _ = &mut handshake => panic!("somebody answered"),
        () = waits => {}
    }
    settings.backends.push(alive.config("alive"));
    balancer.apply(settings);
    let mut stream = timeout(TIMEOUT, handshake).await.expect("in time");
    stream.write_all(b"who\n").await.expect("written");
    let mut name = [0; 5];
    stream.read_exact(&mut name).await.expect("answered");
    assert_eq!(&name, b"alive");
    assert_eq!(balancer.status().backends[0].connections_unanswered, 1);
}

#[tokio::test]
async fn an_unresponsive_backend_is_abandoned_before_any_check_fails() {
    let ca = Ca::new();
    let first = Server::start("first", Some(ca.acceptor())).await;
    let alive = Server::start("alive", Some(ca.acceptor())).await;
    let port = free_port().await;
    let backends = vec![first.config("first"), alive.config("alive")];
    let mut settings = of_tls(config(port, backends));
    // Only the initial checks can complete.
    settings.health.period = Duration::from_hours(1);
    settings.health.timeout = Duration::from_hours(1);
    let (balancer, _owner) = run(settings);
    until_healthy(&balancer, 2).await;
    // The kernel accepts connections, but nothing responds.
    let address = first.address;
    first.kill().await;
    let _silent = TcpListener::bind(address).await.expect("bind");
    for _ in 0..3 {
        let mut stream = timeout(TIMEOUT, ca.handshake(connect(port).await))
            .await
            .expect("somebody answers");
        stream.write_all(b"who\n").await.expect("written");
        let mut name = [0; 5];
        stream.read_exact(&mut name).await.expect("answered");
        assert_eq!(&name, b"alive");
    }
    let status = balancer.status();
    assert!(status.backends[0].suspect, "{status:?}");
    assert_eq!(status.backends[0].connections_total, 1);
    assert_eq!(status.backends[0].connections_unanswered, 1);
}

#[tokio::test]
async fn a_backend_that_leaves_a_client_waiting_is_tried_last() {
    // The kernel accepts connections, but nothing responds.
    let hung = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = hung.local_addr().expect("address");
    let alive = Server::start("alive", None).await;
    let port = free_port().await;
    let backends = vec![at(address, "hung"), alive.config("alive")];
    let (balancer, _owner) = run(unchecked(port, backends));
    let mut waits = connect(port).await;
    waits.write_all(b"who\n").await.expect("written");
    until(&balancer, |status| {
        status.backends.first().is_some_and(|first| first.suspect)
    })
    .await;
    for _ in 0..4 {
        assert_eq!(who(&mut connect(port).await).await.expect("name"), "alive");
    }
    assert_eq!(balancer.status().backends[0].connections_total, 1);
}

#[tokio::test]
async fn a_failed_connection_triggers_an_immediate_check() {
    let moody = Server::start("moody", None).await;
    let alive = Server::start("alive", None).await;
    let port = free_port().await;
    let mut settings = config(port, vec![moody.config("moody"), alive.config("alive")]);
    settings.health.period = Duration::from_hours(1);
    settings.health.fall = 1;
    let (balancer, _owner) = run(settings);
    until_healthy(&balancer, 2).await;
    moody.ready.store(false, Ordering::SeqCst);
    // The next regular check is an hour away, so only a failed connection can trigger one.
    for _ in 0..2 {
        let mut client = connect(port).await;
        client.write_all(b"die\n").await.expect("written");
        let mut answer = Vec::new();
        let _either = timeout(TIMEOUT, client.read_to_end(&mut answer)).await;
    }
    until(&balancer, |status| !status.backends[0].healthy).await;
    // The other one's check passes.
    until(&balancer, |status| !status.backends[1].suspect).await;
    assert!(balancer.status().backends[1].healthy);
}

#[tokio::test]
async fn a_stuck_check_is_ignored_if_the_next_one_passes() {
    let forgotten = Forgotten::start().await;
    let port = free_port().await;
    let mut settings = config(port, vec![at(forgotten.address, "forgotten")]);
    settings.health.fall = 1;
    let (balancer, _owner) = run(settings);
    until_healthy(&balancer, 1).await;
    // By then the first one that was stuck would have failed.
    until(&balancer, |status| {
        assert!(status.backends[0].healthy, "{status:?}");
        forgotten.answered.load(Ordering::SeqCst) == 3
    })
    .await;
}

#[tokio::test]
async fn a_suspect_is_cleared_by_a_check_that_passes() {
    let alive = Server::start("alive", None).await;
    let moody = Server::start("moody", None).await;
    let port = free_port().await;
    let mut settings = config(port, vec![moody.config("moody"), alive.config("alive")]);
    settings.health.period = Duration::from_millis(300);
    let (balancer, _owner) = run(of_tls(settings.clone()));
    until(&balancer, |status| status.backends.len() == 2).await;
    until(&balancer, |status| status.backends[0].suspect).await;
    // The checks failed because they used TLS.
    balancer.apply(settings);
    until(&balancer, |status| {
        status.backends.iter().all(|b| b.healthy && !b.suspect)
    })
    .await;
    let mut names = Vec::new();
    for _ in 0..2 {
        let mut client: TcpStream = connect(port).await;
        names.push(who(&mut client).await.expect("name"));
    }
    names.sort();
    assert_eq!(names, ["alive", "moody"]);
}
