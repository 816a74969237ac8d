//! Tests connectivity to another host: each TCP port, UDP, and the path MTU.

use khactl_model::preflight::{PathFacts, PortAnswer};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinSet;

use super::echo;
use crate::offload::offload;

/// Allows for a lost SYN, which is retransmitted after one second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// A datagram may be lost, and kernels rate-limit ICMP errors.
const DATAGRAMS: usize = 3;
const DATAGRAM_TIMEOUT: Duration = Duration::from_millis(500);

/// The host and ports to test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathTarget {
    /// This host's name.
    pub from: String,
    /// The target host's name.
    pub to: String,
    pub address: IpAddr,
    /// TCP ports.
    pub ports: Vec<u16>,
    /// The UDP port to send an empty datagram to. Only a closed port responds, with an ICMP error.
    pub datagrams: Option<u16>,
}

/// Tests a path in at most four seconds, or five if it drops large packets. Listeners see a connection without data.
pub async fn path(target: PathTarget) -> PathFacts {
    let address = target.address;
    let mut probes = JoinSet::new();
    for port in target.ports {
        probes.spawn(async move { (port, answer(SocketAddr::new(address, port)).await) });
    }
    let datagrams = target.datagrams;
    let (echoes, datagram) = tokio::join!(offload(move || echo::ping(address)), async move {
        match datagrams {
            Some(port) => Some(classify(datagram(SocketAddr::new(address, port)).await)),
            None => None,
        }
    });
    PathFacts {
        from: target.from,
        to: target.to,
        address,
        ports: probes.join_all().await.into_iter().collect(),
        full_size: echoes.full_size,
        round_trip_us: echoes.round_trip_us,
        datagram,
        lease_silent_ms: None,
    }
}

/// Whether a TCP connection to `to` succeeds.
pub async fn accepts(to: SocketAddr) -> bool {
    answer(to).await == PortAnswer::Open
}

async fn answer(to: SocketAddr) -> PortAnswer {
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await {
        Err(_) => PortAnswer::Silent,
        Ok(connected) => classify(connected.map(drop)),
    }
}

/// Sends datagrams until a reply or an ICMP error arrives.
async fn datagram(to: SocketAddr) -> io::Result<()> {
    let own: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((own, 0)).await?;
    socket.connect(to).await?;
    let mut answer = [0];
    for _ in 0..DATAGRAMS {
        socket.send(&[]).await?;
        let received = tokio::time::timeout(DATAGRAM_TIMEOUT, socket.recv(&mut answer)).await;
        if let Ok(received) = received {
            return received.map(drop);
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

fn classify(result: io::Result<()>) -> PortAnswer {
    match result {
        Ok(()) => PortAnswer::Open,
        Err(error) => match error.kind() {
            io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset => {
                PortAnswer::Refused
            }
            io::ErrorKind::TimedOut => PortAnswer::Silent,
            _ => PortAnswer::NoWay(error.to_string()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    #[tokio::test]
    async fn open_and_closed_ports_are_distinguished() {
        let here = IpAddr::from(Ipv4Addr::LOCALHOST);
        let listener = TcpListener::bind((here, 0)).await.unwrap();
        let open = listener.local_addr().unwrap().port();
        // Bound but not listening, which reserves the port.
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind(SocketAddr::new(here, 0)).unwrap();
        let closed = silent.local_addr().unwrap().port();
        // Connected to itself, so it rejects datagrams from other sockets.
        let taken = UdpSocket::bind((here, 0)).await.unwrap();
        taken.connect(taken.local_addr().unwrap()).await.unwrap();
        let facts = path(PathTarget {
            from: "cp1".to_owned(),
            to: "cp2".to_owned(),
            address: here,
            ports: vec![open, closed],
            datagrams: Some(taken.local_addr().unwrap().port()),
        })
        .await;
        assert_eq!(facts.ports[&open], PortAnswer::Open);
        assert_eq!(facts.ports[&closed], PortAnswer::Refused);
        assert_eq!(facts.datagram, Some(PortAnswer::Refused));
    }
}
