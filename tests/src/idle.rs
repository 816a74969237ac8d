//! Clients that have made one request over TLS and then only wait, as a watch does.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use khactl_lab::measure::now_us;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{Api, Cluster, HostNetwork, SOON, until};

/// More connections than the other clients of a test open at once.
const MARKERS: u64 = 32;

/// Open connections from the lab's client.
#[derive(Debug)]
pub struct IdleClients(Vec<TcpStream>);

impl Cluster {
    /// The API with the client's kubeconfig.
    pub fn api(&self) -> Api {
        let kubeconfig = fs::read_to_string(self.lab().client().etc_dir().join("kubeconfig"));
        Api::new(&kubeconfig.expect("the client has a kubeconfig")).expect("it is valid")
    }

    /// Runs `work` on a thread in a host's network.
    pub fn inside<T: Send>(&self, host: &str, work: impl FnOnce() -> T + Send) -> T {
        let network = HostNetwork::of(self.host(host)).expect("the host is on");
        let entered = || network.enter().map(|()| work()).expect("entered");
        thread::scope(|scope| scope.spawn(entered).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Opens `count` connections to each address, and waits until the holder has shared them with every other host.
    pub fn idle_clients(&self, addresses: &[SocketAddr], count: usize) -> IdleClients {
        let hard = getrlimit(Resource::Nofile).maximum;
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: hard,
                maximum: hard,
            },
        )
        .expect("the limit of open files");
        let api = self.api();
        let open = |address: &SocketAddr| {
            until("the API answers", SOON, || {
                let mut api = api.at(*address);
                api.call("GET", "/livez/ping", "", Duration::from_secs(5))
                    .ok()?;
                api.into_connection()
            })
        };
        let (holder, names) = (self.holder(), self.names());
        let shared = |host: &String| {
            self.vip_status(host)
                .map_or(0, |status| status.shared_clients)
        };
        let others: Vec<_> = names.iter().filter(|host| **host != holder).collect();
        let known = others.iter().map(|host| shared(host)).max().unwrap_or(0);
        let streams: Vec<_> = self.inside("client", || {
            (0..count).flat_map(|_| addresses).map(open).collect()
        });
        // The hosts report only a count, which an older list of other clients can reach. A list that exceeds it by this
        // many includes a marker, so it was made after the last of `streams` was opened.
        let markers: Vec<_> = self.inside("client", || {
            (0..known + MARKERS).map(|_| open(&addresses[0])).collect()
        });
        let wanted = (streams.len() + markers.len()) as u64;
        until("the holder has shared its clients", SOON, || {
            others
                .iter()
                .all(|host| shared(host) >= wanted)
                .then_some(())
        });
        IdleClients(streams)
    }
}

impl IdleClients {
    /// Waits until all are reset, without sending anything. Returns that time, in microseconds since boot.
    #[track_caller]
    pub fn await_reset(mut self) -> u64 {
        let deadline_us = now_us() + khactl_lab::measure::micros(SOON);
        while let Some(stream) = self.0.last() {
            assert!(
                now_us() < deadline_us,
                "up to {} connections were not reset",
                self.0.len()
            );
            // Without a requested event, only an error or a hang-up is reported.
            let mut polled = [PollFd::new(stream, PollFlags::empty())];
            if poll(
                &mut polled,
                Some(&Timespec {
                    tv_sec: 1,
                    tv_nsec: 0,
                }),
            )
            .is_ok_and(|ready| ready > 0)
            {
                self.0.pop();
            }
        }
        now_us()
    }
}
