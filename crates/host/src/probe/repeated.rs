//! A periodic probe that reuses its connection. A TLS handshake per probe would cost more than everything else that an idle agent does.
//!
//! A connection only tests the process at its other end, so create a new probe for each process.

use std::time::Duration;

use super::http_connection::HttpConnection;
use super::{Probe, Readiness};

/// A probe of one process, with the connection from its last run.
#[derive(Debug)]
pub struct RepeatedProbe {
    probe: Probe,
    kept: Option<HttpConnection>,
}

impl RepeatedProbe {
    /// Does not connect until the first run.
    pub fn new(probe: Probe) -> Self {
        Self { probe, kept: None }
    }

    /// Like [`Probe::run`]. After a failure, the next run uses a new connection. Servers close idle connections, so a broken one is
    /// retried once on a new connection, within the same timeout.
    pub async fn run(&mut self, timeout: Duration) -> Readiness {
        // Take the connection, so that it is dropped if the probe times out or is cancelled.
        let kept = self
            .kept
            .take()
            .filter(|http_connection| !http_connection.is_expired());
        let (readiness, kept) = self.probe.run_on(kept, timeout).await;
        self.kept = kept;
        readiness
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;

    const TIMEOUT: Duration = Duration::from_secs(20);
    const GOOD: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
    const BAD: &str = "HTTP/1.1 500 Oh\r\ncontent-length: 2\r\n\r\nno";

    /// Sends these responses on each connection, then closes it. An empty response hangs. Counts connections.
    async fn server(
        answers: &'static [&'static str],
    ) -> (SocketAddr, Arc<AtomicUsize>, JoinSet<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("listens");
        let address = listener.local_addr().expect("an address");
        let connections = Arc::new(AtomicUsize::new(0));
        let counted = connections.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut each = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                counted.fetch_add(1, Ordering::SeqCst);
                each.spawn(serve(stream, answers));
            }
        });
        (address, connections, tasks)
    }

    async fn serve(mut stream: TcpStream, answers: &'static [&'static str]) {
        let mut request = [0; 1024];
        for answer in answers {
            if !matches!(stream.read(&mut request).await, Ok(1..)) {
                return;
            }
            if answer.is_empty() {
                std::future::pending::<()>().await;
            }
            if stream.write_all(answer.as_bytes()).await.is_err() {
                return;
            }
        }
    }

    #[tokio::test]
    async fn probes_reuse_one_connection() {
        let (address, connections, _tasks) = server(&[GOOD; 8]).await;
        let mut probe = RepeatedProbe::new(Probe::http(address, "/readyz"));
        for _ in 0..8 {
            assert_eq!(probe.run(TIMEOUT).await, Readiness::Ready);
        }
        assert_eq!(connections.load(Ordering::SeqCst), 1);
    }

    #[tokio::test]
    async fn a_connection_that_the_server_closed_is_no_failure() {
        let (address, connections, _tasks) = server(&[GOOD; 2]).await;
        let mut probe = RepeatedProbe::new(Probe::http(address, "/readyz"));
        for _ in 0..5 {
            assert_eq!(probe.run(TIMEOUT).await, Readiness::Ready);
        }
        assert_eq!(connections.load(Ordering::SeqCst), 3);
    }

    #[tokio::test]
    async fn an_error_status_fails_at_once_and_forces_a_reconnect() {
        let (address, connections, _tasks) = server(&[GOOD, BAD, GOOD]).await;
        let mut probe = RepeatedProbe::new(Probe::http(address, "/readyz"));
        assert!(probe.run(TIMEOUT).await.is_ready());
        assert!(!probe.run(TIMEOUT).await.is_ready());
        assert_eq!(connections.load(Ordering::SeqCst), 1);
        assert!(probe.run(TIMEOUT).await.is_ready());
        assert_eq!(connections.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn a_hung_process_fails_and_forces_a_reconnect() {
        let (address, connections, _tasks) = server(&[GOOD, ""]).await;
        let mut probe = RepeatedProbe::new(Probe::http(address, "/readyz"));
        assert!(probe.run(TIMEOUT).await.is_ready());
        let answer = probe.run(Duration::from_millis(50)).await;
        let Readiness::NotReady { reason } = answer else {
            panic!("silence is not readiness");
        };
        assert!(reason.contains("within 50 ms"), "{reason}");
        assert!(probe.run(TIMEOUT).await.is_ready());
        assert_eq!(connections.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn a_server_that_went_away_is_a_failure() {
        let (address, _connections, mut tasks) = server(&[GOOD; 8]).await;
        let mut probe = RepeatedProbe::new(Probe::http(address, "/readyz"));
        assert!(probe.run(TIMEOUT).await.is_ready());
        tasks.shutdown().await;
        let Readiness::NotReady { reason } = probe.run(TIMEOUT).await else {
            panic!("nobody is there");
        };
        assert!(reason.contains("connecting to"), "{reason}");
    }
}
