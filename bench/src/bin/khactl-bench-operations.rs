//! `make bench-operations`: what writers and watches notice of rolling operations on three hosts.

use std::thread;
use std::time::Duration;

use clap::Parser;
use khactl_tests::availability::{Client, Load};
use khactl_tests::{Availability, BundleCopy, Cluster, bundle_of};

/// The row that shows which rate the machine sustains.
const NO_OPERATION: &str = "no operation";
const BASELINE: Duration = Duration::from_secs(15);

#[derive(Debug, Parser)]
struct Arguments {
    /// Numbers of writers, each with ten writes a second and five watches
    #[arg(long, value_delimiter = ',', default_value = "20")]
    writers: Vec<usize>,
    /// Run only the commands that contain this text
    #[arg(long, default_value = "")]
    only: String,
    /// Measure only writers that open a connection for each write, as kubectl does
    #[arg(long, conflicts_with = "keep")]
    reconnect: bool,
    /// Measure only writers that keep an HTTP/2 connection, as kubelets do
    #[arg(long)]
    keep: bool,
}

fn main() {
    let arguments = Arguments::parse();
    let bundle = BundleCopy::make();
    let upgrade = format!("upgrade apply --yes --bundle {}", bundle.path());
    println!(
        "| Command | Connections | Writes/s | Duration | Moves | Failed at a move | Failed otherwise | Deferred | Longest gap | Missed events |"
    );
    let modes = [
        (!arguments.reconnect).then_some(Client::Keeping),
        (!arguments.keep).then_some(Client::Reconnecting),
    ];
    for client in modes.into_iter().flatten() {
        for &writers in &arguments.writers {
            let cluster = Cluster::boot_with("benchops", 3, &bundle_of("v1.33.4"));
            cluster.form(&cluster.spec());
            for command in [
                NO_OPERATION,
                "restart etcd",
                "certs rotate-ca etcd",
                &upgrade,
            ] {
                if command.contains(&arguments.only) {
                    cluster.await_ready(3);
                    measure(&cluster, command, client, writers);
                }
            }
        }
    }
}

fn measure(cluster: &Cluster, command: &str, client: Client, writers: usize) {
    let (connections, keeping) = if client == Client::Keeping {
        ("kept", writers)
    } else {
        ("new", 0)
    };
    let load = Load {
        keeping,
        reconnecting: writers - keeping,
        watches: 5,
        every: Duration::from_millis(100),
    };
    let words: Vec<_> = command.split(' ').collect();
    let check = Availability::start_with(cluster, load);
    if command == NO_OPERATION {
        thread::sleep(BASELINE);
    } else {
        cluster
            .start("cp1", "khactl", &words)
            .wait(Duration::from_mins(12))
            .ok();
    }
    let summary = check.finish();
    let row = &summary.rows[&client];
    for failure in &row.failed {
        eprintln!("{failure}");
    }
    println!(
        "| {} | {connections} | {} | {:.0?} | {} | {} | {} | {} | {:.2?} | {} |",
        words[..2].join(" "),
        row.served as u128 * 1000 / summary.took.as_millis(),
        summary.took,
        summary.moves,
        row.at_moves,
        row.failed.len(),
        row.deferred,
        row.gap.0,
        summary.rows[&Client::Watch].missed,
    );
}
