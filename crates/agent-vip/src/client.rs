//! The client that pushes configuration to khavip and queries its status.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use khactl_agent_state::time;
use khactl_host::ports::{self, Protocol};
use khactl_model::component::ComponentName;
use khactl_model::facts::{
    FencedComponent, GateFact, VipFact, VipMeasured, VipPeerFact, VipProblem,
};
use khactl_plan::effect::VipConfig;
use khactl_plan::{taken_address, vip_config_digest};
use khactl_proto::v1::{self, vip_client::VipClient as Client};
use prost::Message;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Uri};
use zeroize::Zeroizing;

/// khavip responds from memory, so a slower one counts as unavailable.
const TIMEOUT: Duration = Duration::from_millis(500);

/// khavip waits up to 2 s for a lull, and 3 s for the VIP to be released.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(6);

/// A client of khavip's Unix socket.
#[derive(Debug)]
pub struct VipClient {
    channel: Channel,
    /// The digests of the last pushed configuration: as khavip reports it, and as the plan computes it.
    pushed: Option<(Vec<u8>, String)>,
}

/// The keys that authenticate lease datagrams.
pub struct LeaseKeys {
    pub active: Zeroizing<Vec<u8>>,
    /// Accepted too during a rotation; otherwise empty.
    pub second: Zeroizing<Vec<u8>>,
}

#[derive(Debug, thiserror::Error)]
pub enum VipClientError {
    /// A configuration field cannot be converted.
    #[error("configuring khavip: the {0} is not valid")]
    Field(&'static str),
    /// The call to khavip failed.
    #[error("configuring khavip through its socket: {}", .0.message())]
    Call(#[source] Box<tonic::Status>),
}

impl VipClient {
    /// Connects on first use, and reconnects when necessary.
    pub fn new(socket: &Path) -> Self {
        let path: PathBuf = socket.to_owned();
        let connector = tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        // The address is never looked up: the connector knows its path.
        let channel = Endpoint::from_static("http://khavip")
            .connect_timeout(TIMEOUT)
            .connect_with_connector_lazy(connector);
        Self {
            channel,
            pushed: None,
        }
    }

    /// The service for the VIP's clients.
    pub fn clients(&self) -> v1::vip_clients_client::VipClientsClient<Channel> {
        v1::vip_clients_client::VipClientsClient::new(self.channel.clone())
    }

    /// Stores another host's list of clients.
    pub async fn remember(
        &self,
        list: v1::VipClientList,
    ) -> Result<tonic::Response<v1::VipRememberResponse>, tonic::Status> {
        let (mut clients, of_services) = (self.clients(), list.of_services);
        let request = time::within(Duration::from_secs(1), list);
        if of_services {
            clients.remember_services(request).await
        } else {
            clients.remember(request).await
        }
    }

    /// Replaces the ports of Services, and returns their state.
    pub async fn configure_services(
        &self,
        request: v1::VipServicesRequest,
    ) -> Result<Vec<v1::VipServiceStatus>, tonic::Status> {
        let mut client = v1::vip_services_client::VipServicesClient::new(self.channel.clone());
        let call = tokio::time::timeout(TIMEOUT, client.configure(request)).await;
        let answer = call.map_err(|_| tonic::Status::deadline_exceeded("it does not answer"))??;
        Ok(answer.into_inner().ports)
    }

    /// The unconverted status. `None` if khavip does not respond.
    pub async fn raw_status(&self) -> Option<v1::VipStatusResponse> {
        let mut client = Client::new(self.channel.clone());
        let call = client.status(time::within(TIMEOUT, v1::VipStatusRequest {}));
        // The request's deadline applies only until the response starts, and khavip could stall in the middle of it.
        let answer = tokio::time::timeout(TIMEOUT, call).await.ok()?;
        Some(answer.ok()?.into_inner())
    }

    /// `None` if khavip does not respond.
    pub async fn status(&mut self) -> Option<VipFact> {
        let status = self.raw_status().await?;
        let mut problems = Vec::with_capacity(status.problems.len());
        for problem in status.problems {
            problems.push(VipProblem {
                code: problem.code,
                text: with_port_holder(problem.text).await,
            });
        }
        let lease = status.lease.unwrap_or_default();
        let fed = match &self.pushed {
            Some((theirs, ours))
                if !theirs.is_empty() && *theirs == status.feed_digest.to_vec() =>
            {
                ours.clone()
            }
            _ => String::new(),
        };
        Some(VipFact {
            version: status.version,
            fed,
            holder: (lease.holder_id != 0).then_some(lease.holder_id),
            holding: lease.holding,
            epoch: lease.epoch,
            min_epoch: lease.fence,
            ready: lease.ready,
            busy: status
                .backends
                .iter()
                .filter(|backend| backend.busy)
                .map(|backend| backend.host.clone())
                .collect(),
            reset_at_ms: status
                .backends
                .iter()
                .filter_map(|backend| Some(backend.last_reset.as_ref()?.at_monotonic_ms))
                .max()
                .unwrap_or(0),
            draining: status
                .backends
                .iter()
                .filter(|backend| backend.draining)
                .map(|backend| backend.host.clone())
                .collect(),
            backends: status
                .backends
                .into_iter()
                .map(|backend| (backend.host, backend.healthy))
                .collect(),
            realtime: lease.realtime,
            locked: lease.locked,
            problems,
            fit: lease.fit,
            reason: lease.reason,
            gate: status.gate.map_or_else(GateFact::default, |gate| GateFact {
                kind: gate.kind,
                reason: gate.reason,
            }),
            measured: VipMeasured {
                lateness_us_p99: lease.lateness_us_p99,
                lateness_us_max: lease.lateness_us_max,
                peers: lease
                    .peers
                    .into_iter()
                    .map(|peer| VipPeerFact {
                        host_id: peer.host_id,
                        rtt_us_p50: peer.rtt_us_p50,
                        rtt_us_max: peer.rtt_us_max,
                        silent_ms: peer.silent_ms,
                    })
                    .collect(),
                refused: lease.refused,
                replayed: lease.replayed,
            },
            acquired_at_ms: status.takeover.map_or(0, |last| last.at_boottime_ms),
            stopped_components: status.fence.as_ref().map_or_else(Vec::new, stopped),
            fenced_at_ms: status
                .fence
                .as_ref()
                .map_or(0, |fence| fence.fired_boottime_ms),
            fenced_components: status.fence.map_or_else(Vec::new, armed),
        })
    }

    /// The balancer's current state. `None` if khavip does not respond.
    pub async fn balancer(&self) -> Option<v1::BackendsResponse> {
        let status = self.raw_status().await?;
        Some(v1::BackendsResponse {
            backends: status.backends,
            connections: status.connections,
            half_open: status.half_open,
            half_open_ended: status.half_open_ended,
            connections_max: status.connections_max,
        })
    }

    /// Has khavip release the VIP to `successor`, or to any host if that is `None`. Waits for the release, and returns whether khavip
    /// held the VIP.
    ///
    /// # Errors
    /// khavip does not respond.
    pub async fn hand_over(
        &self,
        successor_id: u64,
        planned: bool,
    ) -> Result<bool, VipClientError> {
        let request = v1::VipHandOverRequest {
            successor_id,
            planned,
            rest_ms: None,
        };
        Client::new(self.channel.clone())
            .hand_over(time::within(HAND_OVER_TIMEOUT, request))
            .await
            .map(|response| response.into_inner().held)
            .map_err(|status| VipClientError::Call(Box::new(status)))
    }

    /// Pushes the complete desired state. The lease keys are added here, to keep them out of plans.
    ///
    /// # Errors
    /// A field cannot be converted, or khavip does not accept the configuration.
    pub async fn push_config(
        &mut self,
        config: &VipConfig,
        keys: &LeaseKeys,
        identity_pem: &str,
    ) -> Result<(), VipClientError> {
        let mut request = request(config, keys, identity_pem)?;
        let encoded = request.encode_to_vec();
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &encoded);
        request.digest = digest.as_ref().to_vec().into();
        Client::new(self.channel.clone())
            .feed(time::within(TIMEOUT, request))
            .await
            .map_err(|status| VipClientError::Call(Box::new(status)))?;
        self.pushed = Some((digest.as_ref().to_vec(), vip_config_digest(config)));
        Ok(())
    }
}

fn stopped(fence: &v1::VipFence) -> Vec<ComponentName> {
    let stopped = fence.processes.iter().filter(|status| status.stopped);
    stopped
        .filter_map(|status| ComponentName::parse(&status.process.as_ref()?.component))
        .collect()
}

/// The processes for which khavip has armed the fence. Entries with an unknown component name are ignored.
fn armed(fence: v1::VipFence) -> Vec<FencedComponent> {
    let processes = fence.processes.into_iter();
    processes
        .filter(|status| status.armed)
        .filter_map(|status| status.process)
        .filter_map(|process| {
            Some(FencedComponent {
                name: ComponentName::parse(&process.component)?,
                pid: process.pid,
                start_ticks: process.start_ticks,
                identity: None,
            })
        })
        .collect()
}

/// Adds the process that holds a conflicting port to khavip's message, because khavip must not inspect other processes.
pub async fn with_port_holder(message: String) -> String {
    let Some(address) = taken_address(&message) else {
        return message;
    };
    match ports::holder(Protocol::Tcp, address).await {
        Ok(Some(holder)) => format!("{message}: it is in use by {holder}"),
        _ => message,
    }
}

/// Converts the configuration to khavip's wire format.
///
/// # Errors
/// A field cannot be converted.
pub fn request(
    config: &VipConfig,
    keys: &LeaseKeys,
    identity_pem: &str,
) -> Result<v1::VipFeedRequest, VipClientError> {
    let cluster_id =
        hex::decode(&config.cluster_id).map_err(|_| VipClientError::Field("cluster id"))?;
    Ok(v1::VipFeedRequest {
        digest: prost::bytes::Bytes::new(),
        cluster_id: cluster_id.into(),
        host_id: config.host_id,
        bind: std::net::SocketAddr::new(config.address, khactl_model::AGENT_PORT).to_string(),
        lease_key: keys.active.to_vec().into(),
        second_lease_key: keys.second.to_vec().into(),
        epoch: config.epoch,
        confirmed: config.confirmed,
        members: config
            .members
            .iter()
            .map(|member| v1::VipMember {
                id: member.host_id,
                host: member.host.clone(),
                address: member.address.to_string(),
                preference: member.preference.into(),
                proposer: member.proposer,
            })
            .collect(),
        lease_ms: config.lease_ms,
        on_acquire: config.on_acquire.as_ref().map(|hook| v1::VipOnAcquire {
            command: hook.command.clone(),
            timeout_seconds: hook.timeout_seconds,
            period_seconds: hook.period_seconds,
        }),
        routed: config.routed,
        addresses: config
            .vips
            .iter()
            .map(|cidr| v1::VipAddress {
                cidr: cidr.clone(),
                interface: config.interface.clone(),
            })
            .collect(),
        balancer: Some(v1::VipBalancer {
            port: config.port.into(),
            method: config.method.clone(),
            health: Some(v1::VipHealth {
                scheme: config.health.scheme.clone(),
                path: config.health.path.clone(),
                ca_pem: config.health.ca_pem.clone().into_bytes().into(),
                period_ms: config.health.period_ms,
                timeout_ms: config.health.timeout_ms,
                rise: config.health.rise,
                fall: config.health.fall,
                identity_pem: identity_pem.as_bytes().to_vec().into(),
            }),
            backends: config
                .backends
                .iter()
                .map(|backend| v1::VipBackend {
                    host: backend.host.clone(),
                    address: backend.address.to_string(),
                    weight: backend.weight.into(),
                    draining: backend.draining,
                    evicted: backend.evicted,
                    exempt: backend.exempt,
                    congested: backend.congested,
                    overloaded: backend.overloaded,
                })
                .collect(),
            proxy_protocol: config.proxy_protocol,
            no_replay: !config.replay_handshake,
            limits: Some(v1::VipLimits {
                connections: config.limits.connections,
                half_open: config.limits.half_open,
                half_open_ms: config.limits.half_open_ms,
            }),
        }),
        fenced: config
            .fenced
            .iter()
            .map(|process| {
                let order = config
                    .fence_orders
                    .get(&process.name)
                    .copied()
                    .unwrap_or_default();
                v1::VipFenced {
                    component: process.name.to_string(),
                    pid: process.pid,
                    start_ticks: process.start_ticks,
                    standby: order.standby,
                    kill_after_ms: order.kill_after_ms,
                    renewed_after_ns: order.renewed_after_ns,
                }
            })
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[tokio::test]
    async fn holder_of_the_balancer_port_is_named() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let message =
            format!("listening on {address} failed: Address already in use (os error 98)");
        let extended = with_port_holder(message.clone()).await;
        let own = format!("(pid {}) at {address}", std::process::id());
        assert!(
            extended.starts_with(&message) && extended.ends_with(&own),
            "{extended}"
        );
        drop(listener);
        assert_eq!(
            with_port_holder(message.clone()).await,
            message,
            "it is free by now"
        );
        assert_eq!(with_port_holder("no route".to_owned()).await, "no route");
    }
}
