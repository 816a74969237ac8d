//! Health checks by TLS, as an apiserver gets them.

use crate::ca::Ca;
use crate::server::{Server, TIMEOUT, config, connect, free_port, run, until, until_healthy};
use khactl_balancer::Scheme;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

#[tokio::test]
async fn a_backend_with_a_trusted_certificate_becomes_healthy() {
    let ca = Ca::new();
    let server = Server::start("a", Some(ca.acceptor())).await;
    let mut settings = config(free_port().await, vec![server.config("a")]);
    settings.health.scheme = Scheme::Https {
        ca_pem: ca.pem.into(),
    };
    let (balancer, _owner) = run(settings);
    until_healthy(&balancer, 1).await;
}

#[tokio::test]
async fn a_backend_with_an_untrusted_certificate_stays_unhealthy() {
    let server = Server::start("a", Some(Ca::new().acceptor())).await;
    let mut settings = config(free_port().await, vec![server.config("a")]);
    settings.health.scheme = Scheme::Https {
        ca_pem: Ca::new().pem.into(),
    };
    let (balancer, _owner) = run(settings);
    until(&balancer, |status| {
        status.backends.len() == 1 && status.backends[0].reason.contains("TLS failed")
    })
    .await;
    assert!(!balancer.status().backends[0].healthy);
}

#[tokio::test]
async fn without_a_ca_any_certificate_is_accepted() {
    let server = Server::start("a", Some(Ca::new().acceptor())).await;
    let mut settings = config(free_port().await, vec![server.config("a")]);
    settings.health.scheme = Scheme::Https { ca_pem: Vec::new() };
    let (balancer, _owner) = run(settings);
    until_healthy(&balancer, 1).await;
}

/// The backend at the other end, by the one letter of its name.
async fn who(stream: &mut TlsStream<TcpStream>) -> char {
    stream.write_all(b"who\n").await.expect("written");
    let name = timeout(TIMEOUT, stream.read_u8()).await.expect("in time");
    name.expect("the connection goes on").into()
}

#[tokio::test]
async fn without_checks_no_backend_is_healthy_and_connections_stay_open() {
    let ca = Ca::new();
    let servers = [
        Server::start("a", Some(ca.acceptor())).await,
        Server::start("b", Some(ca.acceptor())).await,
    ];
    let port = free_port().await;
    let backends = servers.iter().map(|server| server.config("host")).collect();
    let mut good = config(port, backends);
    good.health.scheme = Scheme::Https {
        ca_pem: ca.pem.clone().into(),
    };
    let mut bad = good.clone();
    bad.health.scheme = Scheme::Https {
        ca_pem: b"the file could not be read".to_vec(),
    };
    let (balancer, _owner) = run(good.clone());
    until_healthy(&balancer, 2).await;
    let mut first = ca.handshake(connect(port).await).await;
    let mut second = ca.handshake(connect(port).await).await;
    let before = [who(&mut first).await, who(&mut second).await];

    balancer.apply(bad);
    until(&balancer, |status| {
        let mut backends = status.backends.iter();
        backends.all(|b| !b.healthy && b.reason.starts_with("not checked: "))
    })
    .await;
    assert!(!*balancer.any_healthy().borrow());
    assert_eq!([who(&mut first).await, who(&mut second).await], before);
    // All are tried.
    let mut comes = ca.handshake(connect(port).await).await;
    assert!(['a', 'b'].contains(&who(&mut comes).await));

    // The first one to pass its check again does not cost the other one its connections.
    balancer.apply(good);
    until_healthy(&balancer, 2).await;
    assert_eq!([who(&mut first).await, who(&mut second).await], before);
}
