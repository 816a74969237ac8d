//! keepalived's side: its daemons, and haproxy and the watcher where a configuration needs them, on the hosts
//! of a khactl cluster whose apiservers they serve.
//!
//! The cluster's own khavip keeps running, because khad needs it, and idles: no client asks its VIP meanwhile.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Stdio;

use anyhow::{Context, bail, ensure};
use khactl_lab::{LabHost, Signal};
use khactl_tests::{Cluster, LONG, SOON, until};

use crate::contender::Contender;
use crate::fault::Fault;
use crate::khactl::whole;
use crate::recipe::{self, Instance, RUN_DIR};
use crate::side::Side;
use crate::{watcher, wires};

/// The host of the highest priority.
const MASTER: &str = "cp1";

/// What is started on a host, by the names of their processes.
const PROGRAMS: [&str; 3] = ["keepalived", "haproxy", watcher::NAME];

/// The running daemons. Dropping them kills them.
#[derive(Debug)]
pub(crate) struct Keepalived<'a> {
    cluster: &'a Cluster,
    contenders: Vec<Contender>,
}

impl<'a> Keepalived<'a> {
    /// Starts what these contenders need on every host.
    pub(crate) fn up(cluster: &'a Cluster, contenders: &[Contender]) -> anyhow::Result<Self> {
        let side = Self {
            cluster,
            contenders: contenders.to_vec(),
        };
        for instance in side.instances() {
            side.prepare(instance)?;
        }
        for instance in side.instances() {
            side.start_daemons(instance)?;
        }
        Ok(side)
    }

    fn instances(&self) -> Vec<Instance> {
        (0..)
            .zip(self.cluster.lab().hosts())
            .map(|(number, host)| Instance {
                number,
                address: host.address(),
            })
            .collect()
    }

    fn instance_of(&self, host: &str) -> anyhow::Result<Instance> {
        let address = self.cluster.host(host).address();
        self.instances()
            .into_iter()
            .find(|instance| instance.address == address)
            .with_context(|| format!("{host} has no place"))
    }

    fn host_at(&self, instance: Instance) -> &LabHost {
        &self.cluster.lab().hosts()[usize::from(instance.number)]
    }

    /// Sets up everything except keepalived, so that its first check passes.
    fn prepare(&self, instance: Instance) -> anyhow::Result<()> {
        let host = self.host_at(instance);
        let addresses: Vec<Ipv4Addr> = self
            .instances()
            .iter()
            .map(|instance| instance.address)
            .collect();
        write(
            host,
            "redirection.nft",
            &recipe::redirection(instance.address),
        )?;
        write(host, "haproxy.cfg", &recipe::haproxy(&addresses))?;
        for contender in &self.contenders {
            let name = format!("{}.conf", contender.word());
            write(host, &name, &recipe::keepalived(*contender, instance))?;
        }
        shell(
            host,
            &format!("mkdir -p {RUN_DIR}; nft -f /etc/khactl/bench-redirection.nft"),
        )?;
        if self.contenders.contains(&Contender::KeepalivedHaproxy) {
            shell(
                host,
                &detached("proxy", "haproxy -db -f /etc/khactl/bench-haproxy.cfg"),
            )?;
        }
        if self.contenders.contains(&Contender::KeepalivedFastest) {
            let line = watcher::command_line(instance.address)?;
            shell(host, &detached("watcher", &line))?;
        }
        Ok(())
    }

    fn start_daemons(&self, instance: Instance) -> anyhow::Result<()> {
        for contender in &self.contenders {
            let word = contender.word();
            // Only VRRP, without keepalived's load balancer.
            let line = format!(
                "keepalived --dont-fork --vrrp --log-console --use-file /etc/khactl/bench-{word}.conf \
                 --pid {RUN_DIR}/{word}.pid --vrrp_pid {RUN_DIR}/{word}-vrrp.pid"
            );
            shell(self.host_at(instance), &detached(word, &line))?;
        }
        Ok(())
    }

    fn signal(&self, host: &str, signal: Signal) -> anyhow::Result<()> {
        ensure!(
            self.cluster.host(host).signal("keepalived", signal) > 0,
            "{host} runs no keepalived: see {}",
            self.cluster.host(host).log_dir().display()
        );
        Ok(())
    }

    fn signal_apiserver(&self, host: &str, signal: Signal) -> anyhow::Result<()> {
        ensure!(
            self.cluster.host(host).signal("kube-apiserver", signal) > 0,
            "{host} runs no kube-apiserver"
        );
        Ok(())
    }

    fn await_gone(&self, host: &str, binaries: &[&str]) {
        let host = self.cluster.host(host);
        until(
            &format!("{binaries:?} of {} ended", host.name()),
            SOON,
            || {
                binaries
                    .iter()
                    .all(|binary| host.processes_named(binary).is_empty())
                    .then_some(())
            },
        );
    }
}

fn write(host: &LabHost, name: &str, text: &str) -> anyhow::Result<()> {
    let path = host.etc_dir().join(format!("bench-{name}"));
    std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn shell(host: &LabHost, script: &str) -> anyhow::Result<()> {
    let status = host
        .exec("sh")?
        .args(["-c", script])
        .stdin(Stdio::null())
        .status()
        .with_context(|| format!("cannot run sh on {}", host.name()))?;
    ensure!(status.success(), "on {}: {script}: {status}", host.name());
    Ok(())
}

/// A command line that outlives the shell and has its own log.
fn detached(name: &str, line: &str) -> String {
    format!("setsid {line} </dev/null >>/var/log/khactl/bench-{name}.log 2>&1 &")
}

impl Side for Keepalived<'_> {
    fn contenders(&self) -> &[Contender] {
        &self.contenders
    }

    fn settled(&self) -> Option<String> {
        whole(self.cluster)?;
        for host in self.cluster.lab().hosts() {
            let addresses = host.addresses().ok()?;
            let as_wanted = self.contenders.iter().all(|contender| {
                addresses.contains(&IpAddr::V4(contender.vip())) == (host.name() == MASTER)
            });
            if !as_wanted {
                return None;
            }
        }
        Some(MASTER.to_owned())
    }

    fn inject(&mut self, fault: Fault, holder: &str) -> anyhow::Result<()> {
        let host = self.cluster.host(holder);
        match fault {
            Fault::CutOff | Fault::HearsNothing | Fault::SaysNothing => {
                wires::cut(self.cluster, fault, holder)
            }
            Fault::Stopped => self.signal(holder, Signal::STOP),
            Fault::Killed => {
                // Both processes must die together, because the child cleans up if it sees its parent die.
                self.signal(holder, Signal::STOP)?;
                self.signal(holder, Signal::KILL)
            }
            Fault::OrderlyStop => self.signal(holder, Signal::TERM),
            Fault::AddressDeleted => {
                let removals: Vec<_> = self
                    .contenders
                    .iter()
                    .map(|contender| format!("ip addr del {}/24 dev eth0", contender.vip()))
                    .collect();
                shell(host, &removals.join(" && "))
            }
            Fault::ApiserverHung => self.signal_apiserver(holder, Signal::STOP),
            Fault::ApiserverKilled => {
                // Pause khad to keep the API server down, as under a supervisor that is slower than keepalived.
                host.signal("khad", Signal::STOP);
                self.signal_apiserver(holder, Signal::KILL)
            }
            Fault::HostLost => Ok(self.cluster.lab().kill(holder)?),
            Fault::KhadKilled
            | Fault::KhavipKilled
            | Fault::VoterRestarted
            | Fault::Transfer
            | Fault::TransferUnderLoad
            | Fault::ApiserverKilledLoopback => {
                bail!("{} is none of keepalived's faults", fault.name())
            }
        }
    }

    fn undo(&mut self, fault: Fault, holder: &str) -> anyhow::Result<()> {
        let lab = self.cluster.lab();
        match fault {
            Fault::CutOff | Fault::HearsNothing | Fault::SaysNothing => Ok(lab.heal(holder)?),
            Fault::Stopped => self.signal(holder, Signal::CONT),
            // A restart restores the address, however keepalived reacted to its deletion.
            Fault::AddressDeleted => {
                self.signal(holder, Signal::TERM)?;
                self.await_gone(holder, &["keepalived"]);
                self.start_daemons(self.instance_of(holder)?)
            }
            // khad may have replaced the process by now, leaving nothing to resume.
            Fault::ApiserverHung => {
                lab.host(holder)?.signal("kube-apiserver", Signal::CONT);
                Ok(())
            }
            Fault::Killed | Fault::OrderlyStop => {
                self.await_gone(holder, &["keepalived"]);
                self.start_daemons(self.instance_of(holder)?)
            }
            Fault::ApiserverKilled => {
                lab.host(holder)?.signal("khad", Signal::CONT);
                Ok(())
            }
            Fault::HostLost => {
                lab.start(holder)?;
                until(&format!("the apiserver of {holder} is ready"), LONG, || {
                    whole(self.cluster)
                });
                let instance = self.instance_of(holder)?;
                self.prepare(instance)?;
                self.start_daemons(instance)
            }
            Fault::KhadKilled
            | Fault::KhavipKilled
            | Fault::VoterRestarted
            | Fault::Transfer
            | Fault::TransferUnderLoad
            | Fault::ApiserverKilledLoopback => Ok(()),
        }
    }
}

impl Drop for Keepalived<'_> {
    fn drop(&mut self) {
        // Failures are harmless, because leftovers disappear with the lab.
        for host in self.cluster.lab().hosts() {
            for binary in PROGRAMS {
                host.signal(binary, Signal::CONT);
                host.signal(binary, Signal::KILL);
            }
            let remove = self
                .contenders
                .iter()
                .map(|contender| format!("ip addr del {}/24 dev eth0", contender.vip()));
            let script: Vec<_> = remove
                .chain(["nft delete table ip bench".to_owned()])
                .collect();
            let _ = shell(host, &format!("({}) 2>/dev/null; true", script.join("; ")));
        }
    }
}
