//! Tests that resets and graceful closes are propagated unchanged.

use std::io;
use std::net::SocketAddr;

use crate::server::{TIMEOUT, config, connect, free_port, run, until};
use khactl_balancer::{BackendConfig, Balancer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A balancer with one backend, whose connections the test accepts itself.
struct Fixture {
    port: u16,
    backend: TcpListener,
    balancer: Balancer,
    _owner: JoinSet<()>,
}

impl Fixture {
    async fn start() -> Self {
        let backend = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = backend.local_addr().expect("address");
        let port = free_port().await;
        let mut settings = config(
            port,
            vec![BackendConfig {
                host: "b".to_owned(),
                address,
                weight: 1,
                preferred: false,
                draining: false,
                evicted: false,
            }],
        );
        // An invalid path disables checks, so every connection is a client's.
        "not a path".clone_into(&mut settings.health.path);
        let (balancer, owner) = run(settings);
        Self {
            port,
            backend,
            balancer,
            _owner: owner,
        }
    }

    /// Returns a client socket and the backend socket that has received its `hi`.
    async fn pair(&self) -> (TcpStream, TcpStream) {
        let mut client = connect(self.port).await;
        client.write_all(b"hi").await.expect("written");
        let accepted = timeout(TIMEOUT, self.backend.accept()).await;
        let (mut server, _) = accepted.expect("in time").expect("accepted");
        let mut received = [0; 2];
        server.read_exact(&mut received).await.expect("heard");
        (client, server)
    }

    /// Like `pair`, after the backend has responded.
    async fn answered_pair(&self) -> (TcpStream, TcpStream) {
        let (mut client, mut server) = self.pair().await;
        server.write_all(b"ok").await.expect("written");
        let mut answer = [0; 2];
        client.read_exact(&mut answer).await.expect("answered");
        (client, server)
    }
}

fn abort(stream: TcpStream) {
    stream.set_zero_linger().expect("set");
    drop(stream);
}

async fn ended(stream: &mut TcpStream) -> io::Result<usize> {
    let mut rest = [0; 16];
    timeout(TIMEOUT, stream.read(&mut rest))
        .await
        .expect("ends")
}

async fn is_reset(stream: &mut TcpStream) {
    let error = ended(stream).await.expect_err("a reset");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
}

/// Counts the TIME_WAIT sockets to `peer`.
fn time_wait_count(peer: SocketAddr) -> usize {
    const TIME_WAIT: &str = "06";
    let wanted = format!("0100007F:{:04X}", peer.port());
    std::fs::read_to_string("/proc/net/tcp")
        .expect("read")
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .filter(|words| words.get(2) == Some(&wanted.as_str()) && words.get(3) == Some(&TIME_WAIT))
        .count()
}

#[tokio::test]
async fn a_client_reset_reaches_the_backend() {
    let fixture = Fixture::start().await;
    let (client, mut server) = fixture.answered_pair().await;
    abort(client);
    is_reset(&mut server).await;
}

#[tokio::test]
async fn an_early_client_reset_reaches_the_backend() {
    let fixture = Fixture::start().await;
    let (client, mut server) = fixture.pair().await;
    abort(client);
    is_reset(&mut server).await;
}

#[tokio::test]
async fn a_backend_reset_reaches_the_client() {
    let fixture = Fixture::start().await;
    let (mut client, server) = fixture.answered_pair().await;
    abort(server);
    is_reset(&mut client).await;
}

#[tokio::test]
async fn an_early_backend_reset_reaches_the_client() {
    let fixture = Fixture::start().await;
    let (mut client, server) = fixture.pair().await;
    abort(server);
    is_reset(&mut client).await;
}

#[tokio::test]
async fn a_graceful_close_is_propagated_both_ways() {
    let fixture = Fixture::start().await;
    let (client, mut server) = fixture.answered_pair().await;
    drop(client);
    assert_eq!(ended(&mut server).await.expect("an end"), 0);
    let (mut client, server) = fixture.answered_pair().await;
    drop(server);
    assert_eq!(ended(&mut client).await.expect("an end"), 0);
}

/// There are 28,000 ephemeral ports per backend, and TIME_WAIT lasts a minute. A thousand aborts per second would exhaust them.
#[tokio::test]
async fn client_resets_leave_no_time_wait_sockets() {
    let fixture = Fixture::start().await;
    for _ in 0..50 {
        let (client, mut server) = fixture.answered_pair().await;
        abort(client);
        let _result = ended(&mut server).await;
    }
    until(&fixture.balancer, |status| status.connections == 0).await;
    let backend = fixture.backend.local_addr().expect("address");
    assert_eq!(time_wait_count(backend), 0);
}
