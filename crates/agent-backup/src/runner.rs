//! Runs this host's backup tasks: every host uploads what it has spooled and prunes its built-in
//! backup, and the backup host does the rest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_model::spec::{BackupSpec, ValidSpec};
use khactl_model::state::{EtcdStage, SealedSecret};
use tokio::sync::watch;

use super::shipper::Unshipped;
use super::spool::Spool;
use super::targets::{BackupTarget, credentials_name, open_targets, reserve};
use super::{built_in, drill, monitor, schedule, shipper};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The inputs of the backup tasks, which restart when these change.
#[derive(PartialEq)]
struct Setup {
    spec: Arc<ValidSpec>,
    backup: BackupSpec,
    credentials: BTreeMap<String, SealedSecret>,
    hosts: Vec<(u64, bool)>,
}

pub async fn run(agent: Arc<Agent>, member: Arc<Member>) {
    let (mut current, mut unshipped) = (CurrentSpec::default(), None);
    loop {
        let active = setup(&member, &mut current);
        let work = async {
            if let Some(active) = &active {
                Box::pin(serve(&agent, &member, active, &mut unshipped)).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = work => {}
            () = until(|| setup(&member, &mut current) != active) => {}
        }
        member.backup.forget(|_| true);
    }
}

fn setup(member: &Member, current: &mut CurrentSpec) -> Option<Setup> {
    let state = member.cluster.state();
    let spec = current.active(&state)?;
    let backup = state.backups_under(&spec)?;
    let (mut credentials, prefix) = (state.secrets.clone(), credentials_name(""));
    credentials.retain(|name, _| name.starts_with(&prefix));
    member.membership.removed().is_none().then(|| Setup {
        spec,
        backup,
        credentials,
        hosts: state
            .hosts
            .values()
            .map(|host| (host.id, host.removal.is_some()))
            .collect(),
    })
}

async fn serve(agent: &Agent, member: &Member, setup: &Setup, unshipped: &mut Option<Unshipped>) {
    let backup = &setup.backup;
    let targets = open_targets(&member.cluster, backup);
    let spool = Spool::new(&member.cluster.config, &targets, reserve(&member.cluster));
    let uploads = join_all(targets.iter().map(|target| spool.upload(member, target)));
    let lead = async {
        loop {
            until(|| is_backup_host(member)).await;
            let ids: Vec<&str> = targets.iter().map(|target| target.id.as_str()).collect();
            member.backup.begin(&ids);
            tokio::select! {
                () = take_backups(agent, member, setup, &targets, &spool, unshipped) => {}
                () = until(|| !is_backup_host(member)) => {}
            }
            *unshipped = None;
            member
                .backup
                .forget(|activity| !activity.is_on_every_host());
        }
    };
    let bound = built_in::run(member, backup, &targets, || is_backup_host(member));
    tokio::join!(uploads, lead, bound);
}

async fn take_backups(
    agent: &Agent,
    member: &Member,
    Setup { spec, backup, .. }: &Setup,
    targets: &[BackupTarget],
    spool: &Spool,
    unshipped: &mut Option<Unshipped>,
) {
    for target in targets {
        target.update_share(&member.cluster);
    }
    // Counts the times that the shipper has started. A full backup must not precede the first, or its chain would have a gap.
    let (started, starts) = watch::channel(0);
    tokio::join!(
        shipper::run(member, spec, backup, targets, spool, &started, unshipped),
        schedule::run(member, spec, backup, targets, spool, starts),
        drill::on_schedule(agent, member, backup),
        join_all(
            targets
                .iter()
                .map(|target| monitor::run(member, backup, target))
        ),
    );
}

/// Whether this host takes the backups. False while etcd's data is being created or replaced.
fn is_backup_host(member: &Member) -> bool {
    let state = member.cluster.state();
    let own = state.host_by_id(member.cluster.record.host_id);
    member.backup.host(time::boot_ms()) == Some(member.cluster.record.host_id)
        && !state.restore_stops_api()
        && own.is_some_and(|host| {
            host.etcd.stage == EtcdStage::Voter && host.etcd.started && !host.etcd.alone
        })
}

async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        time::tick(POLL_INTERVAL).await;
    }
}
