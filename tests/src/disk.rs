//! A small disk below a host's data directory, which a test fills up.

use crate::cluster::Cluster;

/// The path of the disk image inside the host.
const IMAGE: &str = "/var/log/khactl/disk.img";
/// The file that fills the disk.
const FILLER: &str = "/var/lib/khactl/filler";

/// A separate ext4 file system at a host's `/var/lib/khactl`. The mount does not survive a power cut.
#[derive(Debug)]
pub struct SmallDisk<'a> {
    cluster: &'a Cluster,
    host: String,
}

impl<'a> SmallDisk<'a> {
    /// Mounts a disk of this size on the data directory of an idle host, and restarts its agent.
    #[track_caller]
    pub fn put_under(cluster: &'a Cluster, host: &str, mebibytes: u64) -> Self {
        cluster.kill_agent(host);
        let script = format!(
            "set -e; rm -rf /var/lib/khactl/*; truncate -s {mebibytes}M {IMAGE}; \
             mkfs.ext4 -q -F -m 0 {IMAGE}; mount -o loop {IMAGE} /var/lib/khactl; \
             chmod 711 /var/lib/khactl"
        );
        cluster.run(host, "sh", &["-c", &script]).ok();
        cluster.start_agent(host);
        Self {
            cluster,
            host: host.to_owned(),
        }
    }

    /// Fills the disk until only `left_kib` are free.
    #[track_caller]
    pub fn fill(&self, left_kib: u64) {
        let script = format!(
            "set -e; free=$(df --output=avail -k /var/lib/khactl | tail -1); \
             fallocate -l $(( (free - {left_kib}) * 1024 )) {FILLER}"
        );
        self.cluster.run(&self.host, "sh", &["-c", &script]).ok();
    }

    /// Frees the space again.
    #[track_caller]
    pub fn empty(&self) {
        self.cluster.run(&self.host, "rm", &[FILLER]).ok();
    }
}
