//! Collects what explains a fault in the status. The results travel with this host's observation, so the status never waits for them.

use std::net::SocketAddr;
use std::time::Duration;

use khactl_agent_pki::api_client::api_with_timeout;
use khactl_agent_preflight::{self as preflight, node, ranges};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_kube::{Api, flow_control};
use khactl_model::status::diagnosis::Interruption;

/// The intervals are multiples of the assessment's, so they add no wake-up.
const INTERVAL: Duration = Duration::from_secs(1);
const USERS_INTERVAL: Duration = Duration::from_secs(5);
const EXITS_INTERVAL: Duration = Duration::from_secs(5);
const RESOURCES_INTERVAL: Duration = Duration::from_secs(15);
const REQUIREMENTS_INTERVAL_MS: u64 = 60_000;
const INTERRUPTION_SHOWN_MS: u64 = 300_000;

pub(super) async fn run(agent: &Agent, member: &Member) {
    tokio::join!(
        resources(agent, member),
        requirements(agent, member),
        interruptions(member),
        busiest_users(member)
    );
}

async fn resources(agent: &Agent, member: &Member) {
    let mut current = CurrentSpec::default();
    loop {
        agent.processes.sample_oom_kills();
        let mut processes = vec![("khad", std::process::id())];
        for (name, process) in agent.processes.facts() {
            processes.extend(process.running.then_some((name.as_str(), process.pid)));
        }
        let exhausted = khactl_host::resources::exhausted(processes).await;
        member.health.measurements().diagnosis.exhausted = exhausted;
        // khanode reports these on a member that it serves. A witness never uses the ranges.
        let state = member.cluster.state();
        let own = state.host_by_id(member.cluster.record.host_id);
        let is_witness = own.is_some_and(|own| own.role == khactl_model::state::Role::Witness);
        let spec = (current.of(&state)).filter(|spec| !node::serves_members(spec) && !is_witness);
        let overlaps = spec.map(|spec| ranges::problems(&spec));
        member.health.measurements().overlaps = overlaps.unwrap_or_default();
        time::tick(RESOURCES_INTERVAL).await;
    }
}

/// Repeats the cheap checks of a join: at khad's start, once a minute, and after a component's quick exit, which they may explain.
async fn requirements(agent: &Agent, member: &Member) {
    let (mut current, mut due_ms, mut known_exits) = (CurrentSpec::default(), 0, 0);
    loop {
        let exits: u32 = agent
            .processes
            .facts()
            .values()
            .map(|it| it.quick_exits)
            .sum();
        if time::boot_ms() >= due_ms || exits > known_exits {
            let spec = current.of(&member.cluster.state());
            if let Some(mode) = spec.map(|spec| spec.control_plane.mode) {
                let unmet = preflight::unmet(&member.cluster.record.host_name, mode).await;
                member.health.measurements().unmet = unmet;
                due_ms = time::boot_ms() + REQUIREMENTS_INTERVAL_MS;
            }
        }
        known_exits = exits;
        time::tick(EXITS_INTERVAL).await;
    }
}

async fn interruptions(member: &Member) {
    let (mut before, mut last) = (None, None);
    loop {
        time::tick(INTERVAL).await;
        let (found, at_ms) = (member.health.current().interruption_ms(), time::boot_ms());
        if let Some(delay_ms) = found.filter(|_| found != before) {
            last = Some(Interruption { at_ms, delay_ms });
        }
        before = found;
        last = last.filter(|known| at_ms.saturating_sub(known.at_ms) < INTERRUPTION_SHOWN_MS);
        member.health.measurements().diagnosis.interruption = last;
    }
}

/// Whether this host's API server is slow now; `None` if it is not, and the status reports no overload either.
fn overload_lasts(member: &Member) -> Option<bool> {
    let (health, own_id) = (member.health.current(), member.cluster.record.host_id);
    let is_slow = health
        .observation(own_id)
        .is_some_and(khactl_plan::health::is_strained);
    (is_slow || health.overloaded.contains_key(&own_id)).then_some(is_slow)
}

async fn busiest_users(member: &Member) {
    let mut client: Option<Api> = None;
    loop {
        time::tick(INTERVAL).await;
        match overload_lasts(member) {
            None => {
                client = None;
                member.health.measurements().diagnosis.busiest_users.clear();
            }
            Some(false) => {}
            Some(true) => {
                client = Box::pin(ask(member, client)).await;
                time::tick(USERS_INTERVAL).await;
            }
        }
    }
}

/// Returns the client if it worked, because a new connection to an overloaded server takes long.
async fn ask(member: &Member, client: Option<Api>) -> Option<Api> {
    let cluster = &member.cluster;
    let api = if let Some(api) = client {
        api
    } else {
        let port = cluster
            .state()
            .readable_spec()?
            .control_plane
            .api_server
            .port;
        let address = SocketAddr::new(cluster.record.address, port);
        api_with_timeout(cluster, address, Some(flow_control::TIMEOUT)).ok()?
    };
    let users = flow_control::busiest_users(&api)
        .await
        .inspect_err(|error| tracing::debug!(%error, "the API server did not list its requests"))
        .ok()?;
    // An answer from after the overload does not replace one that shows its cause.
    let is_current = overload_lasts(member) == Some(true);
    let mut measured = member.health.measurements();
    if is_current || measured.diagnosis.busiest_users.is_empty() {
        measured.diagnosis.busiest_users = users;
    }
    Some(api)
}
