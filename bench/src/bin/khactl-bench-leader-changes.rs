//! `make bench-leader-changes`: how long writers wait when etcd's leader is interrupted, and when its leadership is moved.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use khactl_tests::availability::{Client, Load};
use khactl_tests::{Availability, Cluster, MayFail, MixedCluster, Random, Version, now_ms};

const HOSTS: usize = 3;
const DELAY_MS: u16 = 5;
const INTERRUPTIONS_MS: [u64; 5] = [350, 500, 800, 1_500, 3_000];
/// The writers run for this long after each change, so that the figures include any late reaction.
const AFTERMATH: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Interruptions,
    Moves,
}

#[derive(Debug, Parser)]
struct Arguments {
    /// Run only this part
    only: Option<Part>,
    /// How often each interruption is measured, each time on a new cluster
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The number of planned moves at each rate, in this version and in the last release
    #[arg(long, default_value_t = 30)]
    moves: usize,
}

/// What the writers have noticed of one change.
struct Trial {
    slowest: Duration,
    failed: usize,
    writes_per_s: f64,
    /// On how many hosts khad has closed connections to etcd.
    closings: usize,
}

fn main() {
    let arguments = Arguments::parse();
    if arguments.only != Some(Part::Moves) {
        interruptions(arguments.rounds);
    }
    if arguments.only != Some(Part::Interruptions) {
        moves(arguments.moves);
    }
}

/// Each member has one more writer, with a resource type to itself.
fn load(writers: usize, every_ms: u64) -> Load {
    Load {
        reconnecting: 0,
        keeping: writers - HOSTS,
        watches: 1,
        every: Duration::from_millis(every_ms),
    }
}

fn trial(cluster: &Cluster, load: Load, change: impl FnOnce()) -> Trial {
    let clients = Availability::start_with_lone_writers(cluster, load);
    // The change meets the writers at any phase.
    thread::sleep(Random::seeded().below(load.every));
    let began_ms = now_ms();
    change();
    thread::sleep(AFTERMATH);
    let summary = clients.finish();
    // This finds a write that was applied twice, and an event that a watch has missed.
    assert_eq!(summary.violations(MayFail::AT_FAILOVER), [""; 0]);
    let (row, events) = (
        &summary.rows[&Client::Keeping],
        cluster.events_since(began_ms),
    );
    let closings = events.iter().filter(|it| it.action == "end-lost-writes");
    let trial = Trial {
        slowest: row.slowest,
        failed: row.at_moves + row.failed.len(),
        writes_per_s: float(row.served) / summary.took.as_secs_f64(),
        closings: closings.count(),
    };
    cluster.step(&format!(
        "slowest {:.2?}, {} failed, {} closings, {} moves",
        trial.slowest, trial.failed, trial.closings, summary.moves
    ));
    trial
}

/// The median and the worst of the trials' slowest writes.
fn waits(trials: &[Trial]) -> String {
    let mut all: Vec<f64> = trials.iter().map(|it| it.slowest.as_secs_f64()).collect();
    all.sort_by(f64::total_cmp);
    format!("{:.2} s ({:.2})", all[all.len() / 2], all[all.len() - 1])
}

fn float(count: usize) -> f64 {
    u32::try_from(count).expect("a small count").into()
}

fn mean(trials: &[Trial], figure: impl Fn(&Trial) -> f64) -> f64 {
    trials.iter().map(figure).sum::<f64>() / float(trials.len())
}

fn interruptions(rounds: usize) {
    let mut trials = BTreeMap::<_, Vec<Trial>>::new();
    for _ in 0..rounds {
        // Repeated early elections in one cluster would reach their limit.
        let cluster = &Cluster::up("benchleader", HOSTS);
        cluster.delay_links(DELAY_MS);
        for is_early in [true, false] {
            cluster.apply_with(&format!("  failover: {{earlyElection: {is_early}}}\n"));
            for ms in INTERRUPTIONS_MS {
                cluster.await_ready(HOSTS);
                cluster.await_whole_lease(HOSTS);
                let leader = cluster.etcd_leader();
                cluster.step(&format!(
                    "{leader} for {ms} ms, early elections: {is_early}"
                ));
                let interrupt = || cluster.interrupt(&leader, Duration::from_millis(ms));
                let found = trial(cluster, load(9, 100), interrupt);
                trials.entry((ms, is_early)).or_default().push(found);
            }
        }
    }
    println!("| Interruption | Slowest write | Without early elections |");
    for ms in INTERRUPTIONS_MS {
        let [early, plain] = [true, false].map(|is_early| waits(&trials[&(ms, is_early)]));
        println!("| {ms} ms | {early} | {plain} |");
    }
}

fn moves(count: usize) {
    let versions = [Version::Current, Version::V0_7];
    let rows = versions.map(|version| moves_of(version, count)).concat();
    println!(
        "| Version | Writes a second | Slowest write | Without a move | Failed writes | Moves with a closing |"
    );
    println!("{}", rows.join("\n"));
}

/// One row for each rate. Trials with and without a move alternate, so that both meet the same noise.
fn moves_of(version: Version, count: usize) -> Vec<String> {
    let mixed = MixedCluster::boot("benchleader", HOSTS, version);
    let cluster = &mixed.cluster;
    cluster.form(&cluster.spec());
    cluster.delay_links(DELAY_MS);
    let names = cluster.names();
    let row = |load| {
        let leader = cluster.etcd_leader();
        let targets = names.iter().cycle().skip_while(|host| **host != leader);
        let pair = |host: &String| {
            let moved = trial(cluster, load, || cluster.move_etcd_leader(host));
            (moved, trial(cluster, load, || ()))
        };
        let (moved, unmoved): (Vec<_>, Vec<_>) = targets.skip(1).take(count).map(pair).unzip();
        format!(
            "| {} | {:.0} | {} | {} | {} | {} of {count} |",
            version.number(),
            mean(&moved, |it| it.writes_per_s),
            waits(&moved),
            waits(&unmoved),
            moved.iter().map(|it| it.failed).sum::<usize>(),
            moved.iter().filter(|it| it.closings > 0).count(),
        )
    };
    [load(6, 600), load(30, 100)].map(row).into()
}
