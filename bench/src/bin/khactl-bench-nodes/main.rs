//! `make bench-nodes`: a node's join, its idle agent, what applications see of a lost host, and the leader of many nodes.

mod fencing;
mod outage;
mod simulated;
mod vip_service;

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use khactl_sys::clock::boottime;
use khactl_tests::process::{resident_mib, spent};
use khactl_tests::{Cluster, LONG, Series, built_bundle, until};

/// Simulated nodes have no kubelet that renews their lease, and need more pod ranges than the default has.
const MANY_NODES: &str = "    controllerManager: {extraArgs: {node-monitor-grace-period: 2h}}
  network: {podCidr: 10.128.0.0/11}
";

/// The name of a measurement with real nodes, and the function that repeats it and prints its rows.
type Part<'a> = (&'a str, &'a dyn Fn(usize) -> Result<()>);

#[derive(Debug, Parser)]
struct Arguments {
    /// How often a host is lost; 0 skips the measurements with real nodes
    #[arg(long, default_value_t = 6)]
    rounds: usize,
    /// Run only this measurement with real nodes, such as node-outage
    #[arg(long)]
    only: Option<String>,
    /// The number of simulated node agents; 0 skips them
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(..=4096))]
    agents: u16,
    /// How long CPU time is measured
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    idle_seconds: u64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let idle = Duration::from_secs(arguments.idle_seconds);
    println!("| Measurement | Samples | Median | Worst | Goal |\n|---|---|---|---|---|");
    let parts: &[Part<'_>] = &[
        ("agent", &|rounds| real_nodes(rounds, idle)),
        ("node-outage", &outage::of_a_node),
        ("member-outage", &outage::of_a_member),
        ("vip-service", &vip_service::measure),
        ("fencing", &|rounds| {
            let what = "A StatefulSet's Pod runs elsewhere, with fencing";
            row(what, fencing::measure(rounds)?, 30.0, "s");
            Ok(())
        }),
    ];
    let names: Vec<&str> = parts.iter().map(|(name, _)| *name).collect();
    let only = arguments.only.as_deref();
    ensure!(
        only.is_none_or(|name| names.contains(&name)),
        "--only takes one of {}",
        names.join(", ")
    );
    for (name, run) in parts {
        if arguments.rounds > 0 && only.is_none_or(|only| only == *name) {
            run(arguments.rounds)?;
        }
    }
    if arguments.agents > 0 && only.is_none() {
        many_nodes(arguments.agents, idle)?;
    }
    Ok(())
}

fn real_nodes(rounds: usize, idle: Duration) -> Result<()> {
    let cluster = Cluster::boot_with_nodes("benchnodes", 3, 2, &built_bundle());
    let spec = cluster.spec().profile("lan").yaml();
    cluster.form_from(&(spec + &cluster.node_sections("controlPlane: tainted")));
    cluster.await_nodes(&["cp1", "cp2", "cp3"]);
    let joins = cluster
        .join_nodes()
        .iter()
        .map(Duration::as_secs_f64)
        .collect();
    row("`join` until the Node is Ready", joins, 15.0, "s");
    cluster.deploy_client_pods();
    cluster.await_nodes(&["n1", "n2"]);
    until("the client Pod runs", LONG, || cluster.client_pod("n1"));

    let (memory, cpu) = usage(&cluster, "n1", "khanode", idle)?;
    row("Idle node agent: memory", vec![memory], 20.0, "MiB");
    row("Idle node agent: CPU", vec![cpu], 0.3, "% of a core");

    let mut silences = Vec::new();
    for round in 0..rounds {
        let holder = cluster.await_whole_lease(3);
        let lost = if round % 2 == 0 {
            holder
        } else {
            cluster.leader()
        };
        let silence = cluster.pod_watch_silence("n1", &lost);
        cluster.step(&format!("{lost} is lost: {silence:.2?}"));
        silences.push(silence.as_secs_f64());
        cluster.await_silent(&lost);
        cluster.host(&lost).start()?;
        cluster.await_ready(3);
        cluster.await_nodes(&[&lost]);
    }
    row(
        "Silence of a Pod's watch after a lost host",
        silences,
        3.0,
        "s",
    );
    Ok(())
}

fn many_nodes(count: u16, idle: Duration) -> Result<()> {
    let cluster = Cluster::boot_with_nodes("benchnodes", 3, 0, &built_bundle());
    let sections = cluster.node_sections("controlPlane: none");
    cluster.form_from(&format!("{}{MANY_NODES}{sections}", cluster.spec().yaml()));
    let agents = simulated::start(&cluster, count)?;
    let all_ready = || {
        let nodes = cluster.node_list().unwrap_or_default().into_iter();
        let ready =
            nodes.filter(|node| node.role == "node" && node.ready && !node.pod_cidrs.is_empty());
        ready.count() == usize::from(count)
    };
    until("every node is ready and has its range", LONG * 2, || {
        all_ready().then_some(())
    });
    until("every agent has its final state", LONG, || {
        agents.are_idle().then_some(())
    });

    let leader = cluster.leader();
    let applied = applied_index(&cluster, &leader)?;
    let (memory, cpu) = usage(&cluster, &leader, "khad", idle)?;
    let entries = applied_index(&cluster, &leader)? - applied;
    let mut times = Vec::new();
    for host in cluster.names().iter().cycle().take(9) {
        let began = boottime();
        cluster.status(host).context("no status")?;
        times.push(boottime().saturating_sub(began).as_secs_f64());
    }
    ensure!(
        cluster.leader() == leader && all_ready(),
        "the leader or a node was lost during the measurement"
    );
    row(
        &format!("{count} agents: the leader's memory"),
        vec![memory],
        150.0,
        "MiB",
    );
    row(
        &format!("{count} agents: the leader's CPU"),
        vec![cpu],
        15.0,
        "% of a core",
    );
    row(&format!("{count} agents: `status`"), times, 1.0, "s");
    row(
        &format!("{count} agents: log growth in {idle:?}"),
        vec![entries],
        0.0,
        "entries",
    );
    Ok(())
}

/// A process's resident memory in MiB after `time`, and its percentage of one core during it.
fn usage(cluster: &Cluster, host: &str, binary: &str, time: Duration) -> Result<(f64, f64)> {
    let processes = cluster.host(host).processes_named(binary);
    let pid = processes
        .first()
        .with_context(|| format!("{host} runs no {binary}"))?
        .pid;
    let before = spent(pid)?;
    thread::sleep(time);
    let share = spent(pid)?.saturating_sub(before).div_duration_f64(time);
    Ok((resident_mib(pid)?, share * 100.0))
}

fn applied_index(cluster: &Cluster, host: &str) -> Result<f64> {
    let metrics = cluster.sh(host, "curl -sS --noproxy '*' 127.0.0.1:9440/metrics");
    let line = metrics
        .lines()
        .find(|line| line.starts_with("khactl_raft_applied_index"));
    let (_, value) = line
        .and_then(|line| line.rsplit_once(' '))
        .context("no applied index")?;
    Ok(value.parse()?)
}

fn row(what: &str, values: Vec<f64>, goal: f64, unit: &str) {
    let Series {
        median,
        worst,
        values,
    } = Series::new(values).expect("a sample");
    let verdict = if worst <= goal { "met" } else { "missed" };
    println!(
        "| {what} | {} | {median:.2} | {worst:.2} | {goal} {unit}: {verdict} |",
        values.len()
    );
}
