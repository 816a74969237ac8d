//! Tests balancing methods and connection limits, and changing them without disruption.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::ca::Ca;
use crate::server::{
    Server, TIMEOUT, config, connect, free_port, run, run_within, until, until_healthy, who,
};
use khactl_balancer::{BackendConfig, Balancer, BalancerConfig, Method, Scheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Three healthy servers behind a balancer.
struct Three {
    servers: [Server; 3],
    settings: BalancerConfig,
    balancer: Balancer,
    port: u16,
    _owner: JoinSet<()>,
}

const NAMES: [&str; 3] = ["a", "b", "c"];

impl Three {
    async fn start(change: impl FnOnce(&mut BalancerConfig)) -> Self {
        let mut servers = Vec::new();
        for name in NAMES {
            servers.push(Server::start(name, None).await);
        }
        let servers: [Server; 3] = servers.try_into().ok().expect("three");
        let port = free_port().await;
        let backends: Vec<BackendConfig> = servers
            .iter()
            .zip(NAMES)
            .map(|(server, name)| server.config(name))
            .collect();
        let mut settings = config(port, backends);
        change(&mut settings);
        let (balancer, owner) = run(settings.clone());
        until_healthy(&balancer, 3).await;
        Self {
            servers,
            settings,
            balancer,
            port,
            _owner: owner,
        }
    }

    /// Makes `count` sequential connections and counts them per backend.
    async fn served(&self, count: usize) -> BTreeMap<String, usize> {
        let mut served = BTreeMap::new();
        for _ in 0..count {
            let name = who(&mut connect(self.port).await).await.expect("name");
            *served.entry(name).or_default() += 1;
        }
        served
    }

    /// Applies a change and waits until it shows.
    async fn change(&mut self, change: impl FnOnce(&mut BalancerConfig)) {
        change(&mut self.settings);
        self.balancer.apply(self.settings.clone());
        let wanted: Vec<_> = self.settings.backends.clone();
        until(&self.balancer, |status| {
            let present = status.backends.iter().map(|b| b.backend.clone());
            present.eq(wanted.iter().cloned())
        })
        .await;
    }
}

fn counts(of: &[(&str, usize)]) -> BTreeMap<String, usize> {
    of.iter()
        .map(|(name, count)| ((*name).to_owned(), *count))
        .collect()
}

#[tokio::test]
async fn weights_are_kept_and_changed_without_disturbing_a_connection() {
    let mut three = Three::start(|settings| {
        settings.method = Method::WeightedRoundRobin;
        settings.backends[0].weight = 2;
    })
    .await;
    assert_eq!(
        three.served(8).await,
        counts(&[("a", 4), ("b", 2), ("c", 2)])
    );
    let mut stays = connect(three.port).await;
    let before = who(&mut stays).await.expect("name");
    three
        .change(|settings| {
            settings.backends[0].weight = 1;
            settings.backends[2].weight = 4;
        })
        .await;
    let after = three.served(60).await;
    assert!(after["c"] >= 39 && after["a"] <= 11, "{after:?}");
    three
        .change(|settings| settings.method = Method::RoundRobin)
        .await;
    assert_eq!(who(&mut stays).await.expect("still connected"), before);
    let total: u64 = three
        .balancer
        .status()
        .backends
        .iter()
        .map(|b| b.connections_total)
        .sum();
    assert_eq!(total, 69, "counters stay");
}

#[tokio::test]
async fn new_connections_go_where_the_fewest_are() {
    let three = Three::start(|settings| settings.method = Method::LeastConnections).await;
    let mut held = Vec::new();
    for _ in 0..6 {
        let mut client = connect(three.port).await;
        held.push((who(&mut client).await.expect("name"), client));
    }
    let mut names: Vec<&str> = held.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["a", "a", "b", "b", "c", "c"]);
    held.retain(|(name, _)| name != "b");
    until(&three.balancer, |status| {
        status.backends[1].connections_open == 0
    })
    .await;
    for _ in 0..2 {
        let mut client = connect(three.port).await;
        assert_eq!(who(&mut client).await.expect("name"), "b");
        held.push(("b".to_owned(), client));
    }
}

async fn connect_from(source: [u8; 4], port: u16) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("socket");
    socket
        .bind(SocketAddr::from((source, 0)))
        .expect("an address of loopback");
    let target = SocketAddr::from(([127, 0, 0, 1], port));
    socket.connect(target).await.expect("connects")
}

#[tokio::test]
async fn a_client_keeps_its_backend_while_others_come_and_go() {
    let mut three = Three::start(|settings| settings.method = Method::SourceHash).await;
    let mut homes: BTreeMap<u8, String> = BTreeMap::new();
    for last in 1..=40 {
        let mut client = connect_from([127, 0, 1, last], three.port).await;
        homes.insert(last, who(&mut client).await.expect("name"));
    }
    for name in NAMES {
        assert!(homes.values().any(|home| home == name), "{homes:?}");
    }
    three
        .change(|settings| drop(settings.backends.remove(1)))
        .await;
    for (last, home) in &homes {
        let mut client = connect_from([127, 0, 1, *last], three.port).await;
        let now = who(&mut client).await.expect("name");
        assert!(now == *home || home == "b", "{last}: {home} to {now}");
        assert_ne!(now, "b");
    }
}

#[tokio::test]
async fn loopback_clients_get_the_local_backend_while_it_is_healthy() {
    let three = Three::start(|settings| settings.backends[1].preferred = true).await;
    assert_eq!(three.served(5).await, counts(&[("b", 5)]));
    three.servers[1]
        .ready
        .store(false, std::sync::atomic::Ordering::SeqCst);
    until_healthy(&three.balancer, 2).await;
    assert_eq!(three.served(4).await, counts(&[("a", 2), ("c", 2)]));
}

#[tokio::test]
async fn loopback_clients_leave_a_congested_backend_only_for_the_local_one() {
    let mut three = Three::start(|settings| {
        settings.exempt = vec![settings.backends[0].address];
        settings.congested = settings.backends.iter().map(|each| each.address).collect();
    })
    .await;
    let mut held = Vec::new();
    for _ in 0..3 {
        let mut client = connect(three.port).await;
        held.push((who(&mut client).await.expect("name"), client));
    }
    three.servers[0]
        .ready
        .store(false, std::sync::atomic::Ordering::SeqCst);
    until_healthy(&three.balancer, 2).await;
    for (name, client) in &mut held {
        assert_eq!(who(client).await.expect("no backend is local"), *name);
    }
    three
        .change(|settings| {
            settings.backends[0].draining = true;
            settings.backends[1].preferred = true;
        })
        .await;
    assert_eq!(three.served(2).await, counts(&[("b", 2)]));
    for (name, client) in &mut held {
        assert_eq!(who(client).await.expect("a drain resets nothing"), *name);
    }
    three
        .change(|settings| settings.backends[0].draining = false)
        .await;
    assert_eq!(three.served(2).await, counts(&[("b", 2)]));
    // "c" is wrongly listed as congested, and passes its checks.
    for (name, client) in &mut held {
        assert_eq!(who(client).await.is_ok(), name != "a", "{name}");
    }
}

#[tokio::test]
async fn an_overloaded_backend_loses_only_the_clients_of_the_latest_hang() {
    use std::sync::atomic::Ordering::SeqCst;
    async fn hold(port: u16, count: usize) -> Vec<TcpStream> {
        let mut held = Vec::new();
        for _ in 0..count {
            let mut client = connect(port).await;
            who(&mut client).await.expect("name");
            held.push(client);
        }
        held
    }
    let mut three = Three::start(|settings| {
        // The clients of a loopback listener never count as displaced.
        settings.listeners[0].set_ip([0; 4].into());
        settings.health.timeout = Duration::from_millis(500);
    })
    .await;
    let (mut kept, mut displaced) = (Vec::new(), Vec::new());
    for wait in [Duration::ZERO, Duration::from_millis(3_500)] {
        // A hang ends three seconds after the first successful check.
        tokio::time::sleep(wait).await;
        kept.append(&mut displaced);
        let first = three.servers[0].address;
        three.change(|settings| settings.exempt = vec![first]).await;
        let _one_on_each = hold(three.port, 3).await;
        three.servers[0].stalls.store(true, SeqCst);
        until_healthy(&three.balancer, 2).await;
        // While it is exempt, it is only busy.
        kept.extend(hold(three.port, 2).await);
        three.change(|settings| settings.exempt.clear()).await;
        until(&three.balancer, |status| {
            status.backends[0].connections_open == 0
        })
        .await;
        displaced = hold(three.port, 2).await;
        three.servers[0].stalls.store(false, SeqCst);
        until_healthy(&three.balancer, 3).await;
    }
    let others = vec![three.servers[1].address, three.servers[2].address];
    three.change(|settings| settings.overloaded = others).await;
    for client in &mut displaced {
        let end = timeout(TIMEOUT, client.read(&mut [0])).await;
        assert!(end.expect("in time").is_err());
    }
    for client in &mut kept {
        who(client).await.expect("still connected");
    }
}

#[tokio::test]
async fn a_backend_that_drains_keeps_what_it_has_and_gets_nothing_new() {
    let mut three = Three::start(|_| {}).await;
    let mut held = Vec::new();
    for _ in 0..3 {
        let mut client = connect(three.port).await;
        held.push((who(&mut client).await.expect("name"), client));
    }
    three
        .change(|settings| settings.backends[0].draining = true)
        .await;
    assert_eq!(three.served(6).await, counts(&[("b", 3), ("c", 3)]));
    for (name, client) in &mut held {
        assert_eq!(who(client).await.expect("still connected"), *name);
    }
    drop(held);
    until(&three.balancer, |status| {
        status.backends[0].connections_open == 0
    })
    .await;
    three
        .change(|settings| settings.backends[0].draining = false)
        .await;
    assert_eq!(three.served(6).await["a"], 2);
}

#[tokio::test]
async fn an_evicted_backend_loses_its_connections_only_once_another_is_available() {
    let mut three = Three::start(|_| {}).await;
    let mut held = Vec::new();
    for _ in 0..3 {
        let mut client = connect(three.port).await;
        held.push((who(&mut client).await.expect("name"), client));
    }
    three
        .change(|settings| {
            for backend in &mut settings.backends {
                (backend.draining, backend.evicted) = (true, backend.host == "a");
            }
        })
        .await;
    for (name, client) in &mut held {
        assert_eq!(who(client).await.expect("still connected"), *name);
    }
    three
        .change(|settings| settings.backends[1].draining = false)
        .await;
    until(&three.balancer, |status| {
        status.backends[0].connections_open == 0
    })
    .await;
    for (name, client) in &mut held {
        assert_eq!(who(client).await.is_ok(), name != "a");
    }
}

/// Whether the peer has closed this connection.
async fn is_closed(client: &mut TcpStream) -> bool {
    let mut byte = [0];
    !matches!(
        timeout(TIMEOUT, client.read(&mut byte))
            .await
            .expect("ends"),
        Ok(1..)
    )
}

#[tokio::test]
async fn excess_half_open_clients_are_evicted_oldest_first() {
    let three = Three::start(|settings| settings.limits.half_open = 2).await;
    let mut oldest = connect(three.port).await;
    until(&three.balancer, |status| status.half_open == 1).await;
    let mut second = connect(three.port).await;
    until(&three.balancer, |status| status.half_open == 2).await;
    let third = connect(three.port).await;
    assert!(is_closed(&mut oldest).await);
    until(&three.balancer, |status| {
        status.half_open == 2 && status.half_open_ended == 1
    })
    .await;
    assert!(who(&mut second).await.is_ok(), "it may still speak");
    until(&three.balancer, |status| status.half_open == 1).await;
    drop(third);
    until(&three.balancer, |status| status.connections == 1).await;
}

#[tokio::test]
async fn only_half_open_clients_time_out() {
    let three = Three::start(|settings| {
        settings.limits.half_open_time = Duration::from_millis(200);
    })
    .await;
    let mut spoke = connect(three.port).await;
    let name = who(&mut spoke).await.expect("name");
    let mut silent = connect(three.port).await;
    assert!(is_closed(&mut silent).await);
    assert_eq!(three.balancer.status().half_open_ended, 1);
    assert_eq!(who(&mut spoke).await.expect("still connected"), name);
}

#[tokio::test]
async fn a_partial_client_hello_counts_as_half_open() {
    let ca = Ca::new();
    let server = Server::start("a", Some(ca.acceptor())).await;
    let port = free_port().await;
    let mut settings = config(port, vec![server.config("a")]);
    settings.health.scheme = Scheme::Https { ca_pem: Vec::new() };
    settings.limits.half_open_time = Duration::from_secs(1);
    let (balancer, _owner) = run(settings);
    until_healthy(&balancer, 1).await;
    let mut established = ca.handshake(connect(port).await).await;
    let mut halted = connect(port).await;
    // The beginning of a record of 200 bytes.
    halted
        .write_all(&[22, 3, 1, 0, 200, 1])
        .await
        .expect("written");
    assert!(is_closed(&mut halted).await);
    assert_eq!(balancer.status().half_open_ended, 1);
    established.write_all(b"who\n").await.expect("written");
    assert_eq!(established.read_u8().await.expect("still connected"), b'a');
}

#[tokio::test]
async fn clients_above_the_limit_wait() {
    let three = Three::start(|settings| settings.limits.connections = 2).await;
    let mut first = connect(three.port).await;
    let mut second = connect(three.port).await;
    assert!(who(&mut first).await.is_ok());
    assert!(who(&mut second).await.is_ok());
    let mut third = connect(three.port).await;
    third
        .write_all(b"who\n")
        .await
        .expect("the kernel takes it");
    until(&three.balancer, |status| {
        let reported = status.problems.iter();
        reported.clone().any(|p| p.contains("limits.connections")) && status.connections == 2
    })
    .await;
    drop(first);
    let mut name = [0; 1];
    timeout(TIMEOUT, third.read_exact(&mut name))
        .await
        .expect("in time")
        .expect("served");
    drop((second, third));
    until(&three.balancer, |status| status.problems.is_empty()).await;
}

#[tokio::test]
async fn no_more_clients_are_served_at_once_than_there_are_descriptors_for() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let port = free_port().await;
    let backend = BackendConfig {
        host: "only".to_owned(),
        address: listener.local_addr().expect("address"),
        weight: 1,
        preferred: false,
        draining: false,
        evicted: false,
    };
    let (balancer, _owner) = run_within(260, config(port, vec![backend]));
    until(&balancer, |status| status.connections_max == 2).await;
    let _first = connect(port).await;
    let _second = connect(port).await;
    let _third = connect(port).await;
    until(&balancer, |status| {
        let reported = status.problems.iter().any(|p| p.contains("open files"));
        reported && status.connections == 2
    })
    .await;
}

#[tokio::test]
async fn the_proxy_header_precedes_client_data_and_checks() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let port = free_port().await;
    let backend = BackendConfig {
        host: "told".to_owned(),
        address: listener.local_addr().expect("address"),
        weight: 1,
        preferred: false,
        draining: false,
        evicted: false,
    };
    let mut settings = config(port, vec![backend]);
    settings.proxy_protocol = true;
    let (_balancer, _owner) = run(settings);
    let (mut check, _) = listener.accept().await.expect("a check");
    let mut header = [0; 16 + 4];
    check.read_exact(&mut header).await.expect("its header");
    assert_eq!(header[..16], *b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0");
    assert_eq!(header[16..], *b"GET ");

    let mut client = connect(port).await;
    client.write_all(b"hello").await.expect("written");
    let local = client.local_addr().expect("address");
    let mut reported = [0; 28 + 5];
    loop {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        stream
            .read_exact(&mut reported[..20])
            .await
            .expect("a header");
        if reported[12] == 0x21 {
            stream
                .read_exact(&mut reported[20..])
                .await
                .expect("the rest");
            break;
        }
    }
    assert_eq!(
        reported[12..24],
        [0x21, 0x11, 0, 12, 127, 0, 0, 1, 127, 0, 0, 1]
    );
    assert_eq!(reported[24..26], local.port().to_be_bytes());
    assert_eq!(reported[26..28], port.to_be_bytes());
    assert_eq!(reported[28..], *b"hello");
}
