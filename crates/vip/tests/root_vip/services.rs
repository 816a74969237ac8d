//! The ports of Services at the VIP. The hosts' fake API servers stand for node ports.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use khactl_proto::v1;
use khactl_proto::v1::vip_clients_client::VipClientsClient;
use khactl_proto::v1::vip_services_client::VipServicesClient;

use crate::failover::{ALL, holder};
use crate::network::{API_PORT, Host, Network, VIP, config_for, until};
use crate::orphans::is_reset;

fn configure(host: &Host, request: v1::VipServicesRequest) -> Result<Vec<u32>, tonic::Code> {
    let answer =
        host.call(async |channel| VipServicesClient::new(channel).configure(request).await);
    let ports = answer.map_err(|status| status.code())?.into_inner().ports;
    Ok(ports.iter().map(|status| status.port).collect())
}

fn serving(port: u16) -> v1::VipServicesRequest {
    let node = |id| v1::VipBackend {
        address: format!("10.99.0.1{id}:{API_PORT}"),
        ..v1::VipBackend::default()
    };
    v1::VipServicesRequest {
        listed: vec![port.into()],
        keep: false,
        ports: vec![v1::VipServicePort {
            port: port.into(),
            preferred: ALL.map(node).into(),
            ..v1::VipServicePort::default()
        }],
    }
}

fn keeping(port: u32) -> v1::VipServicesRequest {
    v1::VipServicesRequest {
        listed: vec![port],
        keep: true,
        ports: Vec::new(),
    }
}

/// Carries the holder's list of clients to the other hosts, as khad does.
fn share_clients(network: &mut Network, from: u64) {
    let first = network.host(from).call(async |channel| {
        let request = v1::VipWatchClientsRequest {};
        let lists = VipClientsClient::new(channel)
            .watch_services(request)
            .await?;
        lists.into_inner().message().await
    });
    let list = first.expect("watched").expect("a list");
    for id in ALL.into_iter().filter(|id| *id != from) {
        let list = list.clone();
        let stored = network
            .host(id)
            .call(async |channel| VipClientsClient::new(channel).remember_services(list).await);
        stored.expect("remembered");
    }
}

fn connect(network: &Network) -> Option<TcpStream> {
    network.client(|| {
        let address = SocketAddr::new(VIP.parse().expect("address"), 80);
        let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
        stream.write_all(b"who\n").ok()?;
        stream.read_exact(&mut [0; 2]).ok().map(|()| stream)
    })
}

#[test]
fn a_service_follows_a_handover_and_keeps_its_nodes_until_its_port_is_unlisted() {
    let mut network = Network::new("svc", 3);
    for id in ALL {
        let host = network.host(id);
        host.serve();
        host.start();
        assert_eq!(
            configure(host, serving(80)),
            Err(tonic::Code::FailedPrecondition)
        );
        host.push_config(config_for(id, &ALL));
        assert_eq!(
            configure(host, serving(API_PORT)),
            Err(tonic::Code::InvalidArgument)
        );
        assert_eq!(configure(host, serving(80)), Ok(vec![80]));
        assert_eq!(configure(host, keeping(80)), Ok(vec![80]));
    }
    let first = holder(&network);
    let mut client = None;
    until("the Service answers", || {
        client = connect(&network);
        client.is_some()
    });
    let client = client.expect("served");

    // The handover waits only 3 ms for the resets. The next holder sends those that were late.
    share_clients(&mut network, first);
    assert!(network.host(first).hand_over(0));
    until("the client is reset", || is_reset(&client));
    until("the next holder serves", || connect(&network).is_some());

    let next = holder(&network);
    assert_eq!(configure(network.host(next), keeping(443)), Ok(Vec::new()));
    until("the port is closed", || connect(&network).is_none());
    until("the API answers", || network.ask_vip().is_some());
}
