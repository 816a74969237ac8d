//! `make chaos`: random faults and operator commands on a lab cluster, under a writer, readers and the VIP oracle.

mod allowance;
mod commands;
mod disk;
mod faults;
mod health;
mod reads;
mod recovery;
mod report;
mod run;
mod schedule;
mod secrets;
mod undo;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use khactl_lab::{LabHost, LabOptions};
use khactl_sys::clock::boottime;
use khactl_tests::{Cluster, Random, binaries_dir, built_bundle, bundle_of, node_lab};

use commands::Operator;
use report::Report;
use run::Run;
use schedule::{Kind, Schedule};

/// The release on which a run with upgrades starts.
const PREVIOUS_RELEASE: &str = "v1.33.4";

/// Injects random faults into a lab cluster; needs root. KHACTL_SEED repeats a run's faults.
#[derive(Debug, Parser)]
struct Arguments {
    /// Start no round after this many minutes
    #[arg(
        long,
        value_name = "N",
        env = "KHACTL_CHAOS_MINUTES",
        default_value_t = 30
    )]
    minutes: u32,
    /// Inject only these kinds of fault
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "KIND",
        env = "KHACTL_CHAOS_ONLY"
    )]
    only: Vec<Kind>,
    /// The number of hosts
    #[arg(long, value_name = "N", env = "KHACTL_CHAOS_HOSTS", default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=7))]
    hosts: u8,
    /// The number of nodes
    #[arg(
        long,
        value_name = "N",
        env = "KHACTL_CHAOS_NODES",
        default_value_t = 2
    )]
    nodes: usize,
    /// The time that the cluster may take to converge after a round
    #[arg(long, value_name = "N", default_value_t = 120)]
    converge_seconds: u32,
    /// Skip this many rounds, to reach a seed's failing round sooner
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip: usize,
    /// Copy the hosts' logs into this directory at the end
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
}

impl Arguments {
    fn kinds(&self) -> Result<Vec<Kind>> {
        let is_possible = |kind: &Kind| self.nodes > 0 || !Kind::OF_NODES.contains(kind);
        ensure!(
            self.only.iter().all(is_possible),
            "the faults of nodes need a node; set KHACTL_CHAOS_NODES to 1 or more"
        );
        if self.only.is_empty() {
            return Ok(Kind::value_variants()
                .iter()
                .copied()
                .filter(is_possible)
                .collect());
        }
        Ok(self.only.clone())
    }
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    let mut random = Random::seeded();
    let kinds = arguments.kinds()?;
    let repair = [
        Kind::Damage,
        Kind::Rollback,
        Kind::Maintenance,
        Kind::Corruption,
    ]
    .iter()
    .any(|kind| kinds.contains(kind));
    let mut schedule = Schedule {
        hosts: arguments.hosts.into(),
        nodes: arguments.nodes,
        kinds: kinds.clone(),
        dice: |sides| *random.choose(&(0..sides).collect::<Vec<_>>()),
    };
    let bundle = if kinds.contains(&Kind::Upgrade) {
        bundle_of(PREVIOUS_RELEASE)
    } else {
        built_bundle()
    };
    let mut options = match arguments.nodes {
        0 => LabOptions {
            hosts: schedule.hosts,
            binaries_dir: Some(binaries_dir()),
            ..LabOptions::default()
        },
        nodes => node_lab(schedule.hosts, nodes, &bundle),
    };
    // A boot must not coincide with the start of a fault.
    options.manual_reboots = true;
    options.disks = true;
    let cluster = Cluster::boot_lab("chaos", &bundle, options);
    let operator = Operator::new(&cluster, repair, kinds.contains(&Kind::Fencing))?;
    cluster.form_from(&operator.spec(0));
    cluster.join_nodes();
    if arguments.nodes > 0 {
        cluster.deploy_client_pods();
        let nodes = cluster.lab().nodes().iter().map(LabHost::name);
        cluster.await_client_pods(&nodes.collect::<Vec<_>>());
    }
    cluster.put_canary();

    let mut report = Report::default();
    let limit = Duration::from_secs(arguments.converge_seconds.into());
    let mut run = Run::start(&cluster, &mut report, limit, &operator)?;
    let end = boottime() + Duration::from_mins(arguments.minutes.into());
    let rounds = (1_u64..).map(|number| (number, schedule.next_round()));
    let mut rounds = rounds.skip(arguments.skip).take_while(|_| boottime() < end);
    let played = rounds.try_for_each(|(number, round)| {
        cluster.step(&format!("round {number}"));
        let played = run.play(&round);
        run.check_safety()
            .and(played)
            .map_err(|error| error.context(format!("round {number}")))
    });
    if played.is_err() {
        for host in cluster.names() {
            let status = cluster
                .host(&host)
                .exec("khactl")
                .ok()
                .and_then(|mut khactl| khactl.args(["status", "--details"]).output().ok());
            if let Some(status) = status {
                let text = [status.stdout, status.stderr].concat();
                eprintln!("-- status on {host}\n{}", String::from_utf8_lossy(&text));
            }
        }
    }
    // First, because a cluster that is down makes the last check panic.
    if let Some(directory) = &arguments.logs {
        save_logs(&cluster, directory)?;
    }
    if let Err(error) = &played {
        eprintln!("{error:#}");
    }
    let finished = run.finish();
    if let Err(error) = played.and(finished) {
        report.violation(format!("{error:#}"));
    }
    print!("{report}");
    Ok(ExitCode::from(u8::from(!report.violations.is_empty())))
}

fn save_logs(cluster: &Cluster, directory: &Path) -> Result<()> {
    for host in cluster.lab().cluster_hosts() {
        let copy = directory.join(host.name());
        fs::create_dir_all(&copy)?;
        for entry in fs::read_dir(host.log_dir())? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                fs::copy(entry.path(), copy.join(entry.file_name()))?;
            }
        }
    }
    Ok(())
}
