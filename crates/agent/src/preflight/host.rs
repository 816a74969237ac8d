//! The host itself: its kernel, its clock, its disk, its names, its users, and what others have left on it. Facts are
//! gathered here and judged by the plan.

use khactl_host::network;
use khactl_host::preflight::{self as gather, Seen};
use khactl_model::spec::ValidSpec;
use khactl_plan::preflight::{cgroups, clock, disk_sync, kernel, leftovers, names, swap, users};
use khactl_proto::v1::{Finding, finding::Level};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use super::judged;
use crate::error::chain;
use crate::state::agent::Agent;

/// What can be seen at once.
pub(super) async fn seen(agent: &Agent, spec: Option<&ValidSpec>) -> Vec<Finding> {
    let Seen {
        kernel: release,
        cgroups: groups,
        swap: areas,
        clock: store,
        leftovers: left,
        users: accounts,
    } = gather::look(PathBuf::from("/")).await;
    let in_force = in_force(agent);
    let spec = spec.or(in_force.as_ref());
    let vips: Vec<IpAddr> = spec
        .into_iter()
        .flat_map(|spec| &spec.vip.addresses)
        .map(|vip| vip.address())
        .collect();
    let mode = spec.map(|spec| spec.control_plane.mode);
    let declared = leftovers::Declared { mode, vips: &vips };
    let mut found = vec![
        kernel::judge(&release),
        cgroups::judge(&groups),
        swap::judge(&areas),
    ];
    found.extend(clock::judge(&store));
    found.extend(leftovers::judge(&left, declared));
    found.extend(users::judge(&accounts, mode));
    found.into_iter().map(judged).collect()
}

/// What must be measured, or waited for, and the 99th percentile of the disk's syncs in microseconds.
pub(super) async fn measured(
    agent: &Agent,
    spec: Option<&ValidSpec>,
) -> (Vec<Finding>, Option<u32>) {
    let others = others(agent, spec);
    let ((disk, fsync_p99_us), told) =
        tokio::join!(disk(agent), gather::names(&agent.config.host_name, &others));
    let own: BTreeSet<IpAddr> = network::interfaces()
        .unwrap_or_default()
        .into_iter()
        .flat_map(|interface| interface.addresses)
        .map(|(address, _)| address)
        .collect();
    let names = names::judge(&told, &own).into_iter().map(judged);
    (std::iter::once(disk).chain(names).collect(), fsync_p99_us)
}

async fn disk(agent: &Agent) -> (Finding, Option<u32>) {
    let measured = gather::disk_sync(&agent.config.data_dir).await;
    let p99_us = measured
        .as_ref()
        .ok()
        .map(|facts| facts.p99_us.try_into().unwrap_or(u32::MAX));
    let finding = match measured {
        Ok(facts) => judged(disk_sync::judge(&facts)),
        Err(error) => Finding {
            level: Level::Warning.into(),
            check: "fsync".into(),
            finding: format!("disk latency could not be measured: {}", chain(&error)),
            cure: "check that the data directory is writable, then try again".into(),
            code: "KHA1119".into(),
        },
    };
    (finding, p99_us)
}

/// The spec that this host's cluster goes by, if it is a member.
pub(super) fn in_force(agent: &Agent) -> Option<ValidSpec> {
    agent.node()?.state().readable_spec()
}

/// The names of the other hosts, as far as anybody has told them.
fn others(agent: &Agent, spec: Option<&ValidSpec>) -> Vec<String> {
    let mut others = BTreeSet::new();
    if let Some(spec) = spec {
        others.extend(spec.vip.preference.iter().cloned());
        others.extend(spec.balancer.weights.keys().cloned());
    }
    if let Some(node) = agent.node() {
        others.extend(node.state().hosts.keys().cloned());
    }
    others.remove(&agent.config.host_name);
    others.into_iter().collect()
}
