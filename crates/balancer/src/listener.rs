//! Opens the sockets that clients connect to. Never reads a byte from them.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use rustix::net::{SocketFlags, acceptfrom_with};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::TcpSocket;

use crate::error::BalancerError;

/// Clients that may wait to be accepted; the kernel caps it by `net.core.somaxconn`.
const BACKLOG: i32 = 1024;

/// Listens also on an address that this host does not have yet (`IP_FREEBIND`): the VIP comes and
/// goes in microseconds, and the listener stays.
pub(crate) fn listen(address: SocketAddr) -> Result<TcpListener, BalancerError> {
    open(address).map_err(|cause| BalancerError::Listen { address, cause })
}

fn open(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM.nonblocking().cloexec(),
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
        socket.set_freebind_v6(true)?;
    } else {
        socket.set_freebind_v4(true)?;
    }
    // Accepted connections inherit these options, which saves five system calls each.
    set_options(&socket)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// The next client that waits, with its address; `WouldBlock` if none does.
pub(crate) fn accept_one(listener: &TcpListener) -> std::io::Result<(TcpStream, SocketAddr)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let (stream, peer) = acceptfrom_with(listener, flags)?;
    let peer = peer.ok_or(std::io::ErrorKind::NotConnected)?;
    Ok((stream.into(), SocketAddr::try_from(peer)?))
}

/// Creates a socket for connecting to `backend`, with the same options as client sockets.
pub(crate) fn backend_socket(backend: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = if backend.is_ipv6() {
        TcpSocket::new_v6()
    } else {
        TcpSocket::new_v4()
    }?;
    let settings = SockRef::from(&socket);
    set_options(&settings)?;
    // Sends the client's first bytes with the handshake's final ACK, which saves a packet and a backend wakeup per connection.
    settings.set_tcp_quickack(false)?;
    Ok(socket)
}

/// Sets TCP_NODELAY, and keepalives to detect dead peers.
fn set_options(socket: &Socket) -> std::io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(Duration::from_secs(30))
            .with_interval(Duration::from_secs(10))
            // TCP_USER_TIMEOUT would also drop a live peer that stops reading.
            .with_retries(3),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_accepted_connection_has_the_settings_of_its_listener() {
        let any: SocketAddr = "127.0.0.1:0".parse().expect("an address");
        let listener = listen(any).expect("listens");
        let listener = tokio::net::TcpListener::from_std(listener).expect("a runtime");
        let address = listener.local_addr().expect("an address");
        let _client = tokio::net::TcpStream::connect(address)
            .await
            .expect("connects");
        let (accepted, _) = listener.accept().await.expect("accepts");
        let socket = SockRef::from(&accepted);
        assert!(socket.tcp_nodelay().expect("asked"));
        assert!(socket.keepalive().expect("asked"));
        assert_eq!(
            socket.tcp_keepalive_time().expect("asked"),
            Duration::from_secs(30)
        );
        assert_eq!(socket.tcp_keepalive_retries().expect("asked"), 3);
        assert_eq!(socket.tcp_user_timeout().expect("asked"), None);
    }
}
