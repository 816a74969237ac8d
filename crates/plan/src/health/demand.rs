//! Tells an API server that is busy from one that is broken: the busy one does more work than its peers.

use khactl_model::health::{Activity, Demand, Observation};
use std::collections::VecDeque;

use super::Observations;
use super::fault::Overload;
use super::findings::OVERLOAD_US;

/// As long as the median of the readiness checks, with which the rates are compared.
const WINDOW_MS: u64 = 6_000;
/// The balancers' checks alone make an API server work several times in this time.
const STALLED_MS: u64 = 450;
/// The balancers' default timeout.
const SLOW_MS: u64 = 500;
/// The CPU time and the bytes per second by which a loaded server exceeds twice those of the least loaded one.
const MARGIN: (u64, u64) = (50, 64 << 10);
/// The same that count as load without a comparison, if all servers are slow.
const HEAVY: (u64, u64) = (500, 256 << 10);

/// A readiness check of this length is reason to ask the server for its open requests.
const STRAINED_MS: u64 = 100;
/// A strained server that uses this much CPU time per second is slow because of its own work, and not only because it waits for etcd.
const BUSY_CPU_MS: u64 = 150;
/// So many open requests of one user are load, even if a CPU limit keeps the server from doing more work than its peers.
const FLOOD_REQUESTS: u32 = 40;

/// A probe that has failed is repeated on a new TLS connection, and the agent waits for the CPU at each step.
const WAKEUPS_PER_PROBE: u64 = 40;

/// Turns the readings of one process into rates. Times are milliseconds of CLOCK_BOOTTIME.
#[derive(Debug, Clone, Default)]
pub struct Meter(VecDeque<(u64, Activity)>);

impl Meter {
    pub fn read(&mut self, now: Activity, now_ms: u64) -> Demand {
        // The counters of a new process start over.
        self.0.retain(|(at_ms, then)| {
            now_ms - at_ms <= WINDOW_MS && then.cpu_ms <= now.cpu_ms && then.bytes <= now.bytes
        });
        self.0.push_back((now_ms, now));
        let (first_ms, first) = self.0[0];
        let per_s = |amount: u64| (amount * 1_000).checked_div(now_ms - first_ms).unwrap_or(0);
        // CPU time alone is too coarse for half a second.
        let stalled_ms = if now.bytes > 0 {
            STALLED_MS
        } else {
            WINDOW_MS / 2
        };
        Demand {
            cpu_ms_per_s: per_s(now.cpu_ms - first.cpu_ms),
            bytes_per_s: per_s(now.bytes - first.bytes),
            is_stalled: self
                .0
                .iter()
                .any(|(at_ms, then)| *then == now && now_ms - at_ms >= stalled_ms),
        }
    }
}

/// The figures of an API server, whether or not it is overloaded.
pub(super) fn figures(host: &Observation) -> Option<Overload> {
    let api = host.api?;
    Some(Overload {
        check_ms: api.failing_ms.max((api.median_us / 1_000).into()),
        demand: host.demand?,
    })
}

/// Whether the host's API server works, but answers more slowly than an idle one.
pub fn is_strained(host: &Observation) -> bool {
    let is_late = host.api.is_some_and(|api| api.late > 0);
    let has_etcd = host.etcd.is_some_and(|etcd| etcd.has_leader);
    let is_slow = figures(host).is_some_and(|own| is_late || own.check_ms >= STRAINED_MS);
    // A server that is starting, or waits for etcd, is slow for another reason.
    is_slow && has_etcd && !host.starting && !host.is_stalled()
}

/// Whether it is so strained that the balancers' checks time out.
pub(super) fn is_slow(host: &Observation) -> bool {
    is_strained(host) && figures(host).is_some_and(|own| own.check_ms >= SLOW_MS)
}

/// Whether more clients would make it noticeably slower for all of its clients.
pub(super) fn is_busy(host: &Observation) -> bool {
    let has_work =
        |own: Overload| own.check_ms >= STRAINED_MS && own.demand.cpu_ms_per_s >= BUSY_CPU_MS;
    is_strained(host) && figures(host).is_some_and(has_work)
}

/// Whether the first API server answers in at most half the time of the second.
pub(super) fn is_much_faster(host: &Observation, other: &Observation) -> bool {
    let is_serving =
        host.runs_api && !host.is_stalled() && host.api.is_some_and(|api| api.probes > 0);
    let (Some(own), Some(other)) = (figures(host), figures(other)) else {
        return false;
    };
    is_serving && 2 * own.check_ms <= other.check_ms
}

/// Whether the host's API server is busy and another one is strained too. Load then explains its slowness as well as a fault would.
pub(super) fn shares_load(all: &Observations, host_id: u64) -> bool {
    all.get(&host_id).is_some_and(|(own, _)| is_busy(own))
        && (all.iter()).any(|(id, (other, _))| *id != host_id && is_strained(other))
}

fn is_flooded(host: &Observation) -> bool {
    let mut users = host.diagnosis.busiest_users.iter();
    users.any(|(_, requests)| *requests >= FLOOD_REQUESTS)
}

/// Whether the host's API server has enough to do to explain any slowness.
pub(super) fn is_loaded(all: &Observations, host: &Observation) -> bool {
    let others = || {
        let others = all.values().filter(|(other, _)| {
            other.host_id != host.host_id && !other.starting && !other.is_stalled()
        });
        others.filter_map(|(other, _)| figures(other))
    };
    let exceeds = |(cpu, bytes)| {
        host.demand
            .is_some_and(|own| own.cpu_ms_per_s >= cpu || own.bytes_per_s >= bytes)
    };
    others().any(|Overload { demand, .. }| {
        exceeds((
            2 * demand.cpu_ms_per_s + MARGIN.0,
            2 * demand.bytes_per_s + MARGIN.1,
        ))
    }) || is_flooded(host)
        || (exceeds(HEAVY) && others().all(|other| other.check_ms >= SLOW_MS))
}

/// For how long the host's lack of CPU time may hold up a probe that its agent sends or answers.
pub(super) fn cpu_wait_ms(host: &Observation) -> u64 {
    host.cpu.map_or(0, |cpu| {
        let each_ms = u64::from(cpu.median_us.saturating_sub(OVERLOAD_US)) / 1_000;
        each_ms * WAKEUPS_PER_PROBE + u64::from(cpu.late_ms)
    })
}

/// Whether that load also explains late timers on the host.
pub(super) fn loads_host(all: &Observations, host: &Observation) -> bool {
    let waits = host
        .cpu
        .is_some_and(|cpu| cpu.median_us >= OVERLOAD_US || cpu.late > 0);
    waits && is_loaded(all, host) && host.demand.is_some_and(|own| own.cpu_ms_per_s >= HEAVY.0)
}

pub(super) fn overload(all: &Observations, host: &Observation) -> Option<Overload> {
    let own = figures(host).filter(|_| is_strained(host))?;
    (is_flooded(host) || (own.check_ms >= SLOW_MS && is_loaded(all, host))).then_some(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_an_overload_only_while_the_server_is_slow() {
        for (median_us, requests, expected) in
            [(200_000, 60, true), (200_000, 5, false), (2_000, 60, false)]
        {
            let mut host = Observation {
                demand: Some(Demand::default()),
                ..Observation::default()
            };
            host.api.get_or_insert_default().median_us = median_us;
            host.etcd.get_or_insert_default().has_leader = true;
            host.diagnosis.busiest_users = vec![("greedy".to_owned(), requests)];
            assert_eq!(overload(&Observations::new(), &host).is_some(), expected);
        }
    }

    #[test]
    fn the_meter_gives_rates_and_notices_a_stall_and_a_new_process() {
        let mut meter = Meter::default();
        let mut read = |cpu_ms, bytes, now_ms| meter.read(Activity { cpu_ms, bytes }, now_ms);
        read(1_000, 5_000, 0);
        let working = read(1_200, 9_000, 2_000);
        assert_eq!((working.cpu_ms_per_s, working.bytes_per_s), (100, 2_000));
        assert!(!read(1_200, 9_000, 2_250).is_stalled);
        assert!(read(1_200, 9_000, 2_500).is_stalled);
        assert_eq!(read(10, 10, 3_000), Demand::default());
    }
}
