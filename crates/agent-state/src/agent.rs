//! khad is idle until an init or a join makes it a member of one cluster.
//!
//! ```text
//! idle ──init / join──► member ──(next start)──► member
//! ```

use khactl_errors::codes;
use khactl_host::bundle::DigestCache;
use khactl_host::process::Processes;
use khactl_model::status::Problem;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::{Mutex, Notify, mpsc, oneshot, watch};

use crate::config::Config;
use crate::error::AgentError;
use crate::local_store::LocalStore;
use crate::member::Member;
use crate::member_record::MemberRecord;
use crate::removal::PostRemoval;
use crate::tasks::Tasks;

/// A request for the daemon to start as the given member, with the channel for the result.
pub type StartRequest = (
    MemberRecord,
    oneshot::Sender<Result<Arc<Member>, AgentError>>,
);

/// The agent of this host.
#[derive(Debug)]
pub struct Agent {
    pub config: Arc<Config>,
    /// The agent's own files on disk.
    pub store: LocalStore,
    /// The supervised processes.
    pub processes: Processes,
    /// Cached digests of the bundle's binaries, so that checks and starts read those hundreds of megabytes only once.
    pub digests: DigestCache,
    pub tasks: Tasks,
    /// Whether this host left its cluster.
    pub post_removal: PostRemoval,
    /// Signals an accepted `khactl reset`: khad stops, cleans the host and restarts.
    pub reset_requested: Notify,
    /// The Raft store cannot be used any more: khad executes itself again, and starts in quarantine.
    pub restart_requested: Notify,
    /// The damage that keeps this member from starting.
    pub damage: watch::Sender<Option<AgentError>>,
    /// The host is shutting down, so its API server must get no new connections.
    pub shutting_down: AtomicBool,
    /// One init or join at a time.
    pub operation: Mutex<()>,
    /// The addresses on which the metrics cannot be served.
    pub metrics_faults: watch::Sender<BTreeMap<IpAddr, Problem>>,
    /// The calls that stream their progress, by ID. Each is told once whether its client cancels.
    pub calls: std::sync::Mutex<BTreeMap<String, oneshot::Sender<bool>>>,
    member: watch::Sender<Option<Arc<Member>>>,
    start: mpsc::Sender<StartRequest>,
}

impl Agent {
    /// An idle agent, whose requests to start a member go to `start`.
    pub fn new(
        config: Config,
        processes: Processes,
        start: mpsc::Sender<StartRequest>,
    ) -> Arc<Self> {
        let config = Arc::new(config);
        Arc::new(Self {
            store: LocalStore::new(&config),
            config,
            processes,
            digests: DigestCache::default(),
            tasks: Tasks::default(),
            post_removal: PostRemoval::default(),
            reset_requested: Notify::new(),
            restart_requested: Notify::new(),
            damage: watch::Sender::default(),
            shutting_down: AtomicBool::new(false),
            operation: Mutex::default(),
            metrics_faults: watch::Sender::default(),
            calls: std::sync::Mutex::default(),
            member: watch::channel(None).0,
            start,
        })
    }

    /// The running member, if this host is one.
    pub fn member(&self) -> Option<Arc<Member>> {
        self.member.borrow().clone()
    }

    /// Called by the daemon once it has started the member.
    pub fn set_member(&self, member: &Arc<Member>) {
        self.member.send_replace(Some(Arc::clone(member)));
        self.damage.send_replace(None);
    }

    /// A damaged member must not be taken for an idle host.
    ///
    /// # Errors
    /// The member's local state is damaged.
    pub fn refuse_if_damaged(&self, context: &str) -> Result<(), AgentError> {
        let damage = self.damage.borrow().clone();
        damage.map_or(Ok(()), |damage| Err(damage.with_context(context)))
    }

    /// Has the daemon start consensus, the loops and the agents' port.
    ///
    /// # Errors
    /// The store, the certificate or the port cannot be used, or khad is shutting down.
    pub async fn start_member(&self, record: MemberRecord) -> Result<Arc<Member>, AgentError> {
        let (answer, answered) = oneshot::channel();
        // If sending fails, the reply sender is dropped, which is handled below.
        let _ = self.start.send((record, answer)).await;
        answered.await.unwrap_or_else(|_| {
            Err(AgentError::new(
                codes::AGENT_CANNOT_LISTEN,
                "start as a member",
                "khad is shutting down",
                "run the command again once khad is running",
            ))
        })
    }
}
