//! Gathers facts about the host's kernel, clock, disk, name resolution, users and leftovers of other tools. `khactl_plan` evaluates
//! them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use khactl_agent_state::agent::Agent;
use khactl_errors::{chain, codes};
use khactl_host::network;
use khactl_host::preflight::{self as gather, MachineFacts};
use khactl_model::spec::{Mode, ValidSpec};
use khactl_plan::preflight::{
    Unmet, cgroups, clock, disk_sync, firewall, kernel, leftovers, names, swap, users,
};
use khactl_proto::v1::{Finding, finding::Level};

use super::to_proto;

/// The checks that need no measurement.
pub(super) async fn quick_checks(agent: &Agent, spec: Option<&ValidSpec>) -> Vec<Finding> {
    let facts = gather::inspect(PathBuf::from("/")).await;
    let active = active_spec(agent);
    let spec = spec.or(active.as_ref());
    let vips: Vec<IpAddr> = spec
        .into_iter()
        .flat_map(|spec| &spec.vip.addresses)
        .map(|vip| vip.address())
        .collect();
    let mode = spec.map(|spec| spec.control_plane.mode);
    let declared = leftovers::Declared { mode, vips: &vips };
    let mut found = requirements(&facts, mode);
    found.extend(leftovers::check(&facts.leftovers, declared));
    found.into_iter().map(to_proto).collect()
}

/// What a member needs at its join and ever after.
fn requirements(facts: &MachineFacts, mode: Option<Mode>) -> Vec<khactl_plan::preflight::Finding> {
    let mut found = vec![
        kernel::check(&facts.kernel),
        cgroups::check(&facts.cgroups),
        swap::check(&facts.swap),
    ];
    found.extend(facts.firewalld_closed.then(firewall::closed));
    found.extend(clock::check(&facts.clock));
    found.extend(users::check(&facts.users, mode));
    found
}

/// The requirements that this member does not meet, for the status.
pub async fn unmet(host: &str, mode: Mode) -> Unmet {
    let facts = gather::inspect(PathBuf::from("/")).await;
    Unmet::of(host, requirements(&facts, Some(mode)))
}

/// The slow checks. Also returns the 99th percentile of fsync latency, in microseconds.
pub(super) async fn slow_checks(
    agent: &Agent,
    spec: Option<&ValidSpec>,
) -> (Vec<Finding>, Option<u32>) {
    let other_hosts = other_hosts(agent, spec);
    let ((disk, fsync_p99_us), resolved) = tokio::join!(
        disk(agent),
        gather::names(&agent.config.host_name, &other_hosts)
    );
    let own: BTreeSet<IpAddr> = network::interfaces()
        .unwrap_or_default()
        .into_iter()
        .flat_map(|interface| interface.addresses)
        .map(|(address, _)| address)
        .collect();
    let names = names::check(&resolved, &own).into_iter().map(to_proto);
    (std::iter::once(disk).chain(names).collect(), fsync_p99_us)
}

async fn disk(agent: &Agent) -> (Finding, Option<u32>) {
    let measured = gather::disk_sync(&agent.config.data_dir).await;
    let p99_us = measured
        .as_ref()
        .ok()
        .map(|facts| facts.p99_us.try_into().unwrap_or(u32::MAX));
    let finding = match measured {
        Ok(facts) => to_proto(disk_sync::check(&facts)),
        Err(error) => Finding {
            level: Level::Warning.into(),
            check: "fsync".into(),
            finding: format!("disk latency could not be measured: {}", chain(&error)),
            cure: "check that the data directory is writable, then try again".into(),
            code: codes::DISK_LATENCY_UNKNOWN.into(),
        },
    };
    (finding, p99_us)
}

/// The cluster's active spec, if this host is a member.
pub(super) fn active_spec(agent: &Agent) -> Option<ValidSpec> {
    agent.member()?.cluster.state().readable_spec()
}

/// The names of other hosts that appear in the spec or the cluster state.
fn other_hosts(agent: &Agent, spec: Option<&ValidSpec>) -> Vec<String> {
    let mut other_hosts = BTreeSet::new();
    if let Some(spec) = spec {
        other_hosts.extend(spec.vip.preference.iter().cloned());
        other_hosts.extend(spec.balancer.weights.keys().cloned());
    }
    if let Some(member) = agent.member() {
        other_hosts.extend(member.cluster.state().hosts.keys().cloned());
    }
    other_hosts.remove(&agent.config.host_name);
    other_hosts.into_iter().collect()
}
