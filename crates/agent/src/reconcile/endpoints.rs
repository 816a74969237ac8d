//! Withdraws lost and draining API servers from the `kubernetes` Service. Every control-plane host does, so that it does not wait for
//! the agents to elect a leader. The rules are in `khactl_plan::failover::endpoints`.

use futures::future::join_all;
use khactl_errors::chain;
use khactl_host::etcd::KeyChange;
use khactl_model::automation::{Action, Permit};
use khactl_model::facts::VipFact;
use khactl_model::state::{ClusterState, Host};
use khactl_plan::failover::endpoints::{
    Condition, conditions, connect_timeout_ms, is_lost, lease_prefix, may_withdraw,
};
use khactl_proto::v1;
use std::collections::BTreeMap;
use std::io::ErrorKind;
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
    /// Kept from the deletion of the lease until its event is recorded.
    permit: Option<Permit>,
}

/// The result of examining a suspect server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Suspicion {
    /// It accepts connections.
    Refuted,
    /// The fault may be in this host's link to it.
    Unconfirmed,
    /// With the evidence.
    Confirmed(&'static str),
}

struct Context<'a> {
    member: &'a Member,
    cluster: &'a Cluster,
    state: &'a ClusterState,
    lease_ms: u32,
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
                member,
                cluster: &member.cluster,
                state: &state,
                lease_ms: spec.vip.lease_ms(),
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
        let Some(host) = self
            .state
            .hosts
            .values()
            .find(|host| host.address == address)
        else {
            return false;
        };
        let evidence = match self.conditions[&address] {
            Condition::Suspect if !outage.lease_deleted => match self.confirm(host).await {
                Suspicion::Confirmed(evidence) => evidence.to_owned(),
                doubt => {
                    outage.since_ms = time::boot_ms();
                    outage.next_ms = outage.since_ms + RECHECK_MS / 4;
                    return doubt == Suspicion::Unconfirmed;
                }
            },
            Condition::Draining => "it is being stopped or is not ready".to_owned(),
            _ => {
                let health = self.member.health.current();
                let cause = health.active_cause(host.id);
                cause.map_or_else(String::new, |cause| {
                    cause.describe(&host.name, "the other hosts")
                })
            }
        };
        let limit = ATTEMPT_TIMEOUT * (1 + outage.failures);
        // A quick failure is not retried sooner than one that timed out.
        outage.next_ms = time::boot_ms() + u64::try_from(limit.as_millis()).unwrap_or(0);
        let attempt = timeout(limit, self.withdraw(host, &evidence, outage)).await;
        match attempt.unwrap_or_else(|_| Err("timed out".to_owned())) {
            Ok(()) if outage.withdrawn || !outage.lease_deleted => outage.done = true,
            Ok(()) => {
                tracing::info!(%address, "the API server is withdrawn from the kubernetes Service");
                if let Some(permit) = outage.permit.take().filter(|_| !outage.is_repeated) {
                    let message = "the API server was withdrawn from the kubernetes Service";
                    self.member.acted(permit, &host.name, message);
                }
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

    async fn confirm(&self, host: &Host) -> Suspicion {
        let limit = Duration::from_millis(connect_timeout_ms(self.lease_ms).into());
        let connect = TcpStream::connect(SocketAddr::new(host.address, self.port));
        let is_refused = match timeout(limit, connect).await {
            Ok(Ok(_)) => return Suspicion::Refuted,
            Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
            Err(_elapsed) => false,
        };
        let silent = self.member.views.silent_hosts.borrow().clone();
        // The refusal of a silent host may come from a firewall on this link.
        if is_refused && !silent.contains(&host.id) {
            return Suspicion::Confirmed("it refuses connections");
        }
        let members = &self.state.lease.members;
        let mut queries = Vec::new();
        for other in self.state.hosts.values() {
            let is_third = other.id != host.id && other.id != self.cluster.record.host_id;
            if is_third && members.contains(&other.id) && !silent.contains(&other.id) {
                queries.push(self.silence_ms(other, host.id, 2 * limit));
            }
        }
        let silences_ms: Vec<u32> = join_all(queries).await.into_iter().flatten().collect();
        if is_lost(&silences_ms, members.len(), self.lease_ms) {
            Suspicion::Confirmed("a majority of the members cannot reach its host")
        } else {
            Suspicion::Unconfirmed
        }
    }

    /// For how long the khavip of `asked` has received nothing from the suspect.
    async fn silence_ms(&self, asked: &Host, suspect: u64, limit: Duration) -> Option<u32> {
        let mut client = self.cluster.peer(asked.agent_address());
        let answer = timeout(limit, client.vip_view(v1::VipViewRequest {}))
            .await
            .ok()?
            .ok()?;
        let fact: VipFact = serde_json::from_str(&answer.into_inner().json).ok()?;
        let peer = fact
            .measured
            .peers
            .iter()
            .find(|peer| peer.host_id == suspect)?;
        Some(peer.silent_ms)
    }

    async fn withdraw(
        &self,
        host: &Host,
        evidence: &str,
        outage: &mut Outage,
    ) -> Result<(), String> {
        let address = host.address;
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
            let permit = self
                .member
                .permit(Action::WithdrawApiServer, &host.name, evidence);
            outage.permit = Some(permit.ok_or("the gate refuses the withdrawal")?);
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
