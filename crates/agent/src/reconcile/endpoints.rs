//! Withdraws lost and draining API servers from the `kubernetes` Service. Every control-plane host does, so that it does not wait for
//! the agents to elect a leader. The rules are in `khactl_plan::failover::endpoints`.

use futures::future::join_all;
use khactl_errors::chain;
use khactl_host::etcd::KeyChange;
use khactl_plan::failover::endpoints::{Condition, conditions, lease_prefix, may_withdraw};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::pki::api_client::api_at;
use crate::state::agent::Agent;
use crate::state::cluster::Cluster;
use crate::state::current_spec::CurrentSpec;
use crate::state::etcd_client;
use crate::state::member::Member;
use crate::time;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// A write to a lost etcd leader blocks for 7 s, so the first attempts time out early. Each retry adds this much.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);
/// By then the lease has expired by itself.
const GIVE_UP_MS: u64 = 30_000;
/// An API server may have read the leases just before the deletion, and written the endpoints just after it.
const RECHECK_MS: u64 = 1_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn spawn(agent: &Arc<Agent>, member: &Arc<Member>) {
    let member = Arc::clone(member);
    agent
        .tasks
        .spawn_until_stop("kubernetes endpoints", async move {
            run(&member).await;
        });
}

/// One API server's time out of service.
#[derive(Debug, Default)]
struct Outage {
    since_ms: u64,
    failures: u32,
    lease_deleted: bool,
    withdrawn: bool,
    suspect: bool,
    /// It has been withdrawn before, so nothing is to be done until it has a lease again.
    is_repeated: bool,
    /// The earliest time of the next attempt.
    next_ms: u64,
    done: bool,
}

struct Context<'a> {
    cluster: &'a Cluster,
    lease_prefix: String,
    port: u16,
    conditions: &'a BTreeMap<IpAddr, Condition>,
}

async fn run(member: &Member) {
    let (mut vip, mut silent, mut applied) = (
        member.views.vip.subscribe(),
        member.views.silent_hosts.subscribe(),
        member.cluster.raft.applied(),
    );
    let (mut spec, mut outages) = (CurrentSpec::default(), BTreeMap::<IpAddr, Outage>::new());
    loop {
        let state = member.cluster.state();
        let (health, own_id) = (member.health.current(), member.cluster.record.host_id);
        let conditions = conditions(
            &state,
            &health,
            own_id,
            vip.borrow_and_update().fact.as_ref(),
            &silent.borrow_and_update(),
        );
        // A server that is lost while it is drained may have added itself again, so that is a new outage.
        outages.retain(|address, outage| match conditions.get(address) {
            Some(Condition::Draining | Condition::Impaired) => true,
            Some(Condition::Suspect) => outage.suspect,
            Some(Condition::Serving) | None => false,
        });
        let mut pending = false;
        let acts = state.runs_etcd()
            && !(health.acts && health.impaired.contains(&own_id))
            && conditions.contains_key(&member.cluster.record.address)
            && conditions.values().any(|now| *now == Condition::Serving);
        if let Some(spec) = spec.of(&state).filter(|_| acts)
            && let Some(lease_prefix) = lease_prefix(&spec)
        {
            for (address, now) in conditions
                .iter()
                .filter(|(_, now)| **now != Condition::Serving)
            {
                outages.entry(*address).or_insert_with(|| Outage {
                    since_ms: time::boot_ms(),
                    suspect: *now == Condition::Suspect,
                    ..Outage::default()
                });
            }
            let port = spec.control_plane.api_server.port;
            let context = Context {
                cluster: &member.cluster,
                lease_prefix,
                port,
                conditions: &conditions,
            };
            for (address, outage) in &mut outages {
                if outage.done && conditions[address] == Condition::Impaired {
                    let since_ms = time::boot_ms();
                    *outage = Outage {
                        since_ms,
                        next_ms: since_ms + RECHECK_MS / 2,
                        is_repeated: true,
                        ..Outage::default()
                    };
                }
            }
            let open = outages.iter_mut().filter(|(_, outage)| !outage.done);
            pending = join_all(open.map(|(address, outage)| context.advance(*address, outage)))
                .await
                .contains(&true)
                || conditions.values().any(|now| *now == Condition::Impaired);
        }
        tokio::select! {
            () = time::pause(RETRY_INTERVAL), if pending => {}
            _ = vip.changed() => {}
            _ = silent.changed() => {}
            Ok(()) = applied.changed() => {}
        }
    }
}

impl Context<'_> {
    /// Returns whether to try again soon.
    async fn advance(&self, address: IpAddr, outage: &mut Outage) -> bool {
        if time::boot_ms() < outage.next_ms {
            return true;
        }
        if self.conditions[&address] == Condition::Suspect && !outage.lease_deleted {
            let connect = timeout(
                CONNECT_TIMEOUT,
                TcpStream::connect(SocketAddr::new(address, self.port)),
            );
            if matches!(connect.await, Ok(Ok(_))) {
                outage.since_ms = time::boot_ms();
                outage.next_ms = outage.since_ms + RECHECK_MS / 4;
                return false;
            }
        }
        let limit = ATTEMPT_TIMEOUT * (1 + outage.failures);
        // A quick failure is not retried sooner than one that timed out.
        outage.next_ms = time::boot_ms() + u64::try_from(limit.as_millis()).unwrap_or(0);
        let attempt = timeout(limit, self.withdraw(address, outage)).await;
        match attempt.unwrap_or_else(|_| Err("timed out".to_owned())) {
            Ok(()) if outage.withdrawn || !outage.lease_deleted => outage.done = true,
            Ok(()) => {
                tracing::info!(%address, "the API server is withdrawn from the kubernetes Service");
                (outage.withdrawn, outage.next_ms) = (true, time::boot_ms() + RECHECK_MS);
            }
            Err(error) => {
                tracing::debug!(%address, error, "the API server is not withdrawn from the kubernetes Service yet");
                outage.failures = (outage.failures + 1).min(8);
                outage.done = time::boot_ms() > outage.since_ms + GIVE_UP_MS;
            }
        }
        !outage.done
    }

    async fn withdraw(&self, address: IpAddr, outage: &mut Outage) -> Result<(), String> {
        let own = self.cluster.host().map(|host| host.etcd_client_url());
        let etcd = etcd_client::connect(
            &self.cluster.config,
            own.as_slice(),
            "read the API servers' leases",
        )
        .map_err(|error| error.cause)?;
        let leases = etcd
            .keys(&self.lease_prefix)
            .await
            .map_err(|error| chain(&error))?;
        let owners: Vec<IpAddr> = leases.iter().filter_map(|key| key.parse().ok()).collect();
        let allowed = |listed: &[IpAddr]| may_withdraw(address, listed, self.conditions);
        if owners.contains(&address) {
            // The API server has renewed its lease, so it is alive.
            if outage.lease_deleted {
                return Ok(());
            }
            if !allowed(&owners) {
                return Err("too few other API servers have a lease".to_owned());
            }
            let key = format!("{}{address}", self.lease_prefix).into_bytes();
            let deletion = KeyChange {
                revision: 0,
                key,
                value: None,
                lease: 0,
            };
            etcd.write(vec![deletion])
                .await
                .map_err(|error| chain(&error))?;
        } else if outage.is_repeated && !outage.lease_deleted {
            return Ok(());
        }
        outage.lease_deleted = true;
        let serving = self
            .conditions
            .iter()
            .filter(|(_, now)| **now == Condition::Serving);
        let server = serving
            .map(|(address, _)| *address)
            .max_by_key(|address| *address == self.cluster.record.address);
        let server = SocketAddr::new(server.unwrap_or(self.cluster.record.address), self.port);
        let api = api_at(self.cluster, server)
            .await
            .map_err(|error| error.cause)?;
        match khactl_kube::endpoints::withdraw(&api, address, allowed).await {
            Ok(true) => Ok(()),
            Ok(false) => Err("it is the last endpoint".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}
