//! The routers of a routed lab, and the routing daemons of its hosts.
//!
//! ```text
//!   cp1 10.77.11.11 ── r1 ── eBGP ── r2 ── cp2 10.77.12.12
//!   cp3 10.77.13.13 ──┘               └─── client 10.77.200.200
//! ```
//!
//! Each host's link passes through the switch, where cuts apply and the oracle captures. A router therefore keeps its carrier when a
//! host fails, and only BFD or the hold timer detects the failure.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use khactl_sys::detach::detach;
use serde::{Deserialize, Serialize};

use crate::error::{LabError, Result};
use crate::layout::{HostLayout, Role, Uplink, netns_prefix, observer_of, state_dir};
use crate::name::LabName;
use crate::{deadline, tool};

const ROUTERS: &str = include_str!("routed/routers.sh");
const ROUTER: &str = include_str!("routed/router.conf");
const HOST: &str = include_str!("routed/host.sh");
/// The configurations of cp1, as docs/operating/routed.md shows them.
const FRR: &str = include_str!("routed/frr.conf");
const BIRD: &str = include_str!("routed/bird.conf");

/// The prefix of the switch ports that lead to a router.
pub(crate) const PORT_PREFIX: &str = "r-";

const BIRDC: &str = "/usr/sbin/birdc";

/// Sessions take about five seconds.
const SESSIONS: Duration = Duration::from_mins(1);
/// Each poll starts two processes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How the control-plane hosts of a routed lab announce the VIP.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routing {
    /// Only BGP's hold timer detects a lost host.
    pub without_bfd: bool,
    /// The hosts that run BIRD instead of FRR.
    pub bird_hosts: Vec<String>,
}

impl Routing {
    fn adapt(&self, config: &str) -> String {
        if self.without_bfd {
            config
                .replace("bfd on;", "bfd off;")
                .replace(" neighbor routers bfd profile khactl\n", "")
        } else {
            config.to_owned()
        }
    }
}

/// Fails unless the machine has FRR and BIRD.
pub(crate) fn check_installed() -> Result<()> {
    let binaries = ["/usr/lib/frr/bgpd", BIRDC];
    if binaries.iter().all(|binary| Path::new(binary).exists()) {
        Ok(())
    } else {
        Err(LabError::NoRoutingDaemons)
    }
}

/// The two routers of one lab.
#[derive(Debug)]
pub(crate) struct Routers {
    pub(crate) lab: LabName,
    pub(crate) routing: Routing,
    pub(crate) hosts: Vec<HostLayout>,
}

impl Routers {
    /// Creates the routers, with a port on the switch for each host.
    pub(crate) fn create(&self) -> Result<()> {
        let line = |host: &HostLayout| {
            let uplink = host.uplink.as_ref()?;
            let link = format!(
                "{} {} {} {}",
                host.name, uplink.router, uplink.gateway, uplink.gateway6
            );
            Some(if host.role == Role::ControlPlane {
                format!("{link} {} {}", host.address, host.address6)
            } else {
                link
            })
        };
        let hosts: Vec<_> = self.hosts.iter().filter_map(line).collect();
        let mut bash = Command::new("bash");
        bash.args(["-c", ROUTERS, "lab-routers", &netns_prefix(&self.lab)])
            .arg(state_dir(&self.lab))
            .arg(observer_of(&self.lab).address.to_string())
            .env("CONFIG", self.routing.adapt(ROUTER))
            .env("HOSTS", hosts.join("\n"));
        start_daemons(bash, "the routers")
    }

    /// Starts the routing daemon of a control-plane host, and waits for its sessions. `bash` is a command that runs inside the host.
    pub(crate) fn connect(&self, host: &HostLayout, mut bash: Command) -> Result<()> {
        let (Role::ControlPlane, Some(uplink)) = (host.role, &host.uplink) else {
            return Ok(());
        };
        let (daemon, config) = if self.routing.bird_hosts.contains(&host.name) {
            ("bird", BIRD)
        } else {
            ("frr", FRR)
        };
        let config = self
            .routing
            .adapt(config)
            .replace("10.77.11.11", &host.address.to_string())
            .replace("10.77.11.1 ", &format!("{} ", uplink.gateway))
            .replace("fd77:b::1", &uplink.gateway6.to_string());
        // Without BFD, the sessions of the previous boot may still appear to be established.
        self.birdc(uplink, &format!("restart \"{}_*\"", host.name))?;
        bash.args(["-c", HOST, "lab-routing", daemon, &config]);
        start_daemons(bash, &host.name)?;
        let what = format!("{} has its BGP sessions", host.name);
        deadline::until(&what, SESSIONS, || {
            thread::sleep(POLL_INTERVAL);
            let bgp = self.birdc(uplink, "show protocols")?;
            let bfd = self.birdc(uplink, "show bfd sessions")?;
            let up = [host.name.as_str(), "core"].iter().all(|link| {
                both_families(&bgp, &format!("{link}_"), "Established")
                    && (self.routing.without_bfd
                        || both_families(&bfd, &format!(" {link} "), " Up "))
            });
            Ok(up.then_some(()))
        })
    }

    fn birdc(&self, uplink: &Uplink, command: &str) -> Result<String> {
        let socket = state_dir(&self.lab).join(format!("r{}.ctl", uplink.router));
        tool::run(BIRDC, &["-s", &socket.to_string_lossy(), command])
    }
}

/// Whether birdc lists the IPv4 and the IPv6 session of a link in this state.
fn both_families(listing: &str, link: &str, state: &str) -> bool {
    let sessions = listing
        .lines()
        .filter(|line| line.contains(link) && line.contains(state));
    sessions.count() >= 2
}

fn start_daemons(mut bash: Command, host: &str) -> Result<()> {
    // The daemons outlive this process and must not inherit its locks or pipes.
    detach(&mut bash, None);
    tool::run_script(bash, |output| LabError::Boot {
        host: host.to_owned(),
        output,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_shows_the_configurations_that_lab_hosts_run() {
        let page = include_str!("../../../docs/operating/routed.md");
        for config in [FRR, BIRD] {
            assert!(page.contains(&format!("```text\n{config}```")), "{config}");
        }
    }

    #[test]
    fn bfd_can_be_turned_off_in_every_configuration() {
        let routing = Routing {
            without_bfd: true,
            ..Routing::default()
        };
        for config in [FRR, BIRD, ROUTER] {
            assert_ne!(routing.adapt(config), config);
            assert_eq!(Routing::default().adapt(config), config);
        }
    }
}
