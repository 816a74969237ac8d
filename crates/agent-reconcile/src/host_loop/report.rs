//! The part of a host's report that follows from its facts and its plan.

use std::collections::BTreeMap;

use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::facts::{ComponentReport, Facts, HostReport};
use khactl_model::status::Problem;
use khactl_plan::{HostPlan, crash_of, exits_of};

use crate::takeover;

pub(super) fn report(
    host_id: u64,
    arguments: u64,
    facts: &Facts,
    plan: &HostPlan,
    failures: &[Problem],
) -> HostReport {
    let components = plan
        .components
        .iter()
        .filter_map(|(name, status)| {
            let component = ComponentName::parse(name)?;
            let process = facts.processes.get(&component);
            Some(ComponentReport {
                name: component,
                state: status.state(),
                detail: status.why().to_owned(),
                pid: process.filter(|p| p.running).map(|p| p.pid),
                quick_exits: process.map_or(0, |p| p.quick_exits),
                ran_ms: process
                    .filter(|p| p.running)
                    .map_or(0, |p| time::boot_ms().saturating_sub(p.started_at_ms)),
                crash: crash_of(facts, component),
                unexpected_exits: exits_of(facts, component),
            })
        })
        .collect();
    let certificates: BTreeMap<_, _> = facts
        .leaves
        .iter()
        .map(|(name, cert)| (name.clone(), cert.not_after_s))
        .collect();
    HostReport {
        host_id,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        machine: takeover::machine(),
        components,
        vip: facts.vip.clone(),
        problems: plan.problems.iter().chain(failures).cloned().collect(),
        certificates,
        arguments,
        outdated: plan.outdated.clone(),
        unready: facts
            .probes
            .get(&ComponentName::KubeApiserver)
            .is_some_and(|probe| probe.failing),
        etcd_generation: facts.etcd_generation,
        etcd_startup_hash: khactl_plan::startup_hash(facts),
        feature_level: khactl_plan::spec::features::SUPPORTED_LEVEL,
        boot_id: khactl_sys::boot::id().unwrap_or_default(),
        reboot_required: khactl_host::reboot::is_required(),
        can_reboot: khactl_host::reboot::is_possible(),
        ..HostReport::default()
    }
}

pub(super) fn kept_store(host: &str, path: &std::path::Path) -> Problem {
    let text = format!(
        "{} contains a Raft store that a repair quarantined",
        khactl_agent_state::disk_usage::with_size(path)
    );
    Problem::new(codes::REPLACED_DATA, text)
        .on(host)
        .with_advice("delete it once you no longer need it to find the cause")
}

pub(super) fn full_disk(host: &str) -> Problem {
    let text = "the disk with the Raft store is full: this host cannot accept cluster changes";
    Problem::new(codes::RAFT_DISK_FULL, text).on(host)
}
