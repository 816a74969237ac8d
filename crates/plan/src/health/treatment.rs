//! What a balancer is told about the API servers. An entry that makes it reset connections needs the permit of that action.

use khactl_model::automation::{Permit, kind};
use khactl_model::health::Avoided;
use std::collections::{BTreeMap, BTreeSet};

/// The servers are named by host ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lists {
    pub avoided: BTreeMap<u64, Avoided>,
    /// These keep their connections while they fail checks, unless they are gone.
    pub exempt: BTreeSet<u64>,
    /// The host's own clients leave these for its own API server.
    pub congested: BTreeSet<u64>,
    /// These lose the clients that they took from a stalled server.
    pub overloaded: BTreeSet<u64>,
}

/// [`Lists`] that only the methods below can change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Treatment(Lists);

impl std::ops::Deref for Treatment {
    type Target = Lists;

    fn deref(&self) -> &Lists {
        &self.0
    }
}

/// Why a server that fails its checks may lose its connections.
pub(super) enum Reset {
    /// Its host is silent or is not measured, so the balancer decides alone, as `reset-dead-backend`.
    Unmeasured,
    Stalled(Permit<kind::ResetStalledBackend>),
}

impl Treatment {
    pub(super) fn new(drained: impl Iterator<Item = u64>) -> Self {
        Self(Lists {
            avoided: drained.map(|id| (id, Avoided::Drained)).collect(),
            ..Lists::default()
        })
    }

    pub(super) fn evict(&mut self, id: u64, _: &Permit<kind::EvictBackend>) {
        self.0.avoided.insert(id, Avoided::Evicted);
    }

    pub(super) fn spare_unless(&mut self, id: u64, reset: Option<&Reset>) {
        self.0.exempt.extend(reset.is_none().then_some(id));
    }

    pub(super) fn return_local(&mut self, id: u64, _: &Permit<kind::ReturnLocalClients>) {
        self.0.congested.insert(id);
    }

    pub(super) fn return_displaced(&mut self, id: u64, _: &Permit<kind::ReturnDisplacedClients>) {
        self.0.overloaded.insert(id);
    }
}
