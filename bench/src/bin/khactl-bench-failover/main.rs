//! `make bench-failover`: injects the same faults into keepalived with haproxy and two khactl profiles, and measures the effect
//! on a client.
//!
//! The results never fail the run. The tests assert the guarantees.

mod binaries;
mod clients;
mod contender;
mod fault;
mod journal;
mod keepalived;
mod khactl;
mod load;
mod picture;
mod recipe;
mod routed;
mod row;
mod schedule;
mod session;
mod side;
mod table;
mod target;
mod trial;
mod watcher;
mod wires;

use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::{Parser, Subcommand};
use khactl_bench::report::{Report, cluster_caption};
use khactl_lab::measure::{micros, now_us};
use khactl_tests::{Random, binaries_dir, put_into};

use contender::Contender;
use fault::Fault;
use journal::Journal;
use row::Row;
use schedule::Wanted;

/// Trials that may fail in one run. Each costs a new cluster.
const FAILURES_MAX: usize = 5;

const DOCUMENT: &str = "failover.md";

/// Measures failovers on lab hosts of this machine; needs root, keepalived and haproxy. Earlier results
/// for the same binaries are reused from the journal.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Rounds per contender and fault
    #[arg(
        long,
        value_name = "N",
        env = "KHACTL_BENCH_ROUNDS",
        default_value_t = 20
    )]
    rounds: usize,
    /// Start no round after this many minutes
    #[arg(long, value_name = "N", env = "KHACTL_BENCH_MINUTES")]
    minutes: Option<u64>,
    /// Measure only these faults
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FAULT")]
    only: Vec<Fault>,
    /// Measure these contenders; several keepalived configurations run concurrently, which can overstate their outages
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "CONTENDER",
        default_values = ["keepalived-haproxy", "khactl-lan", "khactl-fast"]
    )]
    contenders: Vec<Contender>,
    /// Where the trials are kept (default: in the cache)
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    /// Discard the journal's results
    #[arg(long)]
    fresh: bool,
    /// Show the latest results without measuring
    #[arg(long, conflicts_with = "fresh")]
    show: bool,
    /// Write failover.json and failover.svg to this directory, and the table to its failover.md
    #[arg(long, value_name = "DIR")]
    into: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// What keepalived's fastest configuration runs on every host
    #[command(hide = true)]
    Watch { target: SocketAddr },
    /// What Kubernetes clients see when a host is lost
    Clients(clients::Arguments),
    /// The outage of a routed VIP, with and without BFD
    Routed {
        /// Power losses for each of the two
        #[arg(long, env = "KHACTL_BENCH_ROUNDS", default_value_t = 3)]
        rounds: usize,
        /// Write the results to this page
        #[arg(long, value_name = "FILE")]
        into: Option<PathBuf>,
    },
    /// Whether the VIP stays where it is while the machine is busy and disks stall
    Load {
        /// How long, for each profile
        #[arg(long, default_value_t = 10)]
        minutes: u64,
        /// Measure only these profiles
        #[arg(long, value_enum, value_delimiter = ',', value_name = "CONTENDER")]
        contenders: Vec<Contender>,
        /// Write the results to failover.md in this directory
        #[arg(long, value_name = "DIR")]
        into: Option<PathBuf>,
    },
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    match &arguments.command {
        Some(Command::Watch { target }) => watcher::watch(*target),
        Some(Command::Clients(arguments)) => clients::run(arguments),
        Some(Command::Load {
            minutes,
            contenders,
            into,
        }) => load(*minutes, contenders, into.as_deref()),
        Some(Command::Routed { rounds, into }) => routed::run(*rounds, into.as_deref()),
        None => bench(&arguments),
    }
}

fn bench(arguments: &Arguments) -> anyhow::Result<()> {
    let mut report = Report::begin(table::TABLE);
    let path = arguments.journal.clone().unwrap_or_else(default_journal);
    let binaries = (!arguments.show)
        .then(|| binaries::digest(&binaries_dir()))
        .transpose()?;
    let mut journal = Journal::open(&path, binaries, arguments.fresh)?;
    let mut whole = Ok(());
    if !arguments.show {
        whole = measure(&wanted(arguments)?, arguments.minutes, &mut journal);
    }
    report.rows = Row::all(journal.trials());
    if let Some(directory) = &arguments.into {
        publish(&report, directory)?;
    }
    println!("\n{report}");
    whole.context("not everything was measured")
}

/// Runs the load test for each chosen profile.
fn load(minutes: u64, chosen: &[Contender], into: Option<&Path>) -> anyhow::Result<()> {
    let profiles = Contender::ALL
        .into_iter()
        .filter(|one| one.is_khactl() && (chosen.is_empty() || chosen.contains(one)));
    let mut lines = String::new();
    for profile in profiles {
        let loaded = load::measure(profile, minutes)?;
        println!("{loaded}");
        // Writing into a string does not fail.
        let _ = writeln!(lines, "- {loaded}");
    }
    match into {
        None => Ok(()),
        Some(directory) => put_into(&directory.join(DOCUMENT), "load", &lines),
    }
}

fn wanted(arguments: &Arguments) -> anyhow::Result<Wanted> {
    if arguments.rounds == 0 {
        bail!("there is no round to measure: give 1 or more");
    }
    let contenders = Contender::ALL
        .into_iter()
        .filter(|one| arguments.contenders.contains(one))
        .collect();
    let faults = Fault::ALL
        .into_iter()
        .filter(|fault| arguments.only.is_empty() || arguments.only.contains(fault))
        .collect();
    Ok(Wanted {
        contenders,
        faults,
        rounds: arguments.rounds,
    })
}

/// Runs all remaining trials. After a failure it continues with a new cluster.
fn measure(wanted: &Wanted, minutes: Option<u64>, journal: &mut Journal) -> anyhow::Result<()> {
    let mut random = Random::seeded();
    let mut failures = 0;
    let end_us = minutes.map_or(u64::MAX, |minutes| {
        now_us() + micros(Duration::from_secs(minutes * 60))
    });
    while now_us() < end_us
        && let Some(block) = wanted.left(&journal.keys()).first()
    {
        let ended = panic::catch_unwind(AssertUnwindSafe(|| {
            session::run(block, journal, &mut random, end_us)
        }));
        let Err(error) = ended.unwrap_or_else(|_already_printed| Err(anyhow!("see above"))) else {
            continue;
        };
        failures += 1;
        eprintln!("a trial failed: {error:#}");
        if failures == FAILURES_MAX {
            bail!("{failures} trials failed");
        }
    }
    Ok(())
}

fn publish(report: &Report<Row>, directory: &Path) -> anyhow::Result<()> {
    report.write_json(&directory.join("failover.json"))?;
    let plot = picture::draw(&report.rows, &report.machine.to_string());
    let path = directory.join("failover.svg");
    fs::write(&path, plot).with_context(|| format!("cannot write {}", path.display()))?;
    report.publish(&directory.join(DOCUMENT), &cluster_caption(&report.machine))
}

fn default_journal() -> PathBuf {
    let cache = std::env::var_os("KHACTL_CACHE").map_or_else(
        || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache/khactl"),
        PathBuf::from,
    );
    cache.join("bench-failover/trials.jsonl")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Arguments {
        Arguments::parse_from(line.split(' '))
    }

    #[test]
    fn one_keepalived_is_wanted_by_default_and_others_by_name() {
        let all = wanted(&parse("khactl-bench-failover --rounds 20")).unwrap();
        assert_eq!((all.contenders.len(), all.faults.len()), (3, 16));
        assert_eq!(all.contenders[0], Contender::KeepalivedHaproxy);
        let other = parse("khactl-bench-failover --contenders keepalived-usual --rounds 1");
        let other = wanted(&other).unwrap();
        assert_eq!(other.contenders, [Contender::KeepalivedUsual]);
        let part =
            "khactl-bench-failover --only host-lost,cut-off --contenders khactl-fast --rounds 3";
        let part = wanted(&parse(part)).unwrap();
        assert_eq!(part.contenders, [Contender::KhactlFast]);
        assert_eq!(part.faults, [Fault::CutOff, Fault::HostLost]);
        assert!(wanted(&parse("khactl-bench-failover --rounds 0")).is_err());
    }
}
