//! Runs a thread of the test inside a lab host's network namespace.

use std::fs::File;
use std::os::fd::AsFd;

use anyhow::Context;
use khactl_lab::LabHost;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The network namespace of a running host.
#[derive(Debug)]
pub struct HostNetwork {
    namespace: File,
}

impl HostNetwork {
    pub fn of(host: &LabHost) -> anyhow::Result<Self> {
        // `/proc/PID/root`, of the host's first process.
        let path = host.root_dir()?.with_file_name("ns").join("net");
        let namespace =
            File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        Ok(Self { namespace })
    }

    /// The namespace of a process, such as one in a Pod.
    pub(crate) fn of_process(pid: u32) -> std::io::Result<Self> {
        File::open(format!("/proc/{pid}/ns/net")).map(|namespace| Self { namespace })
    }

    /// Moves the calling thread into the namespace permanently.
    pub fn enter(&self) -> anyhow::Result<()> {
        move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .context("cannot look from inside a lab host")
    }
}
