//! khad on a host whose own state is damaged. It stays up and explains, and the components keep running unsupervised. A damaged
//! Raft store is reported to the other hosts until their leader has evicted this one; it is then set aside and rebuilt.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_lifecycle::post_removal;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::local_store::IDENTITY_LOST;
use khactl_agent_state::member_record::{Contact, MemberRecord};
use khactl_agent_state::removal::RemovalRecord;
use khactl_agent_state::time;
use khactl_errors::{chain, codes};
use khactl_net::{self as net, LiveCertificate, Peers};
use khactl_proto::v1::{self, peer_client::PeerClient};

use super::member;

const REPORT_EVERY: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// After so many reports the start is tried again, because an operator may have mounted a disk or put a file back.
const REPORTS_PER_START: usize = 5;

/// Whether the start failed because of what is on the disk.
pub(super) fn is_damage(error: &AgentError) -> bool {
    error.code == codes::STORE_DAMAGED || IDENTITY_LOST.contains(&error.code.as_str())
}

/// Keeps trying to start as a member.
pub(super) fn spawn(agent: &Arc<Agent>, configured: Option<IpAddr>, damage: AgentError) {
    publish_damage(agent, &damage);
    let (tasks, agent) = (&agent.tasks, Arc::clone(agent));
    tasks.spawn_until_stop("quarantine", async move {
        run(&agent, configured, damage).await;
    });
}

fn publish_damage(agent: &Agent, damage: &AgentError) {
    if agent.damage.send_replace(Some(damage.clone())).as_ref() != Some(damage) {
        tracing::error!(code = damage.code, "{damage}");
    }
}

async fn run(agent: &Arc<Agent>, configured: Option<IpAddr>, mut damage: AgentError) {
    loop {
        let reporter = Reporter::new(agent).await;
        for _ in 0..REPORTS_PER_START {
            match reporter
                .as_ref()
                .filter(|_| damage.code == codes::STORE_DAMAGED)
            {
                Some(reporter) if reporter.is_evicted(agent, &damage.cause).await => {
                    match khactl_raft::set_aside(&agent.config.data("raft")) {
                        Ok(()) => break,
                        Err(error) => {
                            tracing::error!(error = %chain(&error), "the Raft store could not be quarantined");
                        }
                    }
                }
                _ if agent.post_removal.known().is_some() => return,
                _ => {}
            }
            time::pause(REPORT_EVERY).await;
        }
        match member::start_from_disk(agent, configured).await {
            Ok(()) => {
                // Clear only this error: a rejoining member has already replaced it with its own.
                agent
                    .damage
                    .send_if_modified(|known| known.take_if(|known| *known == damage).is_some());
                return;
            }
            Err(error) => damage = error,
        }
        publish_damage(agent, &damage);
    }
}

struct Reporter {
    record: MemberRecord,
    peers: Arc<Peers>,
    contacts: Vec<Contact>,
}

impl Reporter {
    async fn new(agent: &Agent) -> Option<Self> {
        let record = agent.store.member_record().await.ok()??;
        let peers = Peers::new(LiveCertificate::new(&agent.store.tls().await.ok()?).ok()?);
        let known = agent.store.peers().await;
        let contacts = known.unwrap_or_else(|| record.contacts.clone());
        peers.set_members(contacts.iter().map(|c| (c.address, c.name.clone())));
        Some(Self {
            record,
            peers,
            contacts,
        })
    }

    /// Reports to every host. If this one was removed meanwhile, it cleans up instead.
    async fn is_evicted(&self, agent: &Agent, cause: &str) -> bool {
        let report = |address: SocketAddr| async move {
            let cause = cause.to_owned();
            let request = time::within(REPORT_TIMEOUT, v1::QuarantineRequest { cause });
            let mut peer = PeerClient::new(self.peers.channel(address));
            peer.report_quarantine(request).await
        };
        let mut answers = join_all(self.contacts.iter().map(|c| report(c.address))).await;
        // The leader may have joined after this host's state was written.
        let leaders = answers.iter().flatten();
        let mut leaders = leaders.filter_map(|answer| answer.get_ref().leader.parse().ok());
        if let Some(leader) =
            leaders.find(|leader| self.contacts.iter().all(|c| c.address != *leader))
        {
            answers.push(report(leader).await);
        }
        let errors = answers.iter().filter_map(|answer| answer.as_ref().err());
        if let Some(removed) = errors
            .filter_map(net::refusal)
            .find(|r| r.code == codes::HOST_REMOVED)
        {
            agent.damage.send_replace(None);
            post_removal::clean_up(agent, RemovalRecord::of(&self.record, &removed.wrong)).await;
            return false;
        }
        answers
            .iter()
            .flatten()
            .any(|answer| answer.get_ref().evicted)
    }
}
