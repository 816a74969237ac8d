//! Automatic fencing with the real fence agents. The end-to-end tests, `make chaos` and `make bench-nodes` share it.

mod bmc;
mod writer;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use khactl_lab::Power;
use khactl_sys::clock::boottime;

pub use bmc::Bmc;
pub use writer::{Instance, StatefulWriter};

use crate::{Cluster, repository};

/// The packaged script, inside the members.
const AGENT: &str = "/etc/khactl/khactl-fence-agent";

/// How a node stops answering.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeLoss {
    PowerCut,
    /// Its Pods keep running.
    Partition,
    /// As a suspended virtual machine: its kernel does not answer either, and its Pods can continue at any time.
    Pause,
}

impl NodeLoss {
    pub const ALL: [Self; 3] = [Self::PowerCut, Self::Partition, Self::Pause];

    pub fn inflict(self, cluster: &Cluster, node: &str) -> Result<()> {
        cluster.step(&format!("  {node}: {self:?}"));
        match self {
            Self::PowerCut => cluster.lab().kill(node)?,
            Self::Partition => cluster.lab().cut(node)?,
            Self::Pause => {
                cluster.lab().pause(node)?;
                cluster.lab().cut(node)?;
            }
        }
        Ok(())
    }
}

/// A BMC for each node of a lab.
#[derive(Debug)]
pub struct Fencing<'a> {
    cluster: &'a Cluster,
    bmcs: Vec<Bmc>,
}

impl<'a> Fencing<'a> {
    /// Starts the BMCs, which use IPMI and Redfish in turn, and configures the members.
    pub fn start(cluster: &'a Cluster) -> Result<Self> {
        let nodes = cluster.lab().nodes().iter();
        let protocols = ["ipmi", "redfish"].into_iter().cycle();
        let bmcs = nodes
            .zip(protocols.zip(6230..6330))
            .map(|(node, (protocol, port))| Bmc::start(cluster, node, protocol, port))
            .collect::<Result<_>>()?;
        let fencing = Self { cluster, bmcs };
        fencing.configure("")?;
        Ok(fencing)
    }

    /// The field of `spec.nodes`, in flow style.
    pub fn field(timeout: Duration) -> String {
        format!(
            "fencing: {{command: [{AGENT}, 'off'], checkCommand: [{AGENT}, check], startupGrace: 1m, timeoutSeconds: {}}}",
            timeout.as_secs()
        )
    }

    /// Installs the script and each BMC's options on every member. `overrides` are further lines for each node's file.
    pub fn configure(&self, overrides: &str) -> Result<()> {
        let script = fs::read_to_string(repository().join("packaging/fence-agent"))?;
        for member in self.cluster.lab().hosts() {
            let etc = member.etc_dir();
            // A command that is running keeps its file.
            let install = |name: &str, text: &str, mode: u32| {
                let new = etc.join("fencing.new");
                fs::write(&new, text)?;
                fs::set_permissions(&new, Permissions::from_mode(mode))?;
                fs::rename(&new, etc.join(name))
            };
            fs::create_dir_all(etc.join("fencing"))?;
            install("khactl-fence-agent", &script, 0o755)?;
            for bmc in &self.bmcs {
                let name = format!("fencing/{}.conf", bmc.node);
                install(&name, &format!("{}{overrides}", bmc.options), 0o600)?;
            }
        }
        Ok(())
    }

    #[track_caller]
    pub fn bmc(&self, node: &str) -> &Bmc {
        let found = self.bmcs.iter().find(|bmc| bmc.node == node);
        found.expect("a node of the lab")
    }

    /// Loses the writer's node, waits until it is fenced, and boots it again. Returns the time until the Pod wrote on another
    /// node or, if the lab has no other, until the node was fenced.
    pub fn survive(&self, writer: &StatefulWriter<'_>, loss: NodeLoss) -> Result<Duration> {
        let old = writer.await_write()?;
        let began = boottime();
        loss.inflict(self.cluster, &old.node)?;
        if self.bmcs.len() > 1 {
            writer.await_replacement(&old)?;
        } else {
            self.cluster.await_fenced(&old.node);
        }
        let took = boottime().saturating_sub(began);
        self.cluster.step(&format!(
            "  {loss:?}: the Pod left {} after {took:.1?}",
            old.node
        ));
        self.check_switched_off(&old.node)?;
        writer.boot_fenced_node(&old)?;
        Ok(took)
    }

    /// Fails unless this node is off, every other is on, and no BMC was asked for anything but a power-off.
    pub fn check_switched_off(&self, node: &str) -> Result<()> {
        for bmc in &self.bmcs {
            let (name, power) = (&bmc.node, self.cluster.host(&bmc.node).power());
            ensure!(
                (power == Power::Off) == (name == node),
                "{name} is {power:?}"
            );
            let requests = bmc.requests().context("the BMC's requests")?;
            ensure!(
                requests.iter().all(|request| request == "off"),
                "the BMC of {name} got {requests:?}"
            );
        }
        Ok(())
    }
}

impl Cluster {
    #[track_caller]
    pub fn await_fenced(&self, node: &str) {
        self.await_node(node, "is fenced", |found| found.state == "fenced");
    }
}
