//! Plays rounds on a cluster, and checks it after each.

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use khactl_lab::measure::{SampleKind, micros};
use khactl_lab::oracle::Oracle;
use khactl_lab::{Power, VIP};
use khactl_sys::clock::boottime;
use khactl_tests::{Cluster, Running, Writer};

use crate::reads::Reads;
use crate::report::Report;
use crate::schedule::{Fault, Round};
use crate::{commands, faults, health};

/// Also systemd's `RestartSec` for khad.
const POLL: Duration = Duration::from_secs(1);
/// A cluster has converged once it stays healthy for this long. The leader trusts a host's last report for some seconds.
const STABLE: Duration = Duration::from_secs(5);
const COMMAND_LIMIT: Duration = Duration::from_mins(4);

pub(crate) struct Run<'a> {
    cluster: &'a Cluster,
    report: &'a mut Report,
    /// How long the cluster may take to converge.
    limit: Duration,
    /// Whether the spec lifts the rate limit of repairs.
    repair: bool,
    writer: Writer,
    reads: Reads,
    oracle: Oracle,
    /// How many overlaps of the oracle have been reported.
    overlaps: usize,
}

impl<'a> Run<'a> {
    pub(crate) fn start(
        cluster: &'a Cluster,
        report: &'a mut Report,
        limit: Duration,
        repair: bool,
    ) -> Result<Self> {
        Ok(Self {
            oracle: Oracle::start(cluster.lab(), &[VIP.into()])?,
            // Each write adds a ConfigMap that must stay until the final comparison, and a starting API server loads them all into
            // its watch cache. The default rate adds up to 90,000 in 30 minutes, on a machine that runs every host. The convergence
            // limit would then depend on the length of the run, and not only on the recovery from a fault.
            writer: Writer::start_with(cluster, &["--every-ms", "100"]),
            reads: Reads::start(cluster)?,
            cluster,
            report,
            limit,
            repair,
            overlaps: 0,
        })
    }

    /// Fails if the next round could not start on a healthy cluster.
    pub(crate) fn play(&mut self, round: &Round) -> Result<()> {
        let (cluster, names) = (self.cluster, self.cluster.names());
        let command = round
            .command
            .map(|(host, command)| commands::start(cluster, &names[host], command, self.repair));
        for wave in &round.waves {
            self.supervise_for(wave.gap, round);
            for &(host, fault) in &wave.faults {
                cluster.step(&format!("  {}: {fault:?} for {:?}", names[host], wave.hold));
                self.report.add(&format!("faults: {fault}"), 1);
                faults::begin(cluster, host, fault)?;
            }
            // Damage lasts until khactl repairs it.
            if wave
                .faults
                .iter()
                .any(|(_, fault)| !matches!(fault, Fault::Damage { .. }))
            {
                self.supervise_for(wave.hold, round);
            }
            for &(host, fault) in &wave.faults {
                faults::end(cluster, host, fault)?;
                self.start_agent(host);
            }
        }
        if let Some((verb, running)) = command {
            self.await_command(&verb, running, round);
        }
        self.converge(round)
    }

    /// The checks that need no healthy cluster.
    pub(crate) fn check_safety(&mut self) -> Result<()> {
        self.report.check("stale reads", &self.reads.take_stale());
        let overlaps = self.oracle.answers()?.overlaps(Duration::ZERO, boottime());
        let new = overlaps.get(self.overlaps..).unwrap_or_default();
        self.report.check("VIP: two holders", new);
        self.overlaps = overlaps.len();
        Ok(())
    }

    /// Stops the writer, and compares its record with the API.
    pub(crate) fn finish(self) -> Result<()> {
        let spans = self.oracle.answers()?.spans().len();
        self.report
            .add("VIP: periods with one holder", spans as u64);
        self.report.add("reads checked", self.reads.count());
        let first_us = self
            .writer
            .samples()
            .iter()
            .find(|sample| sample.ok && sample.kind == SampleKind::Write)
            .map_or(0, |sample| sample.at_us);
        let outage = self.writer.silence(first_us, micros(boottime()));
        self.report
            .add("writes: longest outage in seconds", outage.as_secs());
        let (acknowledged, lost) = self.writer.verify(self.cluster);
        self.report.add("writes acknowledged", acknowledged as u64);
        self.report.check("writes lost", &lost);
        Ok(())
    }

    fn await_command(&mut self, verb: &str, mut running: Running, round: &Round) {
        let deadline = boottime() + COMMAND_LIMIT;
        while !running.has_ended() {
            if boottime() > deadline {
                return self.report.violation(format!("`khactl {verb}` hangs"));
            }
            self.supervise_for(POLL, round);
        }
        let outcome = running.wait(COMMAND_LIMIT);
        match outcome.code {
            Some(0) => self.report.add(&format!("commands: {verb}"), 1),
            // A command may be refused or time out during a fault.
            Some(_) if outcome.stderr.contains("KHA") => {
                self.report
                    .add(&format!("commands: {verb}, refused or timed out"), 1);
                let lines: Vec<&str> = outcome.stderr.lines().map(str::trim).collect();
                self.cluster.step(&format!("  {}", lines.join(" ")));
            }
            _ => self.report.violation(outcome.to_string()),
        }
    }

    fn converge(&mut self, round: &Round) -> Result<()> {
        let began = boottime();
        let mut healthy_since = None;
        let took = loop {
            let now = boottime();
            let reason = health::unconverged(self.cluster).or_else(|| {
                let since = healthy_since.filter(|since| now >= *since + STABLE)?;
                Some(format!(
                    "{} fails",
                    self.reads.failing_since(micros(since))?
                ))
            });
            match reason {
                // A late convergence is a violation, but the run can continue after it.
                Some(reason) if now > began + 2 * self.limit => {
                    bail!("not converged after {:.0?}: {reason}", 2 * self.limit);
                }
                Some(_) => healthy_since = None,
                None => {
                    let since = *healthy_since.get_or_insert(now);
                    if now >= since + STABLE {
                        break since.saturating_sub(began);
                    }
                }
            }
            self.supervise_for(POLL, round);
        };
        self.cluster.step(&format!("  converged after {took:.0?}"));
        self.report.convergence.push(took);
        if took > self.limit {
            self.report
                .violation(format!("converged only after {took:.0?}: {round:?}"));
        }
        Ok(())
    }

    /// Lets time pass, and restarts khad as systemd would.
    fn supervise_for(&mut self, time: Duration, round: &Round) {
        let end = boottime() + time;
        while boottime() < end {
            thread::sleep(POLL.min(end.saturating_sub(boottime())));
            for (index, host) in self.cluster.lab().hosts().iter().enumerate() {
                if host.power() != Power::On || !host.processes_named("khad").is_empty() {
                    continue;
                }
                let exited = format!("khad exited on {}:\n{}", host.name(), host.log_end("khad"));
                if round.victims.contains(&index) && !round.waves.is_empty() {
                    self.report.add("khad exits on a faulty host", 1);
                    self.cluster
                        .step(&format!("  khad exited on {}", host.name()));
                } else {
                    self.report.violation(exited);
                }
                self.start_agent(index);
            }
        }
    }

    fn start_agent(&self, index: usize) {
        // It is retried, and counted, at the next poll.
        if let Err(error) = self.cluster.lab().hosts()[index].start_agent() {
            let text = error.to_string();
            self.cluster
                .step(&format!("  {}", text.lines().last().unwrap_or_default()));
        }
    }
}
