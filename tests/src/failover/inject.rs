//! Injects and undoes each fault on lab hosts.

use std::net::IpAddr;

use khactl_lab::measure::now_us;
use khactl_lab::{Cut, LabError, Signal, VIP};

use super::fault::Fault;
use crate::cluster::Cluster;
use crate::running::Running;
use crate::{SOON, until};

/// khad comes first, so that it cannot react to khavip's death.
const BOTH: [&str; 2] = ["khad", "khavip"];
const APISERVER: &str = "kube-apiserver";

/// Two for each core of the machine that CI has.
const BUSY_LOOPS: usize = 4;

/// An injected fault that must still be undone.
#[derive(Debug)]
#[must_use = "a fault that is not undone affects the next trial too"]
pub struct InjectedFault {
    fault: Fault,
    host: String,
    /// The time just before the injection, in microseconds since boot.
    at_us: u64,
    /// The PIDs of the host's khavip before the fault.
    khavip: Option<Vec<u32>>,
    /// When another voter that died too could grant the lease again, in microseconds since boot; none if none died.
    voter_back_us: Option<u64>,
    /// Busy loops that run until the fault is undone.
    load: Vec<Running>,
}

impl InjectedFault {
    /// The time just before the injection, in microseconds since boot.
    pub fn at_us(&self) -> u64 {
        self.at_us
    }

    /// When another voter that died too could grant the lease again, in microseconds since boot; none if none died.
    pub(super) fn voter_back_us(&self) -> Option<u64> {
        self.voter_back_us
    }
}

impl Cluster {
    /// Injects a fault on a host.
    #[track_caller]
    pub fn inject(&self, fault: Fault, host: &str) -> InjectedFault {
        let victim = self.host(host);
        let others: Vec<String> = self
            .names()
            .into_iter()
            .filter(|other| other != host)
            .collect();
        let from: Vec<_> = others.iter().map(|other| Cut::new(host, other)).collect();
        let to: Vec<_> = others.iter().map(|other| Cut::new(other, host)).collect();
        let both_ways: Vec<_> = from.iter().chain(&to).cloned().collect();
        let load = if fault == Fault::Transferred {
            self.busy_loops()
        } else {
            Vec::new()
        };
        let khavip = self.component_pids(host).remove("khavip");
        let voter = (fault == Fault::VoterRestarted).then(|| self.khavip_of(&others[0]));
        let at_us = now_us();
        match fault {
            Fault::KhadKilled => self.kill_agent(host),
            Fault::KhavipKilled => self.signal_all(host, &["khavip"], Signal::KILL),
            Fault::BothKilled => self.signal_all(host, &BOTH, Signal::KILL),
            Fault::BothStopped => self.signal_all(host, &BOTH, Signal::STOP),
            Fault::ApiserverKilled => self.signal_all(host, &[APISERVER], Signal::KILL),
            Fault::ApiserverHung => self.signal_all(host, &[APISERVER], Signal::STOP),
            Fault::KhavipEnded => self.signal_all(host, &["khavip"], Signal::TERM),
            Fault::Transferred => {
                self.khactl(host, &["vip", "transfer", &others[0]]).ok();
            }
            Fault::CutOff => or_panic(self.lab().cut_each(&both_ways)),
            Fault::ReceivingOnly => or_panic(self.lab().cut_each(&from)),
            Fault::SendingOnly => or_panic(self.lab().cut_each(&to)),
            Fault::AddressDeleted => or_panic(victim.remove_address(IpAddr::V4(VIP))),
            Fault::HostLost => or_panic(victim.kill()),
            Fault::HostShutDown => or_panic(victim.stop(SOON)),
            Fault::VoterRestarted => {
                or_panic(self.lab().cut_each(&both_ways));
                self.signal_all(&others[0], &["khavip"], Signal::KILL);
            }
        }
        let voter_back_us = voter.map(|before| self.await_other_khavip(&others[0], before));
        InjectedFault {
            fault,
            host: host.to_owned(),
            at_us,
            khavip,
            voter_back_us,
            load,
        }
    }

    /// Undoes a fault, unless the cluster recovers from it by itself.
    #[track_caller]
    pub fn undo(&self, injected: InjectedFault) {
        let host = &injected.host;
        match injected.fault {
            Fault::KhadKilled => self.start_agent(host),
            Fault::BothKilled => {
                until(&format!("khad of {host} is gone"), SOON, || {
                    self.host(host)
                        .processes_named("khad")
                        .is_empty()
                        .then_some(())
                });
                self.start_agent(host);
            }
            Fault::BothStopped => self.signal_all(host, &BOTH, Signal::CONT),
            // The agent may have replaced the process by now, leaving nothing to resume.
            Fault::ApiserverHung => drop(self.host(host).signal(APISERVER, Signal::CONT)),
            Fault::CutOff | Fault::ReceivingOnly | Fault::SendingOnly | Fault::VoterRestarted => {
                or_panic(self.lab().heal_all());
            }
            Fault::HostLost | Fault::HostShutDown => or_panic(self.host(host).start()),
            // khavip drains short requests before it exits, and appears healthy until then.
            Fault::KhavipEnded => until(&format!("{host} has another khavip"), SOON, || {
                let now = self.component_pids(host).remove("khavip");
                (now.is_some() && now != injected.khavip).then_some(())
            }),
            Fault::KhavipKilled
            | Fault::Transferred
            | Fault::ApiserverKilled
            | Fault::AddressDeleted => {}
        }
        for busy in injected.load {
            busy.kill();
        }
    }

    /// The PID, in the host's namespace, of the khavip that answers on the host's socket.
    #[track_caller]
    fn khavip_of(&self, host: &str) -> u32 {
        until(&format!("khavip of {host} answers"), SOON, || {
            Some(self.vip_status(host)?.pid)
        })
    }

    /// Waits until a new khavip could grant the lease. Returns that time, in microseconds since boot.
    #[track_caller]
    fn await_other_khavip(&self, host: &str, before: u32) -> u64 {
        until(
            &format!("another khavip of {host} takes part"),
            SOON,
            || {
                let status = self.vip_status(host)?;
                (status.pid != before && status.lease?.ready).then(now_us)
            },
        )
    }

    /// Starts more busy loops than the machine has cores.
    #[track_caller]
    fn busy_loops(&self) -> Vec<Running> {
        (0..BUSY_LOOPS)
            .map(|_| self.start("client", "sh", &["-c", "while :; do :; done"]))
            .collect()
    }

    #[track_caller]
    fn signal_all(&self, host: &str, binaries: &[&str], signal: Signal) {
        let found = self.host(host).signal_each(binaries, signal);
        assert!(
            found >= binaries.len(),
            "{host} does not run all of {binaries:?}"
        );
    }
}

#[track_caller]
fn or_panic(result: Result<(), LabError>) {
    if let Err(error) = result {
        panic!("{error}");
    }
}
