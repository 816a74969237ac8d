//! Reads and clears one component's Lease with that component's own certificate. Callers decide whether it may be cleared.

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::chain;
use khactl_host::leader_lease::{Cleared, LeaseClient, ReadLease};
use khactl_model::automation::{Permit, kind};
use khactl_model::component::ComponentName;
use khactl_model::state::Host;
use khactl_plan::failover::takeover::LeaseHistory;

use super::client;

/// A Lease's client and observation history.
#[derive(Debug)]
pub(super) struct WatchedLease {
    component: ComponentName,
    client: Option<LeaseClient>,
    history: LeaseHistory,
}

impl WatchedLease {
    pub(super) fn of(component: ComponentName) -> Self {
        Self {
            component,
            client: None,
            history: LeaseHistory::default(),
        }
    }

    pub(super) fn history(&self) -> &LeaseHistory {
        &self.history
    }

    /// Reads the Lease through the balancer on `port`, and records the observation. `None` if the Lease does not exist.
    pub(super) async fn read(
        &mut self,
        cluster: &Cluster,
        port: u16,
    ) -> Result<Option<ReadLease>, String> {
        self.fetch(cluster, port, false).await
    }

    /// Like `read`, but from the API server's cache, for callers that only need the holder's name. A write may be observed late, but
    /// never early.
    pub(super) async fn read_cached(
        &mut self,
        cluster: &Cluster,
        port: u16,
    ) -> Result<Option<ReadLease>, String> {
        self.fetch(cluster, port, true).await
    }

    async fn fetch(
        &mut self,
        cluster: &Cluster,
        port: u16,
        cached: bool,
    ) -> Result<Option<ReadLease>, String> {
        // A client that failed is recreated, because its certificate may have been renewed.
        let mut client = match self.client.take() {
            Some(client) => client,
            None => client(cluster, self.component, port)
                .await
                .map_err(|error| chain(&error))?,
        };
        let read = if cached {
            client.read_cached().await
        } else {
            client.read().await
        };
        let read = read.map_err(|error| chain(&error))?;
        self.client = Some(client);
        let lease = read.as_ref().map(|read| read.lease.clone());
        self.history
            .note(lease.unwrap_or_default(), time::boot_ms());
        Ok(read)
    }

    /// Renews the Lease for its holder. Returns false if it has been modified since `read`.
    pub(super) async fn renew(&mut self, read: &ReadLease) -> Result<bool, String> {
        let Some(client) = &mut self.client else {
            return Ok(false);
        };
        let wall_s = u64::try_from(time::wall_ms() / 1_000).unwrap_or(0);
        client
            .renew(read, wall_s)
            .await
            .map_err(|error| chain(&error))
    }

    /// Clears the Lease if `read` has `expected_version` and the Lease has not been modified since. Records the event.
    pub(super) async fn clear(
        &mut self,
        member: &Member,
        read: &ReadLease,
        expected_version: &str,
        evidence: &str,
    ) -> Result<Cleared, String> {
        let permit = member.permit(kind::ClearLease, self.component.as_str(), evidence);
        let permit = permit.ok_or("the action is held back")?;
        self.clear_with(member, read, expected_version, permit)
            .await
    }

    pub(super) async fn clear_with(
        &mut self,
        member: &Member,
        read: &ReadLease,
        expected_version: &str,
        permit: Permit<kind::ClearLease>,
    ) -> Result<Cleared, String> {
        if read.lease.resource_version != expected_version {
            return Ok(Cleared::Conflict);
        }
        let Some(mut client) = self.client.take() else {
            return Ok(Cleared::Conflict);
        };
        let component = self.component;
        let cleared = client
            .clear(read, &permit)
            .await
            .map_err(|error| chain(&error))?;
        self.client = Some(client);
        if cleared == Cleared::Done {
            let host = Host::name_on(read.lease.holder_host().unwrap_or_default());
            member.acted(
                permit,
                &host,
                format!("the Lease that {component} held on {host} was cleared"),
            );
        }
        Ok(cleared)
    }
}
