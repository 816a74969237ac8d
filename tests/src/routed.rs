//! Clusters whose hosts are on separate subnets.

use khactl_lab::{LabOptions, Routing};

use crate::{Cluster, binaries};

impl Cluster {
    /// Boots `hosts` hosts behind two routers; their agents are idle.
    #[track_caller]
    pub fn boot_routed(name: &str, hosts: usize, routing: Routing) -> Self {
        let options = LabOptions {
            hosts,
            routing: Some(routing),
            binaries_dir: Some(binaries::binaries_dir()),
            ..LabOptions::default()
        };
        Self::boot_lab(name, &binaries::bundle(), options)
    }
}
