//! How the reset of open connections scales. The holder is cut off from the network, which to the others equals a power loss.

use std::fmt::Write as _;
use std::fs;

use khactl_tests::{Cluster, LONG, SOON, Series, until};

use super::{form, ms_between};
use crate::contender::Contender;
use crate::khactl::whole;

const ROUNDS: usize = 3;

pub(super) fn measure() -> anyhow::Result<String> {
    let mut table = String::from(
        "| Hosts | Connections | All reset after the takeover | More memory on the holder | On another host |\n|---|---|---|---|---|\n",
    );
    for hosts in [3, 5] {
        let cluster = form("benchgrow", hosts, "standard");
        let idle: Vec<f64> = cluster
            .names()
            .iter()
            .map(|host| memory_mib(&cluster, host))
            .collect();
        for connections in [500, 5_000] {
            let (mut times, mut held, mut grown) = (Vec::new(), 0.0_f64, 0.0_f64);
            let mut former = Vec::new();
            for _ in 0..ROUNDS {
                let holder = until("the lease is whole", LONG, || whole(&cluster));
                until("earlier clients are forgotten", SOON, || {
                    let known = |host: &String| {
                        cluster
                            .vip_status(host)
                            .map_or(0, |status| status.shared_clients)
                    };
                    cluster
                        .names()
                        .iter()
                        .all(|host| known(host) < 100)
                        .then_some(())
                });
                let clients = cluster.idle_clients(&[Contender::KhactlLan.target()], connections);
                former.push(holder.clone());
                for (host, idle) in cluster.names().iter().zip(&idle) {
                    // A host that has held the connections keeps that memory for a while.
                    let most = if former.contains(host) {
                        &mut held
                    } else {
                        &mut grown
                    };
                    *most = most.max(memory_mib(&cluster, host) - idle);
                }
                cluster.lab().cut(&holder)?;
                let reset_us = clients.await_reset();
                let takeovers = cluster
                    .names()
                    .into_iter()
                    .filter_map(|host| cluster.vip_status(&host)?.takeover);
                let taken_ms = takeovers
                    .map(|takeover| takeover.at_boottime_ms)
                    .max()
                    .unwrap_or(0);
                times.push(ms_between(taken_ms * 1_000, reset_us));
                cluster.lab().heal(&holder)?;
            }
            cluster.step(&format!("{connections} connections: {times:.0?} ms"));
            if let Some(Series { median, worst, .. }) = Series::new(times) {
                writeln!(
                    table,
                    "| {hosts} | {connections} | {median:.0} ms ({worst:.0}) | {held:.1} MiB | {grown:.1} MiB |"
                )?;
            }
        }
    }
    Ok(table)
}

/// The anonymous memory of khad and khavip.
fn memory_mib(cluster: &Cluster, host: &str) -> f64 {
    let processes = ["khad", "khavip"]
        .into_iter()
        .flat_map(|name| cluster.host(host).processes_named(name));
    let kib = processes.filter_map(|process| {
        let status = fs::read_to_string(format!("/proc/{}/status", process.pid)).ok()?;
        status.lines().find_map(|line| {
            line.strip_prefix("RssAnon:")?
                .trim_end_matches("kB")
                .trim()
                .parse::<f64>()
                .ok()
        })
    });
    kib.sum::<f64>() / 1024.0
}
