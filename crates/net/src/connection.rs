//! An accepted connection and the caller on its other end.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use super::caller::Caller;

/// A client's stream. Holds a connection permit until it is dropped.
pub(super) struct Connection<S> {
    stream: S,
    caller: Caller,
    _permit: Box<dyn Send + Sync>,
    /// Whether the CA that signed the caller's certificate may no longer be trusted.
    revoked: Box<dyn Fn() -> bool + Send + Sync>,
}

impl<S> Connection<S> {
    pub(super) fn new(stream: S, caller: Caller, permit: impl Send + Sync + 'static) -> Self {
        Self {
            stream,
            caller,
            _permit: Box::new(permit),
            revoked: Box::new(|| false),
        }
    }

    /// Nothing more is read once `revoked` holds.
    pub(super) fn until(self, revoked: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            revoked: Box::new(revoked),
            ..self
        }
    }
}

impl<S> Connected for Connection<S> {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if (self.revoked)() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
