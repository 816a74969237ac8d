//! The leader's view of the cluster, which operations build on: membership of Raft, etcd and the VIP lease, and etcd's health.

pub mod agreement;
pub(crate) mod alarms;
pub(crate) mod comparison;
pub(crate) mod cx;
pub(crate) mod etcd_members;
pub(crate) mod feature_level;
pub(crate) mod membership;
pub mod periodic_comparison;
pub(crate) mod step;
pub(crate) mod witness;
