//! State shared by the higher layers: the agent, the running member, and its on-disk and in-memory data.

pub(crate) mod addresses;
pub(crate) mod agent;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod current_spec;
pub(crate) mod etcd_client;
pub(crate) mod etcd_hashes;
pub(crate) mod features;
pub(crate) mod fences;
pub(crate) mod identities;
mod identity_copy;
pub(crate) mod leader_status;
pub(crate) mod local_store;
pub(crate) mod machine;
pub(crate) mod manifests;
pub(crate) mod member;
pub(crate) mod member_record;
pub(crate) mod monitoring;
pub(crate) mod new_leader;
pub(crate) mod removal;
pub(crate) mod reports;
pub(crate) mod sealing;
pub(crate) mod stored_pair;
pub(crate) mod unready;
pub(crate) mod views;
pub(crate) mod wakeups;
pub(crate) mod workloads;
