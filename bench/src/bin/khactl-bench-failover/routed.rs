//! `make bench-routed`: the outage of a routed VIP, with and without BFD.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use khactl_lab::Routing;
use khactl_tests::failover::{Fault, Watched};
use khactl_tests::{Cluster, Machine, Random, Series, put_into};

/// The last one is lost. It shares the client's router, which prefers its stale route to the successor's longer one.
const HOLDERS: [&str; 3] = ["cp1", "cp3", "cp2"];

pub(crate) fn run(rounds: usize, into: Option<&Path>) -> anyhow::Result<()> {
    anyhow::ensure!(rounds > 0, "there is no round to measure: give 1 or more");
    let mut text = format!(
        "{}\n\n| Detection | Event | Trials | Median | Worst |\n|---|---|---|---|---|\n",
        Machine::read()
    );
    for (detection, without_bfd) in [("BFD, 3 × 100 ms", false), ("Hold timer, 9 s", true)] {
        let (losses, handovers) = measure(rounds, without_bfd);
        for (event, outages) in [("Holder lost", losses), ("Planned handover", handovers)] {
            let ms = outages.iter().map(|outage| outage.as_secs_f64() * 1e3);
            let Series { median, worst, .. } = Series::new(ms.collect()).context("no trial")?;
            let trials = outages.len();
            writeln!(
                text,
                "| {detection} | {event} | {trials} | {median:.0} ms | {worst:.0} ms |"
            )?;
        }
    }
    println!("{text}");
    into.map_or(Ok(()), |page| put_into(page, "figures", &text))
}

/// The outages after power losses, and in handovers.
fn measure(rounds: usize, without_bfd: bool) -> (Vec<Duration>, Vec<Duration>) {
    let routing = Routing {
        without_bfd,
        ..Routing::default()
    };
    let cluster = Cluster::boot_routed("benchrouted", HOLDERS.len(), routing);
    cluster.form(&cluster.spec().both_vips());
    let mut watched = Watched::new(&cluster).throttled_after(Duration::ZERO);
    let mut random = Random::seeded();
    let (mut losses, mut handovers) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        for host in HOLDERS {
            if cluster.holder() != host {
                handovers.push(watched.handover(host));
            }
        }
        losses.push(watched.trial(Fault::HostLost, &mut random).during.outage);
    }
    (losses, handovers)
}
