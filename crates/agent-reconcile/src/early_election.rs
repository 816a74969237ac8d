//! Runs the state machines of the early elections, for etcd and for the agents (`khactl_plan::failover::early_election`).

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};

use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, stream};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::etcd_client;
use khactl_agent_state::member::Member;
use khactl_agent_state::views::EtcdView;
use khactl_errors::chain;
use khactl_host::etcd::{CLIENT_PORT, campaign};
use khactl_host::process::PeerSockets;
use khactl_host::tls::Alpn;
use khactl_model::ETCD_PEER_PORT;
use khactl_model::automation::{Permit, kind};
use khactl_model::component::ComponentName;
use khactl_model::state::{EtcdStage, Host};
use khactl_overlay::kernel_probe::{Outcome, attempt};
use khactl_plan::failover::early_election::{
    Answer, Ballot, CALL_MS, Call, Effect, Input, Request, Status, group, is_tested,
};
use khactl_plan::health::Traffic;
use khactl_proto::v1;
use tokio::sync::Mutex;
use tokio_stream::wrappers::WatchStream;

use super::machine::{self, within};

pub async fn run(agent: Arc<Agent>, member: Arc<Member>, traffic: Traffic) {
    let task = Task {
        agent,
        member,
        traffic,
        sockets: Mutex::default(),
    };
    task.run().await;
}

/// This member's answer to the candidate with that host ID.
pub fn consent(member: &Member, request: &v1::ConsentRequest, candidate: u64) -> bool {
    let machine = if request.is_etcd {
        &member.incidents.etcd
    } else {
        &member.incidents.agents
    };
    let own_last_log = member.cluster.raft.status().borrow().last_log;
    let mut machine = machine.lock().unwrap_or_else(PoisonError::into_inner);
    let request = Request {
        candidate,
        lost: request.lost_id,
        term: request.term,
        last_log: request.last_log,
    };
    machine.consent(request, own_last_log)
}

struct Task {
    agent: Arc<Agent>,
    member: Arc<Member>,
    traffic: Traffic,
    /// The local etcd member's connections that are measured.
    sockets: Mutex<Option<PeerSockets>>,
}

impl Task {
    async fn run(&self) {
        let (member, incidents) = (&*self.member, &self.member.incidents);
        let (machine, facts) = if self.traffic == Traffic::Etcd {
            let views = WatchStream::new(member.views.etcd.subscribe());
            (
                &incidents.etcd,
                views.map(|view| self.etcd_status(&view)).boxed(),
            )
        } else {
            let statuses = WatchStream::new(member.cluster.raft.status()).map(|status| {
                Input::Status(Status {
                    pid: None,
                    leader: status.leader.map(|peer| peer.id),
                    term: status.term,
                    voters: status.voters.iter().map(|peer| peer.id).collect(),
                })
            });
            let etcd = WatchStream::new(incidents.etcd_leader.subscribe()).map(Input::Etcd);
            (&incidents.agents, stream::select(statuses, etcd).boxed())
        };
        machine::run(member, machine, facts, |effect| self.execute(effect)).await;
    }

    fn etcd_status(&self, view: &EtcdView) -> Input {
        let state = self.member.cluster.state();
        let leader = state
            .hosts
            .values()
            .find(|host| Some(host.etcd.member_id) == view.leader());
        let voters = state
            .hosts
            .values()
            .filter(|host| host.etcd.stage == EtcdStage::Voter);
        Input::Status(Status {
            pid: view.pid,
            leader: leader.map(|host| host.id),
            term: view.status.as_ref().map_or(0, |status| status.term),
            voters: voters.map(|host| host.id).collect(),
        })
    }

    async fn execute(&self, effect: Effect) -> Option<Input> {
        let member = &self.member;
        match effect {
            Effect::Measure(hosts) => return Some(Input::Silence(self.silent_ms(hosts).await)),
            Effect::Call(call) => return Box::pin(self.call(call)).await.map(Input::Answer),
            Effect::ReadStatus => member.wakeups.etcd.notify_one(),
            Effect::ExpectNewLeader => member.incidents.etcd_silence.send_replace(()),
            Effect::TellAgents(leader) => _ = member.incidents.etcd_leader.send_replace(leader),
        }
        None
    }

    async fn silent_ms(&self, search: Option<Vec<u64>>) -> Option<u64> {
        let cluster = &self.member.cluster;
        if self.traffic != Traffic::Etcd {
            return cluster.raft.leader_silence()?.as_millis().try_into().ok();
        }
        let mut sockets = self.sockets.lock().await;
        if let Some(ids) = search {
            *sockets = None;
            let address = |id| cluster.state().host_by_id(id).map(|host| host.address);
            let peers: Vec<_> = ids.into_iter().filter_map(address).collect();
            let etcd = self.agent.processes.descriptor(ComponentName::Etcd);
            let (pid, process) = etcd.filter(|_| !peers.is_empty())?;
            *sockets = Some(PeerSockets::find(pid, process, peers).await);
        }
        let heartbeat_ms = self.member.views.etcd.borrow().heartbeat_ms;
        sockets.as_ref()?.silent_ms(heartbeat_ms)
    }

    async fn call(&self, call: Call) -> Option<Answer> {
        let (cluster, is_etcd) = (&self.member.cluster, self.traffic == Traffic::Etcd);
        let address = |id| cluster.state().host_by_id(id).map(Host::agent_address);
        let outcome = match call {
            Call::ProbeLeader(id) => {
                return answers(address(id)?)
                    .await
                    .then_some(Answer::LeaderAnswered);
            }
            Call::ProbeVoter { voter, limit_ms } => {
                let outcome = within(limit_ms, attempt(address(voter)?, 0, 1)).await?;
                return (outcome == Outcome::Answered).then_some(Answer::VoterAnswered(voter));
            }
            Call::AskConsent {
                voter,
                lost,
                term,
                limit_ms,
            } => {
                let last_log = if is_etcd {
                    0
                } else {
                    cluster.raft.status().borrow().last_log
                };
                let request = v1::ConsentRequest {
                    is_etcd,
                    lost_id: lost,
                    term,
                    last_log,
                };
                let ask = async {
                    cluster
                        .peer(address(voter)?)
                        .consent_to_election(request)
                        .await
                        .ok()
                };
                let answer = within(limit_ms, ask).await.flatten();
                Ok(Answer::Consent(
                    answer.is_some_and(|it| it.get_ref().consents),
                ))
            }
            Call::ReadBallot if is_etcd => within(CALL_MS, self.etcd_ballot())
                .await
                .unwrap_or(Ok(Answer::NotNow)),
            Call::ReadBallot => {
                let raft = cluster.raft_view();
                let (term, leader) = (raft.term, raft.leader.unwrap_or_default());
                Ok(Answer::Ballot(Ballot {
                    term,
                    leader,
                    vote: leader,
                }))
            }
            Call::Start(term, permit) => self.start(term, permit).await,
        };
        let warn = |error: &String| {
            tracing::warn!(
                error,
                "cannot start an early election, so etcd waits for its timeout"
            );
        };
        Some(outcome.inspect_err(warn).unwrap_or(Answer::Finished))
    }

    /// The local etcd member's address at that port, and the configuration to connect to it.
    fn etcd_at(&self, port: u16) -> Result<(SocketAddr, Arc<rustls::ClientConfig>), String> {
        let cluster = &self.member.cluster;
        let address = cluster.host().ok_or("this host has no record")?.address;
        let tls = etcd_client::tls(&cluster.config, "start an election", Alpn::HTTP_1);
        Ok(((address, port).into(), tls.map_err(|error| error.cause)?))
    }

    async fn etcd_ballot(&self) -> Result<Answer, String> {
        let Some(status) = self.member.views.etcd.borrow().status.clone() else {
            return Ok(Answer::NotNow);
        };
        if !is_tested(&status.version) {
            return Err(format!("it was not tested with etcd {}", status.version));
        }
        let (address, tls) = self.etcd_at(CLIENT_PORT)?;
        let (term, leader, vote) = campaign::ballot(address, &tls)
            .await
            .map_err(|error| chain(&*error))?;
        Ok(Answer::Ballot(Ballot { term, leader, vote }))
    }

    async fn start(&self, term: u64, permit: Permit<kind::ElectEarly>) -> Result<Answer, String> {
        let (member, status) = (&self.member, self.member.views.etcd.borrow().status.clone());
        match (self.traffic, status) {
            (Traffic::Etcd, Some(status)) => {
                let (address, tls) = self.etcd_at(ETCD_PEER_PORT)?;
                let start = campaign::start(address, &tls, &status, term, &permit);
                within(CALL_MS, start)
                    .await
                    .ok_or("etcd does not answer")?
                    .map_err(|error| chain(&*error))?;
            }
            (Traffic::Agents, _) if member.cluster.raft.campaign(term, &permit).await => {}
            _ => return Ok(Answer::NotNow),
        }
        let own = &member.cluster.record.host_name;
        let message = format!(
            "{own} started an early election for {}",
            group(self.traffic)
        );
        tracing::warn!(evidence = permit.evidence(), "{message}");
        member.acted(permit, own, message);
        Ok(Answer::Finished)
    }
}

/// Whether a host's kernel answers at the port of its agent or of etcd's peers. A probe that this host cannot send counts as answered.
async fn answers(agent: SocketAddr) -> bool {
    let servers = [agent, SocketAddr::new(agent.ip(), ETCD_PEER_PORT)];
    let attempts = FuturesUnordered::from_iter(servers.map(|server| attempt(server, 0, 1)));
    attempts
        .any(|outcome| std::future::ready(outcome != Outcome::Silent))
        .await
}
