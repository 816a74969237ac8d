//! A netlink socket. The kernel executes a request inside the send call, so the reply is ready when it returns and no polling is
//! needed.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

use crate::message::{Message, Received, received};

/// The kernel's dumps come in pieces of at most 32 KiB.
const ANSWER_BYTES: usize = 32 * 1024;
/// `NLMSG_ERROR`, which also carries acknowledgements.
const ERROR: u16 = 2;
/// `NLMSG_DONE`.
const DONE: u16 = 3;

#[derive(Debug)]
pub struct Channel {
    socket: OwnedFd,
    buffer: Vec<u8>,
}

impl Channel {
    /// Interfaces and what is attached to them.
    pub fn route() -> io::Result<Self> {
        Self::route_events(0)
    }

    /// Also receives the notifications of these multicast groups (`RTMGRP_*`).
    pub fn route_events(groups: u32) -> io::Result<Self> {
        // NETLINK_ROUTE is zero, which rustix writes as none.
        Self::open(None, groups)
    }

    /// nftables and conntrack.
    pub fn netfilter() -> io::Result<Self> {
        Self::open(Some(rustix::net::netlink::NETFILTER), 0)
    }

    /// The sockets of all processes.
    pub fn sockets() -> io::Result<Self> {
        Self::open(Some(rustix::net::netlink::SOCK_DIAG), 0)
    }

    fn open(protocol: Option<Protocol>, groups: u32) -> io::Result<Self> {
        let socket = rustix::net::socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            protocol,
        )?;
        rustix::net::bind(&socket, &SocketAddrNetlink::new(0, groups))?;
        Ok(Self {
            socket,
            buffer: vec![0; ANSWER_BYTES],
        })
    }

    /// Sends one or more messages and drains the replies, without allocating. Returns the first error among them.
    pub fn execute(&mut self, request: &Message) -> io::Result<()> {
        self.send(request)?;
        let mut answered = false;
        let mut result = Ok(());
        loop {
            let messages = match self.receive() {
                Ok(messages) => messages,
                Err(rustix::io::Errno::AGAIN) if answered => return result,
                Err(rustix::io::Errno::INTR) => continue,
                Err(errno) => return Err(errno.into()),
            };
            for message in messages {
                if message.kind == ERROR {
                    answered = true;
                    if result.is_ok() {
                        result = verdict(message.payload);
                    }
                }
            }
        }
    }

    /// Sends a dump request and passes each reply of `kind` to `take`.
    pub fn dump(
        &mut self,
        request: &Message,
        kind: u16,
        mut take: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        self.send(request)?;
        loop {
            for message in self.receive()? {
                match message.kind {
                    DONE => return Ok(()),
                    ERROR => return verdict(message.payload),
                    answer if answer == kind => take(message.payload),
                    _ => {}
                }
            }
        }
    }

    /// The messages of the next datagram. Does not block.
    pub fn receive(&mut self) -> rustix::io::Result<impl Iterator<Item = Received<'_>>> {
        let (length, _) =
            rustix::net::recv(&self.socket, &mut self.buffer[..], RecvFlags::DONTWAIT)?;
        Ok(received(&self.buffer[..length]))
    }

    fn send(&self, message: &Message) -> io::Result<()> {
        let kernel = SocketAddrNetlink::new(0, 0);
        rustix::net::sendto(&self.socket, message.bytes(), SendFlags::DONTWAIT, &kernel)?;
        Ok(())
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// The negative errno of an answer; zero is an acknowledgement.
fn verdict(payload: &[u8]) -> io::Result<()> {
    match payload
        .first_chunk()
        .map(|bytes| i32::from_ne_bytes(*bytes))
    {
        Some(0) => Ok(()),
        Some(errno) => Err(io::Error::from_raw_os_error(errno.saturating_neg())),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
