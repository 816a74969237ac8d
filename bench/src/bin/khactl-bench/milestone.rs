//! Measures when a condition first holds. A thread polls it, inside a lab host's network if needed.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, bail};
use khactl_lab::LabHost;
use khactl_lab::measure::{micros, now_us};
use khactl_tests::{HostNetwork, LONG};
use rustls::ClientConfig;

use crate::https::{http_ok, https_ok, trust};

/// Short compared with everything that is timed, and long enough not to slow the starting components.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The API server's readiness endpoint.
const READY: &str = "/readyz";
const API_PORT: u16 = 6443;
/// etcd's plain endpoint for health, on loopback.
const ETCD_HEALTH: &str = "/health";
const ETCD_HEALTH_PORT: u16 = 2381;
/// What client-go logs when an instance begins to lead.
const LEADS: &str = "successfully acquired lease";

/// One condition that is being waited for.
#[derive(Debug)]
pub(crate) struct Milestone {
    name: String,
    poller: JoinHandle<anyhow::Result<u64>>,
}

impl Milestone {
    /// The API is ready at this address, as seen from `from`. `ca_file` need not exist yet.
    pub(crate) fn api(from: &LabHost, address: Ipv4Addr, ca_file: PathBuf) -> anyhow::Result<Self> {
        let address = SocketAddr::from((address, API_PORT));
        let mut known: Option<Arc<ClientConfig>> = None;
        Self::start(
            format!("the API is ready at {address}"),
            Some(from),
            move || {
                if known.is_none() {
                    known = trust(&ca_file);
                }
                known
                    .as_ref()
                    .is_some_and(|known| https_ok(address, READY, known))
            },
        )
    }

    /// A host's etcd member reports that it is healthy.
    pub(crate) fn etcd(host: &LabHost) -> anyhow::Result<Self> {
        let name = format!("etcd of {} is healthy", host.name());
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ETCD_HEALTH_PORT));
        Self::start(name, Some(host), move || http_ok(address, ETCD_HEALTH))
    }

    /// A component of a host leads, as its log says.
    pub(crate) fn leads(host: &LabHost, component: &str) -> anyhow::Result<Self> {
        let name = format!("{component} of {} leads", host.name());
        let log = host.log_dir().join(format!("{component}.log"));
        Self::start(name, None, move || log_contains(&log, LEADS))
    }

    /// Polls until `holds`, inside the network of a host if one is given.
    fn start(
        name: String,
        inside: Option<&LabHost>,
        mut holds: impl FnMut() -> bool + Send + 'static,
    ) -> anyhow::Result<Self> {
        let network = inside.map(HostNetwork::of).transpose()?;
        let poller = thread::spawn(move || {
            if let Some(network) = network {
                network.enter()?;
            }
            let end_us = now_us() + micros(LONG);
            loop {
                let at_us = now_us();
                if holds() {
                    return Ok(at_us);
                }
                if at_us >= end_us {
                    bail!("it did not come about in {} s", LONG.as_secs());
                }
                thread::sleep(POLL_INTERVAL);
            }
        });
        Ok(Self { name, poller })
    }

    /// When it was reached, in microseconds since boot; waits for it.
    pub(crate) fn at_us(self) -> anyhow::Result<u64> {
        match self.poller.join() {
            Ok(at_us) => at_us.with_context(|| format!("waiting until {}", self.name)),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

/// Seconds between two moments in microseconds.
pub(crate) fn seconds_between(from_us: u64, to_us: u64) -> f64 {
    Duration::from_micros(to_us.saturating_sub(from_us)).as_secs_f64()
}

/// The CA certificate of a host's API server, as a path on the machine.
pub(crate) fn ca_file_of(host: &LabHost) -> PathBuf {
    host.data_dir().join("pki/kube-apiserver/kubernetes-ca.crt")
}

fn log_contains(log: &Path, words: &str) -> bool {
    std::fs::read(log).is_ok_and(|text| String::from_utf8_lossy(&text).contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_milestone_is_reached_when_its_condition_first_holds() {
        let before_us = now_us();
        let mut polls = 0;
        let milestone = Milestone::start("three looks".into(), None, move || {
            polls += 1;
            polls == 3
        });
        let at_us = milestone.unwrap().at_us().unwrap();
        assert!(
            at_us >= before_us + 2 * micros(POLL_INTERVAL),
            "two looks were in vain"
        );
        assert!(at_us <= now_us());
    }

    #[test]
    fn words_are_found_in_a_log_that_appears_later() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("x.log");
        assert!(!log_contains(&log, LEADS));
        std::fs::write(
            &log,
            "I1 leaderelection.go:253] successfully acquired lease kube-system/x\n",
        )
        .unwrap();
        assert!(log_contains(&log, LEADS));
    }
}
