//! Copies bytes between a client and its backend in both directions, without inspecting them.
//!
//! Thousands of watches idle for hours, so an idle connection holds no buffer. Reads use one buffer per thread, and a connection stores
//! only the bytes that it cannot write immediately.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

use crate::backend::Counters;

/// The read size, and thus the most that one direction buffers. Fits several TLS records.
const READ_BYTES: usize = 64 * 1024;

thread_local! {
    static SHARED: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into_boxed_slice());
}

/// Sends the already buffered bytes, then copies until both directions have closed or one fails. Also finishes if the client stays open
/// for `half_close_timeout` after the backend has closed, so that an idle client cannot hold a permit forever.
pub(crate) async fn relay(
    client: &mut TcpStream,
    backend: &mut TcpStream,
    [from_client, from_backend]: [Vec<u8>; 2],
    counters: &Counters,
    half_close_timeout: Duration,
) -> io::Result<()> {
    let mut up = Direction::new(from_client);
    let mut down = Direction::new(from_backend);
    let mut waits: Option<Pin<Box<Sleep>>> = None;
    poll_fn(|cx| {
        let (to_backend, to_client) = (&counters.bytes_to_backend, &counters.bytes_to_client);
        let up_ends = up.poll(cx, client, backend, to_backend, down.state)?;
        let down_ends = down.poll(cx, backend, client, to_client, up.state)?;
        match (up_ends, down_ends) {
            (Poll::Ready(()), Poll::Ready(())) => Poll::Ready(Ok(())),
            (_, Poll::Pending) => Poll::Pending,
            (Poll::Pending, Poll::Ready(())) => {
                let over = waits.get_or_insert_with(|| Box::pin(sleep(half_close_timeout)));
                // Close gracefully, so that the client can still read the pending data.
                over.as_mut().poll(cx).map(Ok)
            }
        }
    })
    .await
}

struct Direction {
    /// Bytes that were read but not yet written.
    kept: Vec<u8>,
    taken: usize,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    /// The source reached EOF, and the destination is yet to be shut down.
    Closing,
    Closed,
}

impl Direction {
    fn new(kept: Vec<u8>) -> Self {
        Self {
            kept,
            taken: 0,
            state: State::Open,
        }
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut TcpStream,
        to: &mut TcpStream,
        count: &AtomicU64,
        back: State,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_kept(cx, to, count))?;
            match self.state {
                State::Open => ready!(self.poll_through(cx, from, to, count))?,
                // The last direction needs no shutdown, because the connection is closed next.
                State::Closing if back == State::Closed => self.state = State::Closed,
                State::Closing => {
                    ready!(Pin::new(&mut *to).poll_shutdown(cx))?;
                    self.state = State::Closed;
                }
                State::Closed => return Poll::Ready(Ok(())),
            }
        }
    }

    fn poll_kept(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut TcpStream,
        count: &AtomicU64,
    ) -> Poll<io::Result<()>> {
        while let Some(rest) = self.kept.get(self.taken..).filter(|rest| !rest.is_empty()) {
            let written = ready!(Pin::new(&mut *to).poll_write(cx, rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            count.fetch_add(written as u64, Ordering::Relaxed);
            self.taken += written;
        }
        // Free the buffer's memory.
        self.kept = Vec::new();
        self.taken = 0;
        Poll::Ready(Ok(()))
    }

    /// Reads once and writes as much as possible without blocking.
    fn poll_through(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut TcpStream,
        to: &mut TcpStream,
        count: &AtomicU64,
    ) -> Poll<io::Result<()>> {
        SHARED.with_borrow_mut(|shared| {
            let mut read = ReadBuf::new(shared);
            ready!(Pin::new(from).poll_read(cx, &mut read))?;
            let read = read.filled();
            if read.is_empty() {
                self.state = State::Closing;
                return Poll::Ready(Ok(()));
            }
            let written = match Pin::new(to).poll_write(cx, read) {
                Poll::Ready(written) => written?,
                Poll::Pending => 0,
            };
            count.fetch_add(written as u64, Ordering::Relaxed);
            self.kept.extend_from_slice(&read[written..]);
            Poll::Ready(Ok(()))
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> [TcpStream; 2] {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let (called, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        [called.expect("connects"), accepted.expect("accepts").0]
    }

    #[tokio::test]
    async fn an_idle_client_is_closed_after_its_backend_closes() {
        let [mut outside, mut client] = pair().await;
        let [mut backend, mut server] = pair().await;
        server.write_all(b"bye").await.expect("written");
        drop(server);
        let counters = Counters::default();
        let buffered = [Vec::new(), Vec::new()];
        let half_close_timeout = Duration::from_millis(50);
        let relayed = relay(
            &mut client,
            &mut backend,
            buffered,
            &counters,
            half_close_timeout,
        )
        .await;
        relayed.expect("in order");
        drop(client);
        let mut received = Vec::new();
        outside.read_to_end(&mut received).await.expect("no reset");
        assert_eq!(received, b"bye");
    }
}
