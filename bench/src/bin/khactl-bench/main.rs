//! `make bench`: the startup time, recovery time and resource use of a control plane, compared with the same binaries started manually
//! with pre-generated certificates.
//!
//! The results never fail the run. The tests assert the guarantees.

mod by_hand;
mod components;
mod forming;
mod holders;
mod https;
mod idle;
mod milestone;
mod recipe;
mod rollout;
mod servers;
mod supervision;

use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use clap::{Parser, ValueEnum};
use khactl_bench::figure::Figure;
use khactl_bench::report::{Column, Report, Table, cluster_caption};
use khactl_tests::Cluster;

use components::Takeovers;
use forming::Forming;
use rollout::Rollouts;
use servers::Servers;
use supervision::Supervision;

const TABLE: Table<Figure> = Table {
    columns: &[
        Figure::NAME,
        Column::Number("KHACTL", |row| row.median_cell(row.khactl.as_ref())),
        Column::Number("WORST", |row| row.worst_cell(row.khactl.as_ref())),
        Column::Number("BY HAND", |row| row.median_cell(row.baseline.as_ref())),
        Column::Number("WORST", |row| row.worst_cell(row.baseline.as_ref())),
        Figure::RATIO,
        Figure::TARGET,
    ],
    footnote: Some(
        "medians over all rounds; by hand: the same programs with the same arguments and ready certificates; another \
         leads: with upstream's own times of leader election; processor time of all components: while khad paused",
    ),
};

/// Measures khactl on lab hosts of this machine; needs root. KHACTL_BENCH_ROUNDS sets the number
/// of rounds of every part (default: 5, for roll-outs 3).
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
    /// Controller-manager and scheduler failover, compared with manually started components
    Components,
    /// Recovery of API servers that crash or hang, compared with a manual start
    Servers,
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
    let mut report = Report::begin(TABLE);
    let mut whole = Ok(());
    if arguments.wants(Part::Forming) {
        let mut forming = Forming::default();
        let rounds = rounds(5)?;
        whole = whole.and(caught(|| forming.measure(rounds)));
        report.rows.extend(forming.figures());
    }
    if arguments.wants(Part::Idle) {
        // With three samples per side, noise alone would miss the target in one run of five.
        let stretches = rounds(5)?.max(10);
        let mut idle = Vec::new();
        let mut supervision = Supervision::default();
        whole = whole.and(caught(|| {
            let cluster = Cluster::up("bench", 3);
            idle = idle::measure(&cluster)?;
            supervision.measure(&cluster, stretches)
        }));
        report.rows.extend(idle);
        report.rows.extend(supervision.figures());
    }
    if arguments.wants(Part::Components) {
        let mut takeovers = Takeovers::default();
        let rounds = rounds(5)?;
        whole = whole.and(caught(|| takeovers.measure(rounds)));
        report.rows.extend(takeovers.figures());
    }
    if arguments.wants(Part::Servers) {
        let mut servers = Servers::default();
        let rounds = rounds(5)?;
        whole = whole.and(caught(|| servers.measure(rounds)));
        report.rows.extend(servers.figures());
    }
    if arguments.wants(Part::Rollout) {
        let mut rollouts = Rollouts::default();
        let rounds = rounds(3)?;
        whole = whole.and(caught(|| rollouts.measure(rounds)));
        report.rows.extend(rollouts.figures());
    }
    println!("\n{report}");
    if let Some(file) = &arguments.json {
        report.write_json(file)?;
    }
    whole.context("not everything was measured")?;
    if let Some(directory) = &arguments.into {
        report.publish(
            &directory.join("bootstrap.md"),
            &cluster_caption(&report.machine),
        )?;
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
    use khactl_bench::figure::{Target, Unit};

    use super::*;

    #[test]
    fn parts_are_chosen_by_name_and_all_are_wanted_by_default() {
        let parse = |line: &str| Arguments::parse_from(line.split(' '));
        let all = parse("khactl-bench");
        assert!(all.wants(Part::Forming) && all.wants(Part::Idle) && all.wants(Part::Servers));
        let two = parse("khactl-bench --only idle,servers --json out.json");
        assert!(!two.wants(Part::Forming) && two.wants(Part::Idle) && two.wants(Part::Servers));
    }

    #[test]
    fn table_has_a_line_for_every_figure_and_says_what_was_missed() {
        let mut report = Report::begin(TABLE);
        report.rows = vec![
            Figure::new("init: API ready", Unit::Seconds, vec![5.0, 7.0, 6.0])
                .beside(vec![4.0])
                .target(Target::RatioMax(1.25)),
            Figure::new("outage", Unit::Milliseconds, vec![250.0]).target(Target::ValueMax(400.0)),
            Figure::new("never ran", Unit::Plain, vec![]).target(Target::ValueMax(1.0)),
        ];
        let shown = report.to_string();
        let lines: Vec<Vec<&str>> = shown
            .lines()
            .map(|line| {
                line.split("  ")
                    .map(str::trim)
                    .filter(|c| !c.is_empty())
                    .collect()
            })
            .collect();
        assert_eq!(
            lines[0],
            [
                "WHAT", "KHACTL", "WORST", "BY HAND", "WORST", "RATIO", "TARGET"
            ]
        );
        assert_eq!(
            lines[1],
            [
                "init: API ready",
                "6.00 s",
                "7.00 s",
                "4.00 s",
                "4.00 s",
                "1.50",
                "ratio ≤ 1.25: missed"
            ]
        );
        assert_eq!(
            lines[2],
            ["outage", "250 ms", "250 ms", "worst ≤ 400 ms: met"]
        );
        assert_eq!(lines[3], ["never ran", "worst ≤ 1.00: not measured"]);
        let file = tempfile::NamedTempFile::new().unwrap();
        report.write_json(file.path()).unwrap();
        let json = std::fs::read_to_string(file).unwrap();
        assert!(json.contains("\"ratio_max\":1.25"));
    }
}
