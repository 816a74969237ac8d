//! `make bench-clients`: a lost host as writers, watches and open connections see it, over TLS to real API servers.

mod figures;
mod growth;
mod impaired;
mod loss;
mod traffic;

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::{Args, ValueEnum};
use khactl_bench::report::cluster_caption;
use khactl_tests::{Cluster, Machine, SOON, put_into, until};

use crate::contender::Contender;
use traffic::{Pace, Traffic};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Power loss of the host with every role, beside keepalived and haproxy
    Loss,
    /// The same for a host that only holds the VIP
    HolderLoss,
    /// The same for a host that only leads etcd
    LeaderLoss,
    /// 500 and 5,000 connections on 3 and 5 hosts
    Growth,
    /// Needless elections of etcd's fast profile under load
    Elections,
    /// An MTU black hole, a lost gateway and a slow disk, beside keepalived and haproxy; a round takes five minutes
    Impaired,
}

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[arg(value_enum, default_values = ["loss", "holder-loss", "leader-loss", "growth", "elections"])]
    parts: Vec<Part>,
    /// Rounds of the power-loss and impaired-host tests
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Duration of the elections test
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Write the tables into clients.md in this directory, and the plot beside it
    #[arg(long, value_name = "DIRECTORY")]
    into: Option<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    for part in &arguments.parts {
        let caption = cluster_caption(&Machine::read());
        let (name, table) = match part {
            Part::Loss => {
                let figures = loss::measure(loss::Roles::All, arguments.rounds)?;
                if let Some(directory) = &arguments.into {
                    fs::write(directory.join("clients.svg"), figures.plot())?;
                }
                ("loss", figures.table())
            }
            Part::HolderLoss => (
                "holder-loss",
                loss::measure(loss::Roles::Vip, arguments.rounds)?.table(),
            ),
            Part::LeaderLoss => (
                "leader-loss",
                loss::measure(loss::Roles::Etcd, arguments.rounds)?.table(),
            ),
            Part::Impaired => ("impaired", impaired::measure(arguments.rounds)?),
            Part::Growth => ("growth", growth::measure()?),
            Part::Elections => ("elections", elections(arguments.minutes)),
        };
        let text = format!("{caption}\n\n{table}");
        println!("{text}");
        if let Some(directory) = &arguments.into {
            put_into(&directory.join("clients.md"), name, &text)?;
        }
    }
    Ok(())
}

/// A cluster whose certificate also has keepalived's address.
fn form(name: &str, hosts: usize, etcd_profile: &str) -> Cluster {
    let cluster = Cluster::boot(name, hosts);
    let keepalived = Contender::KeepalivedHaproxy.vip();
    cluster.form_from(&format!(
        "{}    apiServer: {{extraSans: [{keepalived}]}}\n    etcd: {{profile: {etcd_profile}}}\n",
        cluster.spec().yaml()
    ));
    cluster
}

fn elections(minutes: u64) -> String {
    let cluster = form("benchelect", 3, "fast");
    let term = || {
        until("etcd reports its term", SOON, || {
            cluster
                .status("cp1")?
                .etcd
                .iter()
                .filter_map(|member| Some(member.health.as_ref()?.term))
                .max()
        })
    };
    let first = term();
    let writes = Traffic::writes(
        &cluster,
        "load",
        Contender::KhactlLan.target(),
        Pace::SATURATING,
    );
    thread::sleep(Duration::from_mins(minutes));
    let (count, longest_ms) = (writes.count(), writes.longest_gap_ms(0));
    let timing = cluster
        .status("cp1")
        .and_then(|status| status.etcd_timing)
        .unwrap_or_default();
    format!(
        "| Minutes | Writes | Elections | Longest write gap | fsync p99 | Round trip |\n|---|---|---|---|---|---|\n\
         | {minutes} | {count} | {} | {longest_ms:.0} ms | {} ms | {:.1} ms |\n",
        term() - first,
        timing.fsync_p99_us / 1_000,
        f64::from(timing.round_trip_us) / 1e3
    )
}

fn ms_between(from_us: u64, to_us: u64) -> f64 {
    Duration::from_micros(to_us.saturating_sub(from_us)).as_secs_f64() * 1e3
}
