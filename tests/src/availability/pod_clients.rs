//! Connections to a Service, and DNS queries, from the network namespace of each node's client Pod.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, ensure};
use khactl_lab::LabHost;
use khactl_lab::measure::now_us;

use super::{Client, Outcome, Recorder, Shared};
use crate::pods::client_pod;
use crate::{Cluster, HostNetwork, SOON};

const PAUSE: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(1);
/// A recursive query for the A record of the cluster's own DNS Service.
const QUERY: &[u8] = b"kh\x01\0\0\x01\0\0\0\0\0\0\x08kube-dns\x0bkube-system\x03svc\x07cluster\x05local\0\0\x01\0\x01";

/// One attempt at a Service's address.
type Request = fn(Ipv4Addr) -> Result<()>;

/// The Service is `web` if the test has deployed that, and otherwise the TCP port of DNS.
pub(super) fn start(cluster: &Cluster, shared: &Arc<Shared>) -> Vec<JoinHandle<()>> {
    let mut nodes = cluster.lab().cluster_hosts().to_vec();
    nodes.retain(|node| client_pod(node).is_some());
    if nodes.is_empty() {
        return Vec::new();
    }
    let address = |namespace, service| {
        let get = [
            "-n",
            namespace,
            "get",
            service,
            "--ignore-not-found",
            "-o=jsonpath={.spec.clusterIP}",
        ];
        cluster.kubectl_until(&get, SOON).parse::<Ipv4Addr>().ok()
    };
    let dns = address("kube-system", "service/kube-dns").expect("a DNS Service");
    let service: (Request, _) = match address("default", "service/web") {
        Some(web) => (get_page, web),
        None => (connect_to_dns, dns),
    };
    let mut threads = Vec::new();
    for node in nodes {
        for (client, (request, address)) in
            [(Client::Service, service), (Client::Dns, (resolve, dns))]
        {
            let (node, recorder) = (node.clone(), shared.recorder(client, node.name()));
            threads.push(thread::spawn(move || {
                repeat(&node, request, address, &recorder);
            }));
        }
    }
    threads
}

fn repeat(node: &LabHost, request: Request, address: Ipv4Addr, recorder: &Recorder) {
    let network_of = |pid: Option<u32>| HostNetwork::of_process(pid?).ok();
    let mut pid = None;
    while recorder.is_running() {
        if network_of(pid).is_none() {
            pid = client_pod(node);
        }
        let from_us = now_us();
        // A thread that stayed in the namespace would keep it alive after the Pod.
        let attempt = |pod: HostNetwork| {
            thread::spawn(move || pod.enter().and_then(|()| request(address))).join()
        };
        let outcome = match network_of(pid).map(|pod| attempt(pod).expect("no panic")) {
            None => Outcome::NoPod,
            Some(Ok(())) => Outcome::Served(0),
            Some(Err(error)) => Outcome::Failed(error.to_string()),
        };
        // Looking for a Pod reads all of /proc.
        let pause = if outcome == Outcome::NoPod {
            TIMEOUT
        } else {
            PAUSE
        };
        recorder.record(from_us, outcome);
        thread::sleep(pause);
    }
}

/// Requests the front page once, on a new connection.
pub fn get_page(address: Ipv4Addr) -> Result<()> {
    let mut stream = TcpStream::connect_timeout(&(address, 80).into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    ensure!(page.contains(" 200 OK"), "the response is {page:?}");
    Ok(())
}

fn connect_to_dns(address: Ipv4Addr) -> Result<()> {
    TcpStream::connect_timeout(&(address, 53).into(), TIMEOUT)?;
    Ok(())
}

pub(crate) fn resolve(address: Ipv4Addr) -> Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((address, 53))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(QUERY)?;
    let mut answer = [0; 512];
    let length = socket.recv(&mut answer)?;
    ensure!(
        answer[..length].ends_with(&address.octets()),
        "the answer lacks the address"
    );
    Ok(())
}
