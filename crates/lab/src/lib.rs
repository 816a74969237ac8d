//! Lab hosts: a switch and N hosts in namespaces on one machine, for `khactl lab`, the tests
//! and the benchmarks.
//!
//! A lab host has its own network, mounts, host name and processes, its own `/etc`, and its own
//! `/etc/khactl`, `/var/lib/khactl`, `/run/khactl` (a tmpfs) and `/var/log/khactl` at the fixed paths, so
//! that the real binaries run in it unchanged. Killing it is a power cut: the port goes down first,
//! every process dies, the tmpfs and the addresses are gone, the disk stays.
//!
//! ```text
//!            kh-<lab>-sw: bridge br0, nftables table `part` with the cuts
//!              |            |            |             |
//!         kh-<lab>-cp1   …-cp2        …-cp3        …-client
//!         10.77.0.11      .12          .13          .200
//!         fd77::b         ::c          ::d          ::c8
//! ```
//!
//! Workers `w1`, `w2`, … start at 10.77.0.151. With [`LabOptions::node_binaries`], workers and control-plane hosts can
//! join a cluster with kubeadm. Nodes `n1`, `n2`, … start at 10.77.0.111. With [`LabOptions::node_bundle`], they and the control-plane
//! hosts run `khanode`. With [`LabOptions::routing`], each host is on a subnet of its own, behind one of two routers.
//!
//! A lab never changes the machine's own network, `/etc` or khactl's directories. It leaves
//! three empty mount points there (`/var/lib/khactl`, `/var/log/khactl`, `/run/khactl`) and
//! `/opt/khactl`, which a package would make too.
//!
//! Everything is synchronous and needs root. A [`Lab`] takes itself down when it is dropped unless
//! it was kept; what a killed test left behind is swept by the next [`Lab::up`].

mod binaries;
mod cgroup;
mod deadline;
mod directories;
mod error;
mod host;
mod impair;
mod init;
mod lab;
mod layout;
mod limits;
pub mod measure;
mod name;
mod node;
pub mod oracle;
mod processes;
mod routed;
mod state;
mod switch;
mod tool;

pub use binaries::{BINARIES_DIR, BUNDLES_DIR};
pub use error::{LabError, Result};
pub use host::{LabHost, Power, START_AGENT};
pub use impair::{Fault, Impairment};
pub use lab::{Lab, LabOptions};
pub use layout::{CLIENT, HostLayout, Role, Uplink, VIP, VIP6};
pub use limits::{HOSTS_MAX, WORKERS_MAX};
pub use name::LabName;
pub use node::{ADDONS, BUSYBOX_IMAGE, CONTROL_PLANE_ROLE, NodeBinaries};
pub use processes::Process;
pub use routed::Routing;
pub use rustix::process::Signal;
pub use state::{HostStatus, LabStatus};
pub use switch::Cut;
