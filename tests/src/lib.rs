//! The harness of the end-to-end tests: a whole cluster on lab hosts, driven and checked from outside.
//!
//! The tests treat the binaries as black boxes. They run `khactl` and `kubectl` as an operator would, and inspect addresses, processes
//! and files. They wait for conditions with a deadline. A failing test prints every host's status and logs before its lab is destroyed.

pub mod acting;
mod agent;
mod api;
pub mod availability;
mod backups;
mod binaries;
mod bundle;
mod certificates;
mod cluster;
mod corruption;
mod damage;
mod diagnosis;
mod disk;
mod disturbance;
mod document;
mod etcd_leader;
mod extension;
pub mod failover;
mod fencing;
mod foreign;
pub mod grown;
mod hosts;
mod idle;
mod kube;
mod kubeadm;
mod lease;
mod lease_holders;
mod machine;
mod minio;
mod mirror;
mod network;
mod node_agents;
mod node_faults;
mod nodes;
mod outcome;
mod packages;
mod page;
mod peer;
mod pods;
mod probe;
pub mod process;
mod random;
mod routed;
mod runbook;
mod running;
mod series;
mod service_outage;
mod spec;
mod trace;
mod versions;
mod view;
mod vip_services;
mod wait;
mod watch;
mod writer;

pub use api::{Answer, Api, Credentials, credentials};
pub use availability::pod_clients::get_page;
pub use availability::{Availability, MayFail};
pub use backups::{Share, encryption_configuration, fetched, now_ms};
pub use binaries::{binaries_dir, bundle as built_bundle, bundle_of, bundle_versions};
pub use bundle::BundleCopy;
pub use certificates::check_pki;
pub use cluster::{Cluster, SPEC};
pub use disk::SmallDisk;
pub use disturbance::{Baseline, Disturbance, Effects, Overload};
pub use document::put_into;
pub use extension::Extension;
pub use fencing::{Bmc, Fencing, Instance, NodeLoss, StatefulWriter};
pub use foreign::{FOREIGN_CA, Foreign};
pub use hosts::{Hosts, repository};
pub use idle::IdleClients;
pub use kubeadm::Kubeadm;
pub use lease_holders::Place;
pub use machine::Machine;
pub use minio::Minio;
pub use mirror::Mirror;
pub use network::HostNetwork;
pub use node_agents::{NO_POLICIES, node_bundle_for, node_lab};
pub use node_faults::{NodeFault, WebPod};
pub use nodes::node_binaries;
pub use outcome::{Outcome, Refusal};
pub use packages::Packages;
pub use page::{Block, getting_started, page_blocks};
pub use probe::Probe;
pub use random::Random;
pub use running::Running;
pub use series::Series;
pub use service_outage::Outage;
pub use spec::SpecText;
pub use trace::Trace;
pub use versions::{MixedCluster, Version};
pub use view::{COMPONENTS, is_impairment};
pub use vip_services::{SetOnDrop, VipTraffic, web_pod_at, with_service_ports};
pub use wait::{try_until, until};
pub use watch::{CHECKED, Silence, Watch};
pub use writer::Writer;

use std::time::Duration;

/// The timeout for anything that a healthy cluster does within seconds. It allows for an overloaded machine; only a failing test waits
/// this long.
pub const SOON: Duration = Duration::from_secs(90);

/// For a whole `init` or `join`, or for hosts to come back with all their components.
pub const LONG: Duration = Duration::from_mins(4);

/// How thoroughly the tests run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// `make test` and `make test-e2e`: each capability once.
    Quick,
    /// `make test-all` (KHACTL_ALL): repetitions, and every variation.
    All,
    /// `make soak` (KHACTL_SOAK): many repetitions.
    Soak,
}

/// The tier that is being run.
pub fn tier() -> Tier {
    let set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty() && value != "0");
    if set("KHACTL_SOAK") {
        Tier::Soak
    } else if set("KHACTL_ALL") {
        Tier::All
    } else {
        Tier::Quick
    }
}

/// One of three values, by the tier that is being run.
pub fn by_tier<T>(quick: T, all: T, soak: T) -> T {
    match tier() {
        Tier::Quick => quick,
        Tier::All => all,
        Tier::Soak => soak,
    }
}

/// Whether the longest form of a test is wanted.
pub fn soak() -> bool {
    tier() == Tier::Soak
}
