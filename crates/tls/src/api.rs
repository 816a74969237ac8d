//! The client of a Kubernetes API server, which khad, khanode and the CLI share.
//!
//! It speaks HTTP/1.1 to one address, and sends each path as it is given. It uses no proxy, follows
//! no redirect, and never repeats a request that it has begun to send. A connection is reused only
//! after a complete answer, so calls in sequence share one, and a failed or cancelled call closes
//! its own. The caller limits the time of a call.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::SendRequest;
use hyper::header::{HOST, HeaderValue, InvalidHeaderValue};
use hyper::upgrade::Upgraded;
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;

use crate::http::{ConnectError, Connection, Tls};

/// Why a call has no complete answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing was sent.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Address(#[from] InvalidHeaderValue),
    /// The request may have taken effect.
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("length limit exceeded")]
    TooLong,
}

/// Connects when a call finds no idle connection.
#[derive(Debug)]
pub struct Client {
    /// `HOST:PORT`
    server: String,
    tls: Option<Tls>,
    connect_timeout: Duration,
    /// The server closes those that stay idle.
    idle: Mutex<Vec<Open>>,
}

#[derive(Debug)]
struct Open {
    sender: SendRequest<Full<Bytes>>,
    /// Dropping it closes the connection.
    _driver: JoinSet<()>,
}

impl Client {
    /// `server` is `HOST:PORT`.
    pub fn new(server: String, tls: Option<Tls>) -> Self {
        Self {
            server,
            tls,
            connect_timeout: Duration::MAX,
            idle: Mutex::default(),
        }
    }

    /// Limits the time for connecting, which includes the TLS handshake.
    #[must_use]
    pub fn connecting_within(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sends a request whose URI is a path, and waits for the head of the answer.
    pub async fn send(&self, request: Request<impl Into<Bytes>>) -> Result<Answer<'_>, Error> {
        let mut request = request.map(|body| Full::new(body.into()));
        let host = HeaderValue::from_str(&self.server)?;
        request.headers_mut().insert(HOST, host);
        while let Some(mut open) = self.take_idle() {
            if open.sender.ready().await.is_err() {
                continue;
            }
            match open.sender.try_send_request(request).await {
                Ok(response) => return Ok(Answer::new(self, open, response)),
                // hyper returns the request only if none of it was sent.
                Err(mut error) => request = error.take_message().ok_or(error.into_error())?,
            }
        }
        let connect = Box::pin(Connection::open(self.server.as_str(), self.tls.clone()));
        let connected = tokio::time::timeout(self.connect_timeout, connect).await;
        let late = |elapsed| ConnectError::Tcp(io::Error::new(io::ErrorKind::TimedOut, elapsed));
        let (mut sender, driver) = connected.map_err(late)??.spawn();
        let response = sender.send_request(request).await?;
        let open = Open {
            sender,
            _driver: driver,
        };
        Ok(Answer::new(self, open, response))
    }

    fn take_idle(&self) -> Option<Open> {
        let mut idle = self.idle();
        idle.retain(|open| !open.sender.is_closed());
        idle.pop()
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Open>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An answer whose body is still to be read. Dropping it before the end closes its connection.
#[derive(Debug)]
pub struct Answer<'a> {
    client: &'a Client,
    /// `None` once the body has ended.
    open: Option<Open>,
    response: Response<Incoming>,
    /// What has arrived and was not returned yet.
    unread: Bytes,
}

impl<'a> Answer<'a> {
    fn new(client: &'a Client, open: Open, response: Response<Incoming>) -> Self {
        Self {
            client,
            open: Some(open),
            response,
            unread: Bytes::new(),
        }
    }

    pub fn status(&self) -> StatusCode {
        self.response.status()
    }

    pub fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    /// The whole body.
    pub async fn bytes(mut self, bytes_max: usize) -> Result<Vec<u8>, Error> {
        let mut body = Vec::new();
        while self.fill().await? {
            body.extend_from_slice(&std::mem::take(&mut self.unread));
            if body.len() > bytes_max {
                return Err(Error::TooLong);
            }
        }
        Ok(body)
    }

    /// The next line of a watch, with its line break if it has one; `None` at the end.
    pub async fn line(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") && self.fill().await? {
            let end = self.unread.iter().position(|byte| *byte == b'\n');
            let length = end.map_or(self.unread.len(), |end| end + 1);
            line.extend_from_slice(&self.unread.split_to(length));
        }
        Ok((!line.is_empty()).then_some(line))
    }

    /// The connection itself, after the status 101.
    pub async fn upgraded(mut self) -> Result<TokioIo<Upgraded>, Error> {
        Ok(TokioIo::new(hyper::upgrade::on(&mut self.response).await?))
    }

    /// Waits for unread bytes. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, Error> {
        while self.unread.is_empty() && self.open.is_some() {
            match self.response.body_mut().frame().await {
                Some(frame) => self.unread = frame?.into_data().unwrap_or_default(),
                None => self.client.idle().extend(self.open.take()),
            }
        }
        Ok(!self.unread.is_empty())
    }
}
