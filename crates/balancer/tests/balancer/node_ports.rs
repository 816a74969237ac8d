//! Backends that are a Service's node ports. Each loopback address stands for a node.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use khactl_balancer::{BackendConfig, BalancerConfig, Network, NodeCheck};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::server::{Server, TIMEOUT, config, connect, free_port, run, until, until_healthy, who};

/// Nothing listens on the check's port, so the kernel refuses it.
async fn of_nodes(port: u16, backends: Vec<BackendConfig>) -> BalancerConfig {
    BalancerConfig {
        nodes: Some(NodeCheck::Reachable(free_port().await)),
        ..config(port, backends)
    }
}

#[tokio::test]
async fn a_server_speaks_first_to_a_silent_client_after_the_proxy_header() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let node = BackendConfig {
        address: listener.local_addr().expect("address"),
        ..Server::start("unused", None).await.config("n1")
    };
    let port = free_port().await;
    let mut settings = of_nodes(port, vec![node]).await;
    settings.proxy_protocol = true;
    settings.limits.half_open_time = Duration::ZERO;
    let (balancer, _task) = run(settings);
    until_healthy(&balancer, 1).await;
    let mut client = connect(port).await;
    let (mut server, _) = listener.accept().await.expect("accept");
    let mut header = [0; 28];
    server.read_exact(&mut header).await.expect("a header");
    assert_eq!(header[26..], port.to_be_bytes());
    assert_eq!(balancer.status().half_open, 0);
    server.write_all(b"2").await.expect("written");
    assert_eq!(client.read_u8().await.expect("served"), b'2');
}

#[tokio::test]
async fn a_node_without_a_ready_endpoint_gets_no_new_clients_and_keeps_its_open_ones() {
    let shared = free_port().await;
    let at = |last| SocketAddr::from(([127, 0, 0, last], shared));
    let (first, second) = (
        Server::start_at(at(2), "n1", None).await,
        Server::start_at(at(3), "n2", None).await,
    );
    let preferred = BackendConfig {
        preferred: true,
        ..first.config("n1")
    };
    let port = free_port().await;
    let mut settings = config(port, vec![second.config("n2"), preferred]);
    settings.nodes = Some(NodeCheck::Http(shared));
    let (balancer, _task) = run(settings.clone());
    until_healthy(&balancer, 2).await;
    let mut open = [connect(port).await, connect(port).await];
    for client in &mut open {
        assert_eq!(who(client).await.expect("served"), "n1");
    }

    first.ready.store(false, Ordering::SeqCst);
    until_healthy(&balancer, 1).await;
    assert_eq!(who(&mut connect(port).await).await.expect("served"), "n2");
    // An API server would lose its connections at the other one's next check.
    second.ready.store(false, Ordering::SeqCst);
    until_healthy(&balancer, 0).await;
    settings.backends.pop();
    balancer.apply(settings);
    until(&balancer, |status| status.backends.len() == 1).await;
    assert_eq!(who(&mut open[0]).await.expect("still open"), "n1");
}

#[tokio::test]
async fn a_refusing_node_is_skipped_and_a_client_outside_the_source_ranges_is_reset() {
    let (refusing, serving) = (
        Server::start("n1", None).await,
        Server::start("n2", None).await,
    );
    let port = free_port().await;
    let mut settings = of_nodes(port, vec![refusing.config("n1"), serving.config("n2")]).await;
    refusing.kill().await;
    let network = |last, prefix| Network {
        address: [127, 0, 0, last].into(),
        prefix,
    };
    settings.allowed = vec![network(0, 31)];
    let (balancer, _task) = run(settings.clone());
    for _ in 0..4 {
        assert_eq!(who(&mut connect(port).await).await.expect("served"), "n2");
    }

    settings.allowed = vec![network(2, 31), network(0, 32)];
    settings.backends.remove(0);
    balancer.apply(settings);
    until(&balancer, |status| status.backends.len() == 1).await;
    let answer = timeout(TIMEOUT, connect(port).await.read_u8()).await;
    let error = answer.expect("in time").expect_err("not served");
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}
