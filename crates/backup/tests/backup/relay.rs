//! A TCP relay on loopback that breaks, stalls or throttles connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// What happens to each direction of a connection.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    BreakAfter(usize),
    StallAfter(usize),
    /// A pause after each 32 KiB.
    Throttle(Duration),
}

pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    connections: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl Relay {
    /// Applies `fault` to the first `faulty` connections.
    pub(crate) async fn start(upstream: SocketAddr, fault: Fault, faulty: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (connections, mut task) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
        let counter = Arc::clone(&connections);
        task.spawn(async move {
            let mut tasks = JoinSet::new();
            while let Ok((mut client, _)) = listener.accept().await {
                let fault = (counter.fetch_add(1, Ordering::Relaxed) < faulty).then_some(fault);
                tasks.spawn(async move {
                    let mut server = TcpStream::connect(upstream).await?;
                    let (client, server) = (client.split(), server.split());
                    tokio::select! {
                        result = copy(client.0, server.1, fault) => result,
                        result = copy(server.0, client.1, fault) => result,
                    }
                });
            }
        });
        Self {
            address,
            connections,
            _task: task,
        }
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

async fn copy(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    fault: Option<Fault>,
) -> io::Result<()> {
    let (mut buffer, mut total) = (vec![0; 32 * 1024], 0);
    loop {
        let count = from.read(&mut buffer).await?;
        total += count;
        match fault {
            _ if count == 0 => return Ok(()),
            Some(Fault::BreakAfter(limit)) if total > limit => return Ok(()),
            Some(Fault::StallAfter(limit)) if total > limit => std::future::pending().await,
            Some(Fault::Throttle(pause)) => tokio::time::sleep(pause).await,
            _ => {}
        }
        to.write_all(&buffer[..count]).await?;
    }
}
