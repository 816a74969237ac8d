//! A BMC simulator that switches one lab node. tests/bmc/simulator.py describes its files.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::process::Command;

use anyhow::{Result, bail};
use khactl_lab::LabHost;
use tempfile::TempDir;

use crate::{Cluster, Running, SOON, binaries_dir, repository, until};

/// It listens on the client's address, so no fault of its node affects it. Dropping it stops it.
#[derive(Debug)]
pub struct Bmc {
    _simulator: Running,
    directory: TempDir,
    pub(super) node: String,
    /// The node's file for `khactl-fence-agent`.
    pub(super) options: String,
}

impl Bmc {
    pub(super) fn start(
        cluster: &Cluster,
        node: &LabHost,
        protocol: &str,
        port: u16,
    ) -> Result<Self> {
        let (directory, client) = (tempfile::tempdir()?, cluster.lab().client());
        let netns = |host: &LabHost| format!("/run/netns/{}", host.layout().netns);
        // A power cut deletes the namespace after the last process has exited.
        symlink(netns(node), directory.path().join("power"))?;
        fs::write(directory.path().join("requests"), "")?;
        let boot = format!(
            "exec '{}' lab start {} --name {}",
            binaries_dir().join("khactl").display(),
            node.name(),
            cluster.lab().name().as_str()
        );
        fs::write(directory.path().join("boot"), boot)?;
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", netns(client)))
            .arg(repository().join("scripts/harness/bmc"))
            .args([protocol, &client.address().to_string(), &port.to_string()])
            .arg(directory.path())
            .arg(binaries_dir().join("khactl"))
            .args(["lab", "kill", node.name(), "--name"])
            .arg(cluster.lab().name().as_str());
        let mut simulator = Running::start("scripts/harness/bmc", command);
        let options = directory.path().join("options");
        until("the BMC listens", SOON, || {
            (options.exists() || simulator.has_exited()).then_some(())
        });
        if simulator.has_exited() {
            bail!("{}", simulator.wait(SOON));
        }
        Ok(Self {
            _simulator: simulator,
            options: fs::read_to_string(options)?,
            node: node.name().to_owned(),
            directory,
        })
    }

    /// The random part of its password, which every kind of quoting leaves as it is.
    pub fn secret(&self) -> &str {
        let (_, rest) = self.options.split_once('\\').expect("a password");
        rest.split('=').next().unwrap_or_default()
    }

    /// All requests to change the power, oldest first.
    pub fn requests(&self) -> io::Result<Vec<String>> {
        let text = fs::read_to_string(self.directory.path().join("requests"))?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    /// A stuck BMC acknowledges a request, and leaves the power as it is.
    pub fn set_stuck(&self, is_stuck: bool) -> io::Result<()> {
        let flag = self.directory.path().join("stuck");
        if is_stuck {
            fs::write(flag, "")
        } else {
            fs::remove_file(flag)
        }
    }
}
