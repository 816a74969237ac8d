//! The lease configuration that `khad` pushes: members, keys and lease duration.

use std::net::SocketAddr;

use khactl_lease::{Configuration, Timing};

use super::authentication::Authentication;

/// One host that takes part in the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// The host's id.
    pub id: u64,
    /// Where its lease thread receives datagrams.
    pub address: SocketAddr,
    /// 0 is the most preferred. Ties are broken by ID.
    pub preference: u8,
    /// False for a witness, which only accepts.
    pub proposer: bool,
}

/// One configuration of the lease, as the cluster state has it.
#[derive(Clone, PartialEq, Eq)]
pub struct PushedConfig {
    /// The configuration's number; it only rises. An older one than the last is ignored.
    pub epoch: u64,
    /// True if `khad` learned this epoch by a linearizable read made after this boot (A8).
    pub confirmed: bool,
    /// The cluster's lease key, for HMAC-SHA256.
    pub key: [u8; 32],
    /// During a rotation: another key whose datagrams are accepted.
    pub second_key: Option<[u8; 32]>,
    /// All members, at most nine, this host among them unless it has left.
    pub members: Vec<Member>,
    /// The lease time T in milliseconds, 40 to 2000.
    pub lease_ms: u32,
}

impl std::fmt::Debug for PushedConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PushedConfig")
            .field("epoch", &self.epoch)
            .field("confirmed", &self.confirmed)
            .field("members", &self.members)
            .field("lease_ms", &self.lease_ms)
            .finish_non_exhaustive()
    }
}

/// An invalid configuration is ignored and reported in the status.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConfigError {
    /// Epoch or members.
    #[error(transparent)]
    Configuration(#[from] khactl_lease::ConfigurationError),
    /// The lease time.
    #[error(transparent)]
    Timing(#[from] khactl_lease::TimingError),
}

/// A configuration that was validated and prepared off the lease thread, which only has to swap it in.
pub(super) struct Prepared {
    pub(super) configuration: Configuration,
    pub(super) timing: Timing,
    pub(super) confirmed: bool,
    pub(super) authentication: Authentication,
    addresses: Vec<(u64, SocketAddr)>,
}

impl Prepared {
    /// Where a member receives datagrams.
    pub(super) fn address(&self, id: u64) -> Option<SocketAddr> {
        self.addresses
            .iter()
            .find(|(member, _)| *member == id)
            .map(|(_, address)| *address)
    }
}

impl TryFrom<PushedConfig> for Prepared {
    type Error = ConfigError;

    fn try_from(pushed: PushedConfig) -> Result<Self, ConfigError> {
        let members: Vec<_> = pushed
            .members
            .iter()
            .map(
                |&Member {
                     id,
                     preference,
                     proposer,
                     ..
                 }| khactl_lease::Member {
                    id,
                    preference,
                    proposer,
                },
            )
            .collect();
        Ok(Self {
            configuration: Configuration::new(pushed.epoch, &members)?,
            timing: Timing::from_lease_ms(pushed.lease_ms)?,
            confirmed: pushed.confirmed,
            authentication: Authentication::new(&pushed.key)
                .also_accepting(pushed.second_key.as_ref()),
            addresses: pushed
                .members
                .iter()
                .map(|member| (member.id, member.address))
                .collect(),
        })
    }
}
