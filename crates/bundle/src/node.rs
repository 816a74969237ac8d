//! The layout of a node bundle. It is a flat bundle with an ordinary [`Manifest`], whose `etcd` is empty.

use crate::{BinaryEntry, Manifest};

/// The kubelet and the container runtime.
pub const BINARIES: [&str; 5] = [
    "kubelet",
    "containerd",
    "containerd-shim-runc-v2",
    "ctr",
    "runc",
];
/// The CNI plug-ins.
pub const CNI_PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];
/// Begins the name of an archive for `ctr images import`. The entry's `version` is the image's reference.
pub const IMAGE_PREFIX: &str = "image-";
/// The archive of the sandbox image, if the bundle has one.
pub const PAUSE_IMAGE: &str = "image-pause.tar";

impl Manifest {
    pub fn is_for_nodes(&self) -> bool {
        self.etcd.is_empty() && self.programs.contains_key("kubelet")
    }

    /// The image archives of a node bundle.
    pub fn images(&self) -> impl Iterator<Item = &BinaryEntry> {
        self.programs
            .iter()
            .filter(|(name, _)| name.starts_with(IMAGE_PREFIX))
            .map(|(_, entry)| entry)
    }
}
