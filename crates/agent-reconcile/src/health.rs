//! Measures this host, its links and the nodes, and assesses the observations of all members (`khactl_plan::health`). Nothing here waits for the
//! leader or for the disk.

mod diagnosis;
mod disk;
mod gateway;
pub mod handover;
mod links;
mod nodes;
mod observer;

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_model::health::Observation;
use khactl_model::state::ClusterState;
use khactl_plan::health::{Assessor, Backends, BackendsCx, Health, Samples};
use khactl_sys::clock::monotonic;

const INTERVAL: Duration = Duration::from_millis(500);
/// The interval of observations and link probes while a fault may be starting or ending, and for how long that lasts.
const FAST_INTERVAL: Duration = Duration::from_millis(250);
const FAST_FOR_MS: u64 = 3_000;

pub fn spawn(agent: &Arc<Agent>, member: &Arc<Member>) {
    khactl_net::verify_certificates_at(time::agreed_s);
    let stopping = agent.tasks.stopping();
    let (tasks, agent, member) = (&agent.tasks, Arc::clone(agent), Arc::clone(member));
    tasks.spawn("health", async move {
        handover::resume_etcd(&agent);
        let _disk = disk::start(&agent, &member);
        tokio::select! {
            () = assess(&agent, &member) => {}
            () = links::run(&member) => {}
            () = Box::pin(nodes::run(&member)) => {}
            () = Box::pin(diagnosis::run(&agent, &member)) => {}
            () = gateway::run(&member) => {}
            () = Box::pin(handover::run(&agent, &member)) => {}
            () = stopping => {}
        }
        time::forget_majority();
    });
}

fn observes_fast(member: &Member) -> bool {
    time::boot_ms() < member.health.measurements().fast_until_ms
}

fn observe_fast(member: &Member) {
    member.health.measurements().fast_until_ms = time::boot_ms() + FAST_FOR_MS;
}

async fn assess(agent: &Agent, member: &Member) {
    let (mut assessor, mut observer) = (Assessor::default(), observer::Observer::default());
    let (mut current, mut cpu) = (CurrentSpec::default(), Samples::default());
    let (mut backends, mut silent) = (Backends::default(), member.views.silent_hosts.subscribe());
    loop {
        let is_fast = observes_fast(member) || member.health.current().is_pending;
        let due = time::next_tick_at(if is_fast { FAST_INTERVAL } else { INTERVAL });
        let has_news = tokio::select! {
            () = time::pause(due.saturating_sub(monotonic())) => false,
            () = member.health.reassess.notified() => true,
            Ok(()) = silent.changed() => {
                let health = member.health.current();
                steer(member, &mut backends, &health, &member.cluster.state());
                // The next observation is to show the silence, which only in external mode is normal.
                if health.observations.values().any(|(host, _)| host.demand.is_some()) {
                    member.wakeups.vip.notify_one();
                    observe_fast(member);
                }
                continue;
            }
        };
        let now_ms = time::boot_ms();
        if !has_news {
            cpu.succeed(monotonic().saturating_sub(due).as_micros(), now_ms);
        }
        let state = member.cluster.state();
        let Some(spec) = current
            .of(&state)
            .filter(|_| member.membership.removed().is_none())
        else {
            member.health.assessment.send_replace(Arc::default());
            time::forget_majority();
            continue;
        };
        let mut own = observer.observe(agent, member, &state, &spec, now_ms);
        own.cpu = Some(cpu.timing(now_ms));
        own.blocked_vip = assessor.has_found_vip_blocked(own.host_id, now_ms);
        let (own_id, is_stalled) = (own.host_id, own.is_stalled());
        let health = Arc::new(Health {
            is_paused: member.is_paused(),
            ..assessor.assess(&state, &spec, member.health.observe(own), now_ms)
        });
        if let Some(majority_ms) = health.majority_ms(&state) {
            time::follow_majority(majority_ms, now_ms);
        }
        let before = member.health.assessment.send_replace(Arc::clone(&health));
        if has_news
            || is_stalled
                != before
                    .observation(own_id)
                    .is_some_and(Observation::is_stalled)
        {
            member.health.news.send_replace(());
        }
        steer(member, &mut backends, &health, &state);
        let changed = faults(&before) != faults(&health);
        if changed {
            tracing::info!(hosts = ?health.hosts, impaired = ?health.impaired, links = ?health.links, clients = ?health.clients, overloaded = ?health.overloaded,
                "the assessment of hosts and links has changed");
            observe_fast(member);
            member.wakeups.vip.notify_one();
        }
        // The next decision may depend on what khavip and etcd report.
        let has_marks =
            !(health.hosts.is_empty() && health.links.is_empty() && health.clients.is_empty());
        if is_fast && has_marks {
            member.wakeups.vip.notify_one();
            member.wakeups.etcd.notify_one();
        }
    }
}

/// Decides how the balancer treats each API server, and has any change pushed to khavip.
fn steer(member: &Member, backends: &mut Backends, health: &Health, state: &ClusterState) {
    let silent = member.views.silent_hosts.borrow().clone();
    let cx = BackendsCx {
        health,
        state,
        own_id: member.cluster.record.host_id,
        silent: &silent,
        gate: member,
        now_ms: time::boot_ms(),
    };
    let (treatment, permits) = backends.decide(&cx);
    let by_subject = permits
        .into_iter()
        .map(|permit| ((permit.action(), permit.subject().to_owned()), permit));
    member
        .health
        .measurements()
        .reset_permits
        .extend(by_subject);
    let before = member.health.backends.send_replace(treatment.clone());
    if before.avoided != treatment.avoided {
        observe_fast(member);
    }
    if before != treatment {
        member.wakeups.vip.notify_one();
    }
}

/// The marks without their figures.
fn faults(health: &Health) -> impl PartialEq {
    let hosts = health
        .hosts
        .iter()
        .map(|(id, mark)| ((*id, 0), mark.is_active, mark.fault.name()));
    let links = health
        .links
        .iter()
        .map(|(ends, mark)| (*ends, mark.is_active, mark.fault.name()));
    let clients = health
        .clients
        .iter()
        .map(|(id, mark)| ((0, *id), mark.is_active, ""));
    hosts.chain(links).chain(clients).collect::<Vec<_>>()
}
