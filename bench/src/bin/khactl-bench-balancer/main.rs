//! `make bench-balancer`: compares khavip's balancer with haproxy in TCP mode, alternating over the same backends.
//!
//! Everything runs on loopback in a separate network namespace, and shares the machine's cores. A missed target is reported and does
//! not fail the run.

mod backend;
mod contender;
mod idle;
mod wrk;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::Parser;
use khactl_bench::figure::{Figure, Target, Unit};
use khactl_bench::report::{Column, Report, Table};

use backend::Backends;
use contender::{Contender, Proxy};
use wrk::{Load, Outcome};

/// Prepares the namespace: loopback up, and enough reusable ports for several hundred thousand connections.
const PREPARE: &str = "\
ip link set lo up
echo '1024 65000' >/proc/sys/net/ipv4/ip_local_port_range
echo 1 >/proc/sys/net/ipv4/tcp_tw_reuse
echo 4096 >/proc/sys/net/core/somaxconn
exec \"$@\"";

/// Connections of one client at a time, enough to keep a balancer busy.
const CONNECTIONS: u32 = 64;
/// Large responses saturate a balancer with fewer connections.
const CONNECTIONS_OF_LONG: u32 = 8;
/// The most idle connections that fit a limit of 20,000 open files. Each takes two descriptors in the balancer and two in this process.
const IDLE: u32 = 9_500;

/// In the order in which a round measures them.
const MEASUREMENTS: [(&str, Option<Target>); 9] = [
    ("requests/s, connections kept", Some(Target::RatioMin(1.0))),
    ("  p99, ms", Some(Target::RatioMax(1.1))),
    ("  processor microseconds of each", None),
    ("requests/s, a connection each", Some(Target::RatioMin(1.0))),
    ("  p99, ms", Some(Target::RatioMax(1.1))),
    ("  processor microseconds of each", None),
    ("MiB/s, large responses", None),
    ("  processor seconds per GiB", Some(Target::RatioMax(1.2))),
    (
        "MiB resident for 10,000 idle connections",
        Some(Target::MedianMax(64.0)),
    ),
];

/// One contender's values in one round.
type Round = [f64; MEASUREMENTS.len()];

const TABLE: Table<Figure> = Table {
    columns: &[
        Figure::NAME,
        Column::Number("KHAVIP", |row| row.median_cell(row.khactl.as_ref())),
        Column::Number("HAPROXY", |row| row.median_cell(row.baseline.as_ref())),
        Figure::RATIO,
        Figure::TARGET,
    ],
    footnote: Some("medians over all rounds; a ratio is taken in each round"),
};

/// Measures khavip's balancer and haproxy; needs root, haproxy and wrk.
#[derive(Debug, Parser)]
struct Arguments {
    /// Rounds per measurement
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds per load test
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Write all values to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the table to balancer.md in this directory
    #[arg(long, value_name = "DIR")]
    into: Option<PathBuf>,
    /// The namespace is made already.
    #[arg(long, hide = true)]
    inside: bool,
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    if !arguments.inside {
        return Err(enter());
    }
    let mut report = Report::begin(TABLE);
    let _backends = Backends::start()?;
    let (mut khavip, mut haproxy) = (Vec::new(), Vec::new());
    for round in 1..=arguments.rounds {
        // Alternate the order, because the first contender gets a cooler machine.
        let mut order = Contender::ALL;
        if round % 2 == 0 {
            order.reverse();
        }
        for contender in order {
            eprintln!("round {round}: {}", contender.name());
            let values = measure(contender, Duration::from_secs(arguments.seconds))?;
            match contender {
                Contender::Khavip => khavip.push(values),
                Contender::Haproxy => haproxy.push(values),
            }
        }
    }
    for (index, (name, target)) in MEASUREMENTS.into_iter().enumerate() {
        let values = |rounds: &[Round]| rounds.iter().map(|round| round[index]).collect();
        let figure = Figure::new(name, Unit::Plain, values(&khavip)).paired_with(values(&haproxy));
        report.rows.push(match target {
            Some(target) => figure.target(target),
            None => figure,
        });
    }
    println!("\n{report}");
    if let Some(file) = &arguments.json {
        report.write_json(file)?;
    }
    if let Some(directory) = &arguments.into {
        report.publish(&directory.join("balancer.md"), &report.machine.to_string())?;
    }
    Ok(())
}

/// Re-executes this binary in a new network namespace. Returns only on failure.
fn enter() -> anyhow::Error {
    let own = match std::env::current_exe() {
        Ok(own) => own,
        Err(error) => return error.into(),
    };
    let error = Command::new("unshare")
        .args(["--net", "sh", "-ec", PREPARE, "sh"])
        .arg(own)
        .args(std::env::args_os().skip(1))
        .arg("--inside")
        .exec();
    anyhow::Error::new(error).context("cannot run unshare")
}

/// Runs a load, and returns its result with the balancer's CPU time.
fn run_with_cpu_time(proxy: &Proxy, load: Load) -> anyhow::Result<(Outcome, Duration)> {
    let before = proxy.spent()?;
    let outcome = load.run()?;
    Ok((outcome, proxy.spent()?.saturating_sub(before)))
}

fn measure(contender: Contender, time: Duration) -> anyhow::Result<Round> {
    let proxy = Proxy::start(contender)?;
    let load = Load {
        port: contender.port(),
        connections: CONNECTIONS,
        time,
        path: "/",
        fresh: false,
    };
    let (kept, for_kept) = run_with_cpu_time(&proxy, load)?;
    let each = Load {
        fresh: true,
        ..load
    };
    let (fresh, for_fresh) = run_with_cpu_time(&proxy, each)?;
    let of_long = Load {
        connections: CONNECTIONS_OF_LONG,
        path: backend::LONG_PATH,
        ..load
    };
    let (long, for_long) = run_with_cpu_time(&proxy, of_long)?;
    drop(proxy);
    // Use a fresh process, because most allocators keep the memory that a load has needed.
    let proxy = Proxy::start(contender)?;
    let idle = idle::hold(contender.port(), IDLE, || proxy.resident_mib())?;
    let idle = idle * 10_000.0 / f64::from(IDLE);
    let gib = long.bytes / 1024.0 / 1024.0 / 1024.0;
    let values = [
        kept.per_second,
        kept.p99_ms,
        for_kept.as_secs_f64() * 1e6 / kept.requests(),
        fresh.per_second,
        fresh.p99_ms,
        for_fresh.as_secs_f64() * 1e6 / fresh.requests(),
        long.bytes_per_second() / 1024.0 / 1024.0,
        for_long.as_secs_f64() / gib,
        idle,
    ];
    for ((name, _), value) in MEASUREMENTS.iter().zip(values) {
        eprintln!("  {name:44} {value:.2}");
    }
    let failed = kept.errors + fresh.errors + long.errors;
    if failed > 0 {
        eprintln!("  {failed} errors");
    }
    Ok(values)
}
