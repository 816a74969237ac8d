//! Pure decisions: (spec, cluster state, host facts, now) -> effects, status and the next
//! wake-up. One file per component; never reads a clock, a file or the network, and keeps no
//! state of its own.
//!
//! [`plan_host`] plans the work of one host, and [`plan_cluster`] that of the leader. Both are level-triggered: they compare the
//! observed state with the desired state, so a lost or repeated effect is harmless.

pub mod addresses;
pub mod agreement;
pub mod alerts;
pub mod argument_files;
pub mod backup;
pub mod copies;
pub mod effect;
pub mod encryption;
pub mod endpoints;
pub mod etcd_timing;
pub mod events;
pub mod features;
pub mod keys;
pub mod kubeadm;
pub mod overrides;
pub mod redact;
pub mod spec_files;
pub mod upgrade;

mod alarms;
mod apiserver;
mod audit;
mod cause;
mod cluster_cx;
mod comparison;
mod component;
mod controller_manager;
mod cx;
mod digest;
mod etcd;
mod etcd_members;
mod flags;
mod host_plan;
mod khavip;
mod leader;
mod lease_profile;
mod membership;
pub mod operation;
mod pki;
mod placement;
pub mod preflight;
mod probing;
pub mod problem;
mod process;
mod registry;
mod scheduler;
mod spec_change;
mod step;
pub mod takeover;
mod version;

pub use cause::{probable_cause, taken_address};
pub use cluster_cx::{ClusterCx, REPORT_FRESH_MS, RaftFacts};
pub use component::{Component, Plan, Status};
pub use cx::{Cx, Paths};
pub use digest::{digest, vip_config_digest, sha256_hex};
pub use etcd::damage::{ROLLED_BACK, blames_data, startup_hash};
pub use etcd::quota_bytes as etcd_quota_bytes;
pub use host_plan::{HostPlan, plan_host};
pub use khavip::{Silence, confirm_readiness, plan_khavip, vip_config};
pub use leader::plan_cluster;
pub use lease_profile::{Delay, LEASE_PEER_TIMEOUT_MS, majority_round_trip};
pub use membership::{LEASE_S_MS, Verdict, fence_majority, check_removal};
pub use pki::{CertificateFiles, Watched, is_superseded, renewal_s, watched};
pub use placement::{Move, PlacementCx, FitnessHistory, place};
pub use probing::{ProbeKind, Probing};
pub use process::crash_of;
pub use registry::components;
pub use spec_change::{
    ChangeRefusal, SpecChange, changes_arguments, encryption_differs, refuse_two_leaders,
    refuse_weights_of_unknown_hosts, restarted_components, spec_changes, storage_flag_changed,
    with_arguments_of,
};
