//! Tests races between new connections and health changes on two threads, which khavip uses on a host with four CPUs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::server::{Server, config, connect, free_port, run, until, until_healthy, who};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const TURNS: usize = 5;
const CLIENTS: usize = 4;
/// Connections per client. Kept low, because all their sockets are in this process.
const HELD: usize = 8;

/// Connects again and again, and holds the last connections.
async fn keep_connecting(port: u16, over: Arc<AtomicBool>) -> VecDeque<TcpStream> {
    let mut held = VecDeque::new();
    while !over.load(Ordering::Relaxed) {
        let mut stream = connect(port).await;
        // After a reset, reconnect as a real client would.
        if who(&mut stream).await.is_ok() {
            held.push_back(stream);
        }
        if held.len() > HELD
            && let Some(oldest) = held.pop_front()
        {
            // Closed by a reset: no port stays in TIME_WAIT.
            oldest.set_zero_linger().expect("set");
        }
    }
    held
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_connection_survives_on_a_backend_that_is_marked_unhealthy() {
    let (a, b) = (
        Server::start("a", None).await,
        Server::start("b", None).await,
    );
    let port = free_port().await;
    let mut settings = config(port, vec![a.config("a"), b.config("b")]);
    // Skip the suspect phase, so that the backend gets connections until it is marked unhealthy.
    settings.health.fall = 1;
    let (balancer, _owner) = run(settings);
    for _ in 0..TURNS {
        until_healthy(&balancer, 2).await;
        let over = Arc::new(AtomicBool::new(false));
        let mut clients = JoinSet::new();
        for _ in 0..CLIENTS {
            clients.spawn(keep_connecting(port, over.clone()));
        }
        until(&balancer, |status| status.backends[0].connections_open > 0).await;
        a.ready.store(false, Ordering::SeqCst);
        until_healthy(&balancer, 1).await;
        over.store(true, Ordering::Relaxed);
        let held = clients.join_all().await;
        until(&balancer, |status| status.backends[0].connections_open == 0).await;
        assert!(*balancer.any_healthy().borrow());
        drop(held);
        a.ready.store(true, Ordering::SeqCst);
    }
}
