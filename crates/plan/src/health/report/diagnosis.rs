//! The causes that no comparison of hosts shows: an overload, an exhausted resource, and a fault that all hosts share.

use khactl_errors::codes;
use khactl_model::health::{Observation, Timing};
use khactl_model::state::ClusterState;
use khactl_model::status::diagnosis::Usage;
use khactl_model::status::{ClusterStatus, Problem};

use super::ended;
use crate::health::{Health, Mark, Overload};

/// The delays on every host from which there is an advisory, and a problem.
const DISK_MS: [u64; 2] = [100, 250];
const CPU_MS: [u64; 2] = [50, 200];
const STUCK_MS: u64 = 5_000;
/// One lost packet delays a probe by less.
const INTERRUPTED_MS: u32 = 500;
/// For this long, an agent's probes may still show that its peers started later.
const STARTED_MS: u64 = 15_000;

pub(super) fn describe(status: &mut ClusterStatus, health: &Health, state: &ClusterState) {
    for host in state.hosts.values() {
        let Some(found) = health.observation(host.id) else {
            continue;
        };
        for usage in &found.diagnosis.exhausted {
            status.problems.push(exhausted(&host.name, usage));
        }
        if let Some(mark) = health.overloaded.get(&host.id) {
            status
                .problems
                .push(overload(&host.name, mark, &found.diagnosis.busiest_users));
        }
    }
    shared_faults(status, health, state.hosts.len());
    status.advisories.extend(interruption(health));
    status.advisories.extend(health.skewed_clocks(state));
}

fn observations(health: &Health) -> impl Iterator<Item = &Observation> {
    health.observations.values().map(|(found, _)| &**found)
}

fn overload(host: &str, mark: &Mark<Overload>, users: &[(String, u32)]) -> Problem {
    let users: Vec<String> = users
        .iter()
        .map(|(name, requests)| format!("{name} ({requests})"))
        .collect();
    let users = if users.is_empty() {
        "it has not listed its busiest users".to_owned()
    } else {
        format!(
            "its busiest users, with their open requests, are {}",
            users.join(", ")
        )
    };
    let text = format!(
        "the API server is overloaded: a readiness check takes {} ms while it uses {} % of a \
         core{}; {users}",
        mark.fault.check_ms,
        mark.fault.demand.cpu_ms_per_s / 10,
        ended(mark)
    );
    Problem::new(codes::API_OVERLOADED, text).on(host)
}

fn exhausted(host: &str, usage: &Usage) -> Problem {
    let Usage {
        resource,
        process,
        used,
        limit,
    } = usage;
    let advice = match resource.as_str() {
        Usage::MEMORY => "find the largest processes with `ps aux --sort -rss`, or add memory",
        Usage::FILES if process.is_empty() => "find their owner with `lsof`, or raise fs.file-max",
        Usage::FILES => {
            "look for a client with many connections in `ss -tnp`, or raise LimitNOFILE of \
             khad.service"
        }
        Usage::PIDS => {
            "find their owner with `ps -eo nlwp,pid,comm --sort -nlwp`, or raise kernel.pid_max \
             and kernel.threads-max"
        }
        Usage::CONNTRACK => {
            "find their source with `conntrack -L`, or raise net.netfilter.nf_conntrack_max"
        }
        _ => "find what uses the resource, or raise its limit",
    };
    let owner = if process.is_empty() {
        "the host"
    } else {
        process.as_str()
    };
    let unit = if resource == Usage::MEMORY {
        " MiB"
    } else {
        ""
    };
    let text = format!("{owner} is running out of {resource}: {used} of {limit}{unit} are in use");
    Problem::new(codes::RESOURCE_EXHAUSTED, text)
        .on(host)
        .about(format!("{process} {resource}").trim_start())
        .with_advice(advice)
}

/// One slow probe is not a measurement.
fn median_ms(timing: Timing) -> u64 {
    if timing.probes < 2 {
        0
    } else {
        u64::from(timing.median_us / 1_000)
    }
}

fn disk_ms(found: &Observation) -> Option<u64> {
    let disk = found.disk?;
    let ms = if disk.failing_ms >= STUCK_MS {
        disk.failing_ms
    } else {
        median_ms(disk)
    };
    // A starved CPU delays the probe of the disk too.
    Some(if ms / 4 > found.cpu.map_or(0, median_ms) {
        ms
    } else {
        0
    })
}

/// The best host's figure counts, and a majority of the members must have one.
fn shared_faults(status: &mut ClusterStatus, health: &Health, members: usize) {
    let best = |figure: fn(&Observation) -> Option<u64>| {
        let figures = || observations(health).filter_map(figure);
        figures()
            .min()
            .filter(|_| figures().count() > members / 2)
            .unwrap_or(0)
    };
    let disk = best(disk_ms);
    let faults = [
        (
            "cpu",
            best(|found| found.cpu.map(median_ms)),
            CPU_MS,
            "is short of CPU time: a wake-up of khad",
            "check the hypervisor, CPU limits, steal time and swapping: `top`, `vmstat 1`",
        ),
        (
            "disk",
            disk,
            DISK_MS,
            if disk >= STUCK_MS {
                "has a stuck disk: a write with fsync"
            } else {
                "has a slow disk: a write with fsync"
            },
            "check the storage that the hosts share, and what else writes to it: `iostat -x 1`, `dmesg`",
        ),
    ];
    for (subject, ms, [advisory_ms, problem_ms], fault, advice) in faults {
        let list = if ms >= problem_ms {
            &mut status.problems
        } else {
            &mut status.advisories
        };
        list.extend((ms >= advisory_ms).then(|| {
            let text = format!("every measured host {fault} takes {ms} ms or more");
            Problem::new(codes::SHARED_FAULT, text)
                .about(subject)
                .with_advice(advice)
        }));
    }
}

fn interruption(health: &Health) -> Option<Problem> {
    let noticed = observations(health).filter_map(|found| {
        let last = found.diagnosis.interruption?;
        Some((
            found.made_ms.saturating_sub(last.at_ms) / 1_000,
            last.delay_ms,
        ))
    });
    let (ago_s, delay_ms) = noticed.min()?;
    let text = format!(
        "all links between the running members were interrupted about {ago_s} s ago: their probes \
         took {delay_ms} ms or more"
    );
    Some(Problem::new(codes::LINKS_INTERRUPTED, text))
}

impl Health {
    /// The least delay of any link, if the recent probes of all links were held up while their hosts kept running.
    pub fn interruption_ms(&self) -> Option<u32> {
        let mut delays = Vec::new();
        for from in observations(self) {
            for to in observations(self).filter(|to| to.host_id != from.host_id) {
                let timing = from.links.get(&to.host_id)?.timing;
                let ms = timing.late_ms.checked_div(timing.late)?;
                let kept_running = from.cpu?.late_ms < ms / 2
                    && from.up.agent_ms > STARTED_MS + u64::from(timing.late_ms);
                delays.push((kept_running && ms >= INTERRUPTED_MS).then_some(ms)?);
            }
        }
        delays.into_iter().min()
    }
}

#[cfg(test)]
mod tests {
    use khactl_model::health::LinkFact;
    use std::sync::Arc;

    use super::*;

    fn timing(median_ms: u32, late_ms: u32) -> Timing {
        Timing {
            probes: 5,
            median_us: median_ms * 1_000,
            late: u32::from(late_ms > 0),
            late_ms,
            failing_ms: 0,
        }
    }

    /// Each host has one timing for its disk and its links.
    fn health(hosts: &[Timing], cpu: Timing) -> Health {
        let mut health = Health::default();
        for (host_id, own) in (1..).zip(hosts) {
            let link = LinkFact {
                timing: *own,
                ..LinkFact::default()
            };
            let mut found = Observation {
                host_id,
                disk: Some(*own),
                cpu: Some(cpu),
                links: (1..=3).map(|id| (id, link.clone())).collect(),
                ..Observation::default()
            };
            found.up.agent_ms = 60_000;
            health.observations.insert(host_id, (Arc::new(found), 0));
        }
        health
    }

    #[test]
    fn a_fault_is_shared_only_if_every_host_of_a_majority_measures_it() {
        let subjects = |disks: &[Timing], cpu: Timing| -> String {
            let mut status = ClusterStatus::default();
            shared_faults(&mut status, &health(disks, cpu), 3);
            status
                .problems
                .into_iter()
                .map(|found| found.subject)
                .collect()
        };
        let (fast, slow) = (timing(1, 0), timing(400, 0));
        let stuck = Timing {
            failing_ms: 6_000,
            ..fast
        };
        assert_eq!(subjects(&[slow, slow, stuck], fast), "disk");
        assert_eq!(subjects(&[slow; 3], slow), "cpu");
        assert_eq!(subjects(&[slow, slow, fast], fast), "");
        assert_eq!(subjects(&[stuck], fast), "");
    }

    #[test]
    fn paused_hosts_are_not_taken_for_an_interruption_of_the_network() {
        let (calm, late) = (timing(1, 0), timing(1, 1_500));
        assert_eq!(health(&[late; 3], calm).interruption_ms(), Some(1_500));
        assert_eq!(health(&[late; 3], late).interruption_ms(), None);
        assert_eq!(health(&[late, late, calm], calm).interruption_ms(), None);
        assert_eq!(health(&[late], calm).interruption_ms(), None);
    }
}
