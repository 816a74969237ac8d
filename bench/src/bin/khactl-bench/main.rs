//! `make bench`: the startup time, recovery time and resource use of a control plane, compared with the same binaries started manually
//! with pre-generated certificates.
//!
//! The results never fail the run. The tests assert the guarantees.

mod by_hand;
mod components;
mod figure;
mod forming;
mod holders;
mod https;
mod idle;
mod milestone;
mod outage;
mod recipe;
mod report;
mod rollout;
mod servers;
mod supervision;
mod watching;

use std::fs;
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use clap::{Parser, ValueEnum};
use khactl_tests::{Cluster, Machine, bundle_versions, put_into};

use components::Takeovers;
use forming::Forming;
use outage::Outages;
use report::Report;
use rollout::Rollouts;
use servers::Servers;
use supervision::Supervision;
use watching::Silences;

/// Measures khactl on lab hosts of this machine; needs root. KHACTL_BENCH_ROUNDS sets the number
/// of rounds of every part (default: 5, for outages 10, for roll-outs 3).
#[derive(Debug, Parser)]
struct Arguments {
    /// Write all values to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Measure only these parts
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Write the table to bootstrap.md in this directory, if all parts ran
    #[arg(long, value_name = "DIR", conflicts_with = "only")]
    into: Option<PathBuf>,
}

/// A part of the measurement that can run alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// init and join, compared with a manual bootstrap
    Forming,
    /// Memory and CPU time of khad and khavip in an idle cluster, and their cost to the components
    Idle,
    /// The VIP when a host or an agent fails
    Outage,
    /// Controller-manager and scheduler failover, compared with manually started components
    Components,
    /// Recovery of API servers that crash or hang, compared with a manual start
    Servers,
    /// How long a watch through the VIP is silent during faults on the holder
    Watch,
    /// site.yml on three prepared hosts, and the size of the package that it installs
    Rollout,
}

impl Arguments {
    fn wants(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let mut report = Report::new(Machine::read());
    println!("{}", report.machine);
    let mut whole = Ok(());
    if arguments.wants(Part::Forming) {
        let mut forming = Forming::default();
        let rounds = rounds(5)?;
        whole = whole.and(caught(|| forming.measure(rounds)));
        report.figures.extend(forming.figures());
    }
    if arguments.wants(Part::Idle) || arguments.wants(Part::Outage) {
        // With three samples per side, noise alone would miss the target in one run of five.
        let stretches = rounds(5)?.max(10);
        let rounds = rounds(10)?;
        let mut outages = Outages::default();
        let mut idle = Vec::new();
        let mut supervision = Supervision::default();
        whole = whole.and(caught(|| {
            let cluster = Cluster::up("bench", 3);
            if arguments.wants(Part::Idle) {
                idle = idle::measure(&cluster)?;
                supervision.measure(&cluster, stretches)?;
            }
            if arguments.wants(Part::Outage) {
                outages.measure(&cluster, rounds)?;
            }
            Ok(())
        }));
        report.figures.extend(idle);
        if arguments.wants(Part::Idle) {
            report.figures.extend(supervision.figures());
        }
        if arguments.wants(Part::Outage) {
            report.figures.extend(outages.figures());
        }
    }
    if arguments.wants(Part::Components) {
        let mut takeovers = Takeovers::default();
        let rounds = rounds(5)?;
        whole = whole.and(caught(|| takeovers.measure(rounds)));
        report.figures.extend(takeovers.figures());
    }
    if arguments.wants(Part::Servers) {
        let mut servers = Servers::default();
        let rounds = rounds(5)?;
        whole = whole.and(caught(|| servers.measure(rounds)));
        report.figures.extend(servers.figures());
    }
    if arguments.wants(Part::Watch) {
        let mut silences = Silences::default();
        let rounds = rounds(5)?;
        whole = whole.and(caught(|| {
            silences.measure(rounds);
            Ok(())
        }));
        report.figures.extend(silences.figures());
    }
    if arguments.wants(Part::Rollout) {
        let mut rollouts = Rollouts::default();
        let rounds = rounds(3)?;
        whole = whole.and(caught(|| rollouts.measure(rounds)));
        report.figures.extend(rollouts.figures());
    }
    println!("\n{report}");
    if let Some(file) = &arguments.json {
        fs::write(file, report.json()?)
            .with_context(|| format!("cannot write the figures to {}", file.display()))?;
    }
    whole.context("not everything was measured")?;
    if let Some(directory) = &arguments.into {
        let (kubernetes, etcd) = bundle_versions();
        let shown = format!(
            "{}; Kubernetes {kubernetes}, etcd {etcd}\n\n```\n{report}\n```\n",
            report.machine
        );
        put_into(&directory.join("bootstrap.md"), "figures", &shown)?;
    }
    Ok(())
}

/// Runs a part and turns a panic into an error, so that partial results are still shown.
fn caught(part: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    panic::catch_unwind(AssertUnwindSafe(part))
        .unwrap_or_else(|_already_printed| Err(anyhow!("a part failed: see above")))
}

/// KHACTL_BENCH_ROUNDS, or the part's own number.
fn rounds(default: usize) -> anyhow::Result<usize> {
    let Ok(text) = std::env::var("KHACTL_BENCH_ROUNDS") else {
        return Ok(default);
    };
    match text.parse() {
        Ok(rounds) if rounds > 0 => Ok(rounds),
        _ => anyhow::bail!("KHACTL_BENCH_ROUNDS={text} is no number of rounds: give 1 or more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_chosen_by_name_and_all_are_wanted_by_default() {
        let parse = |line: &str| Arguments::parse_from(line.split(' '));
        let all = parse("khactl-bench");
        assert!(all.wants(Part::Forming) && all.wants(Part::Idle) && all.wants(Part::Outage));
        let two = parse("khactl-bench --only idle,outage --json out.json");
        assert!(!two.wants(Part::Forming) && two.wants(Part::Idle) && two.wants(Part::Outage));
    }
}
