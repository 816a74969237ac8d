//! Unmodified client-go programs that each hold a Lease of their own with the default timeouts, and exit when they lose it.

use std::net::SocketAddr;
use std::process::Command;

use khactl_lab::CLIENT;
use khactl_lab::measure::now_us;

use crate::{Cluster, LONG, Running, SOON, built_bundle, until};

/// The network in which a program runs.
#[derive(Debug, Clone, Copy)]
pub enum Place<'a> {
    /// The lab's client, with the address of the API.
    Outside(SocketAddr),
    /// That of a node's client Pod. The program uses the `kubernetes` Service.
    Pod(&'a str),
    /// That of a node itself. The program uses the `kubernetes` Service.
    Host(&'a str),
}

impl Cluster {
    /// Starts a kube-scheduler in each place, and returns once all hold their Leases.
    #[track_caller]
    pub fn start_lease_holders(&self, places: &[Place<'_>]) -> Vec<Running> {
        let service = SocketAddr::from(([10, 96, 0, 1], 443));
        let of_host = |host: &str| {
            self.host(host)
                .root_dir()
                .expect("it is on")
                .with_file_name("ns/net")
        };
        let (mut leases, mut programs) = (Vec::new(), Vec::new());
        for place in places {
            let (network, server) = match place {
                Place::Outside(server) => (of_host(CLIENT), *server),
                Place::Host(node) => (of_host(node), service),
                Place::Pod(node) => {
                    let pid = until("the client Pod runs", LONG, || self.client_pod(node));
                    (format!("/proc/{pid}/ns/net").into(), service)
                }
            };
            let lease = format!("holder-{}-{}", leases.len(), now_us());
            let mut command = Command::new("nsenter");
            command
                .env_clear()
                .env("PATH", "/usr/bin:/bin")
                .arg(format!("--net={}", network.display()))
                .arg(built_bundle().join("kube-scheduler"))
                .arg("--kubeconfig")
                .arg(self.host(CLIENT).etc_dir().join("kubeconfig"))
                .args(["--secure-port=0", &format!("--master=https://{server}")])
                .arg(format!("--leader-elect-resource-name={lease}"));
            programs.push(Running::start(&lease, command));
            leases.push(lease);
        }
        until("every program holds its Lease", SOON, || {
            let listed = self
                .kubectl(&["get", "leases", "--namespace=kube-system", "-o=name"])
                .stdout;
            leases
                .iter()
                .all(|lease| listed.contains(lease))
                .then_some(())
        });
        programs
    }
}
