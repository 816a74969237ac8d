//! Runs this host's backup tasks: every host uploads what it has spooled, and the backup host does the rest.

use futures::future::join_all;
use khactl_model::spec::ValidSpec;
use khactl_model::state::{EtcdStage, SealedSecret};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

use super::shipper::Unshipped;
use super::spool::Spool;
use super::targets::{BackupTarget, credentials_name, open_targets, reserve};
use super::{drill, monitor, schedule, shipper};
use crate::state::agent::Agent;
use crate::state::backup::Activity;
use crate::state::current_spec::CurrentSpec;
use crate::state::node::Node;
use crate::time;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The inputs of the backup tasks, which restart when these change.
#[derive(PartialEq)]
struct Setup {
    spec: Arc<ValidSpec>,
    credentials: BTreeMap<String, SealedSecret>,
    hosts: Vec<(u64, bool)>,
}

pub(crate) fn spawn(agent: &Arc<Agent>, node: &Arc<Node>) {
    let stopping = agent.tasks.stopping();
    let (owner, agent, node) = (agent, Arc::clone(agent), Arc::clone(node));
    owner.tasks.spawn("backups", async move {
        tokio::select! {
            () = run(&agent, &node) => {}
            () = stopping => {}
        }
    });
}

async fn run(agent: &Agent, node: &Node) {
    let (mut current, mut unshipped) = (CurrentSpec::default(), None);
    loop {
        let active = setup(node, &mut current);
        let work = async {
            if let Some(active) = &active {
                Box::pin(serve(agent, node, &active.spec, &mut unshipped)).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = work => {}
            () = until(|| setup(node, &mut current) != active) => {}
        }
        node.backup.forget(|_| true);
    }
}

fn setup(node: &Node, current: &mut CurrentSpec) -> Option<Setup> {
    let state = node.state();
    let spec = current
        .active(&state)
        .filter(|spec| spec.backup.is_some())?;
    let (mut credentials, prefix) = (state.secrets.clone(), credentials_name(""));
    credentials.retain(|name, _| name.starts_with(&prefix));
    node.membership.removed().is_none().then(|| Setup {
        spec,
        credentials,
        hosts: state
            .hosts
            .values()
            .map(|host| (host.id, host.removal.is_some()))
            .collect(),
    })
}

async fn serve(agent: &Agent, node: &Node, spec: &ValidSpec, unshipped: &mut Option<Unshipped>) {
    let Some(backup) = &spec.backup else { return };
    let targets = open_targets(node, backup);
    let spool = Spool::new(&node.config, &targets, reserve(node));
    let uploads = join_all(targets.iter().map(|target| spool.upload(node, target)));
    let lead = async {
        loop {
            until(|| is_backup_host(node)).await;
            tokio::select! {
                () = take_backups(agent, node, spec, &targets, &spool, unshipped) => {}
                () = until(|| !is_backup_host(node)) => {}
            }
            *unshipped = None;
            node.backup.forget(|activity| activity != Activity::Upload);
        }
    };
    tokio::join!(uploads, lead);
}

async fn take_backups(
    agent: &Agent,
    node: &Node,
    spec: &ValidSpec,
    targets: &[BackupTarget],
    spool: &Spool,
    unshipped: &mut Option<Unshipped>,
) {
    let Some(backup) = &spec.backup else { return };
    for target in targets {
        target.update_share(node);
    }
    // Counts the times that the shipper has started. A full backup must not precede the first, or its chain would have a gap.
    let (started, starts) = watch::channel(0);
    tokio::join!(
        shipper::run(node, spec, backup, targets, spool, &started, unshipped),
        schedule::run(node, spec, backup, targets, spool, starts),
        drill::on_schedule(agent, node, backup),
        join_all(
            targets
                .iter()
                .map(|target| monitor::run(node, backup, target))
        ),
    );
}

/// Whether this host takes the backups. False while etcd's data is being created or replaced.
fn is_backup_host(node: &Node) -> bool {
    let state = node.state();
    let own = state.host_by_id(node.member.host_id);
    node.backup.host(time::boot_ms()) == Some(node.member.host_id)
        && !state.restore_stops_api()
        && own.is_some_and(|host| {
            host.etcd.stage == EtcdStage::Voter && host.etcd.started && !host.etcd.alone
        })
}

async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        time::pause(POLL_INTERVAL).await;
    }
}
