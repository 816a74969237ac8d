//! Plays rounds on a cluster, and checks it after each.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use khactl_lab::measure::{micros, now_us};
use khactl_lab::oracle::Oracle;
use khactl_lab::{LabHost, Power, Role, VIP};
use khactl_model::status::ClusterStatus;
use khactl_sys::clock::boottime;
use khactl_tests::{Availability, Cluster, NodeLoss, Running, is_impairment};

use crate::allowance::{FAILURES_AT_NODE_LOSS, has_healthy_majority, may_fail};
use crate::commands::Operator;
use crate::disk::Disk;
use crate::reads::Reads;
use crate::report::Report;
use crate::schedule::{Fault, Round, Wave};
use crate::secrets::{RESTORE_GAP, Secrets};
use crate::{faults, health, recovery};

/// Also systemd's `RestartSec` for khad.
const POLL: Duration = Duration::from_secs(1);
/// A cluster has converged once it stays healthy for this long. The leader trusts a host's last report for some seconds.
const STABLE: Duration = Duration::from_secs(5);
const COMMAND_LIMIT: Duration = Duration::from_mins(10);
/// khactl's time to route around a fault.
const REACTION: Duration = Duration::from_secs(20);
/// After that, clients are checked if the fault lasts this much longer. A write that hangs ends by then.
const CHECKED_MIN: Duration = Duration::from_secs(10);
/// Most writes must then be faster than this.
const SLOW_WRITE: Duration = Duration::from_secs(1);
/// The status must show a problem once a writer has not been served for this long.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// A host stays marked as impaired for up to four minutes after its fault, and rolling operations wait for it.
const MARKED_MAX: Duration = Duration::from_secs(250);

pub(crate) struct Run<'a> {
    cluster: &'a Cluster,
    report: &'a mut Report,
    /// How long the cluster may take to converge.
    limit: Duration,
    operator: &'a Operator<'a>,
    secrets: Secrets,
    reads: Reads,
    oracle: Oracle,
    /// How many overlaps of the oracle have been reported.
    overlaps: usize,
    /// The clients of the current round.
    clients: Option<Availability<'a>>,
    /// Whether this round has reported a green status during an outage.
    falsely_green: bool,
}

impl<'a> Run<'a> {
    pub(crate) fn start(
        cluster: &'a Cluster,
        report: &'a mut Report,
        limit: Duration,
        operator: &'a Operator<'a>,
    ) -> Result<Self> {
        Ok(Self {
            oracle: Oracle::start(cluster.lab(), &[VIP.into()])?,
            secrets: Secrets::start(cluster)?,
            reads: Reads::start(cluster)?,
            cluster,
            report,
            limit,
            operator,
            overlaps: 0,
            clients: None,
            falsely_green: false,
        })
    }

    /// Fails if the next round could not start on a healthy cluster.
    pub(crate) fn play(&mut self, round: &Round) -> Result<()> {
        let (cluster, names) = (self.cluster, self.cluster.names());
        if let Some(planned) = round.recovery {
            let kind = if planned.in_place {
                "in place"
            } else {
                "with a bump"
            };
            self.report.add(&format!("recoveries {kind}"), 1);
            let revision = recovery::lose_majority(cluster, planned)?;
            self.report.add(
                "writes discarded by a recovery",
                self.secrets.recovered_to(revision),
            );
            recovery::recover(cluster, planned)?;
            self.reads.take_stale();
        }
        self.clients = Some(Availability::start(cluster));
        self.falsely_green = false;
        let relists = || {
            names
                .iter()
                .map(|host| cluster.api_server_relists(host))
                .collect::<Vec<_>>()
        };
        let relists_before = relists();
        if let Some((index, fault)) = round.node_fault {
            let node = cluster.lab().nodes()[index].name();
            self.report.add(&format!("faults of a node: {fault:?}"), 1);
            cluster
                .survive_node_fault(node, fault)
                .with_context(|| format!("{fault:?} on {node}"))?;
        }
        if let Some(loss) = round.node_loss {
            self.report.add(&format!("fenced nodes: {loss:?}"), 1);
            self.lose_node(loss)
                .with_context(|| format!("fencing after {loss:?}"))?;
        }
        if let Some((disturbance, length)) = round.disturbance {
            self.report
                .add(&format!("disturbances: {disturbance:?}"), 1);
            let effects = disturbance.inflict(cluster, length)?;
            let harm = disturbance.violations(length, effects).join("; ");
            if !harm.is_empty() {
                self.report
                    .violation(format!("{disturbance:?} for {length:?}: {harm}"));
            }
        }
        let command = round
            .command
            .map(|(host, command)| self.operator.start(&names[host], command));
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
                .any(|(_, fault)| !matches!(fault, Fault::Damage { .. } | Fault::Corruption))
            {
                self.hold(wave, round);
            }
            for &(host, fault) in &wave.faults {
                faults::end(cluster, host, fault)?;
                self.start_agent(host);
            }
        }
        let (succeeded, restores, undoes) = command.map_or((true, None, None), |command| {
            let succeeded = self.await_command(&command.verb, command.running, round);
            (succeeded, command.restores, command.undoes)
        });
        self.converge(round)?;
        let summary = self.clients.take().context("no clients")?.finish();
        cluster.step(&format!("  clients: {summary}"));
        self.report.check(
            "clients not served",
            &summary.violations(may_fail(round, self.limit)),
        );
        // A member that has no leader for seconds ends its API server's watches, with or without khactl.
        if round.disturbance.is_none() && has_healthy_majority(round) {
            let grown = std::iter::zip(relists(), relists_before).enumerate();
            let unaffected = grown
                .filter(|(index, (now, before))| now > before && !round.victims.contains(index));
            let hosts: Vec<String> = unaffected
                .map(|(index, _)| format!("{}: {round:?}", names[index]))
                .collect();
            self.report
                .check("API servers without a fault that listed again", &hosts);
        }
        // A restore can commit although its command fails, and the revision shows that.
        if let Some(revision) = restores
            && (succeeded || cluster.revision() > revision + RESTORE_GAP)
        {
            self.report.add(
                "writes undone by a restore",
                self.secrets.restored_to(revision),
            );
            // Reads of the restored state are older than what was acknowledged before.
            self.reads.take_stale();
        }
        self.report
            .check("Secrets that differ", &self.secrets.differences(cluster)?);
        undoes.map_or(Ok(()), |deleted| deleted.check(cluster, succeeded))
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

    /// Stops the writer, and compares its record with the API, and then with the backup, restored on a clean host.
    pub(crate) fn finish(mut self) -> Result<()> {
        self.clients = None;
        let spans = self.oracle.answers()?.spans().len();
        self.report
            .add("VIP: periods with one holder", spans as u64);
        self.report.add("reads checked", self.reads.count());
        let cluster = self.cluster;
        self.secrets.stop();
        self.report.add(
            "writes: longest outage in seconds",
            self.secrets.longest_outage().as_secs(),
        );
        self.report.add("writes acknowledged", self.secrets.count());
        ensure!(self.secrets.count() > 0, "no write was acknowledged");
        self.report
            .check("Secrets that differ", &self.secrets.differences(cluster)?);

        cluster.step("all hosts are lost, and the backup is restored on a clean one");
        self.operator.await_backup("cp1");
        for host in cluster.lab().hosts() {
            host.kill()?;
        }
        Disk(cluster.host("cp1")).create()?;
        cluster.sh(
            "cp1",
            &format!(
                "khactl backup restore {}",
                self.operator.restore_arguments()
            ),
        );
        self.report.check(
            "Secrets that differ in the backup",
            &self.secrets.differences(cluster)?,
        );
        ensure!(
            cluster.has_intact_canary("cp1"),
            "the backup holds corrupt data"
        );
        Ok(())
    }

    /// Loses a node, and checks that the Service and DNS hardly fail on the others.
    fn lose_node(&mut self, loss: NodeLoss) -> Result<()> {
        self.operator.spread_dns()?;
        let from_us = now_us();
        let absent = self.operator.survive_node_loss(loss)?;
        let clients = self.clients.as_ref().context("no clients")?;
        let nodes = self.cluster.lab().nodes().iter().map(LabHost::name);
        for node in nodes.filter(|node| *node != absent) {
            let failures = clients.pod_failures_since(node, from_us);
            let text = format!(
                "{failures} requests of the Pod on {node} failed after {loss:?} of {absent}"
            );
            self.cluster.step(&format!("  {text}"));
            if failures > FAILURES_AT_NODE_LOSS {
                self.report.violation(text);
            }
        }
        Ok(())
    }

    /// Lets a wave's faults last, and checks that khactl has routed around them.
    fn hold(&mut self, wave: &Wave, round: &Round) {
        let checked_from_us = now_us() + micros(REACTION);
        self.supervise_for(wave.hold, round);
        if wave.hold >= REACTION + CHECKED_MIN
            && has_healthy_majority(round)
            && let Some(clients) = &self.clients
        {
            let impeded = clients.impeded_since(checked_from_us, SLOW_WRITE);
            let impeded = Vec::from_iter(impeded.map(|text| format!("{text}: {:?}", wave.faults)));
            self.report.add("long faults checked", 1);
            self.report.check("long faults not routed around", &impeded);
        }
    }

    /// Reports a host without a fault whose status is green during an outage.
    fn check_status(&mut self, round: &Round) {
        let is_out = || {
            self.clients
                .as_ref()
                .is_some_and(|clients| clients.silence() >= SILENCE_MAX)
        };
        if self.falsely_green || !is_out() {
            return;
        }
        let hosts = self.cluster.names().into_iter().enumerate();
        let mut unaffected = hosts.filter(|(index, _)| !round.victims.contains(index));
        let green = unaffected.find(|(_, host)| {
            self.cluster
                .status(host)
                .is_some_and(|status| health::is_green(&status))
        });
        // The outage may have ended meanwhile, and a writer notices that only when its request times out.
        if let Some((_, host)) = green.filter(|_| is_out() && !self.serves_new_client()) {
            self.falsely_green = true;
            self.report.violation(format!(
                "the status on {host} is green, but clients are not served: {round:?}"
            ));
        }
    }

    fn serves_new_client(&self) -> bool {
        let stamp = format!("chaos={}", now_us());
        let annotate = [
            "annotate",
            "--overwrite",
            "--request-timeout=3s",
            "namespace/default",
            &stamp,
        ];
        self.cluster.kubectl(&annotate).is_ok()
    }

    /// Takes a backup if a member is corrupt. That compares the members, which etcd does by itself only every four hours.
    fn undetected_corruption(&self) -> Option<String> {
        let mut names = self.cluster.names().into_iter();
        let corrupt = names.find(|host| !self.cluster.has_intact_canary(host))?;
        self.cluster.khactl(&corrupt, &["backup", "create"]);
        Some(format!("{corrupt} serves corrupt data"))
    }

    /// Resumes an operation that the leader has paused because of a fault, once every host is ready again.
    fn resume_paused(&mut self, status: &ClusterStatus) {
        let is_ready = status.hosts.iter().all(|host| host.state == "ready");
        for paused in status
            .operations
            .iter()
            .filter(|found| found.paused && is_ready)
        {
            self.cluster.khactl(
                &status.seen_by,
                &["operation", "resume", &paused.id.to_string()],
            );
            self.report
                .add(&format!("commands: operation resume ({})", paused.kind), 1);
        }
    }

    /// Returns whether it succeeded.
    fn await_command(&mut self, verb: &str, mut running: Running, round: &Round) -> bool {
        let deadline = boottime() + COMMAND_LIMIT;
        while !running.has_exited() {
            if boottime() > deadline {
                self.report.violation(format!("`khactl {verb}` hangs"));
                return false;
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
        outcome.code == Some(0)
    }

    fn converge(&mut self, round: &Round) -> Result<()> {
        let mut began = boottime();
        let marked_until = began + MARKED_MAX;
        let mut healthy_since = None;
        let took = loop {
            let now = boottime();
            if let Some(status) = self.cluster.leaders_status() {
                if now < marked_until && status.problems.iter().any(is_impairment) {
                    began = now;
                }
                self.resume_paused(&status);
                for host in &status.maintenance {
                    self.cluster.khactl(
                        &status.seen_by,
                        &["maintenance", "end", host, "--timeout=30s"],
                    );
                }
            }
            let reason = health::unconverged(self.cluster)
                .or_else(|| self.undetected_corruption())
                .or_else(|| {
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

    /// Lets time pass, and reboots hosts and restarts khad as systemd would.
    fn supervise_for(&mut self, time: Duration, round: &Round) {
        let end = boottime() + time;
        while boottime() < end {
            thread::sleep(POLL.min(end.saturating_sub(boottime())));
            self.reboot_on_request();
            self.check_status(round);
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

    fn reboot_on_request(&mut self) {
        let lab = self.cluster.lab();
        if lab
            .hosts()
            .iter()
            .filter(|host| host.requests_reboot())
            .count()
            > 1
        {
            self.report
                .violation("several members reboot at the same time".to_owned());
        }
        for (index, host) in lab.cluster_hosts().iter().enumerate() {
            if host.power() != Power::On || !host.requests_reboot() {
                continue;
            }
            self.cluster.step(&format!("  {} reboots", host.name()));
            self.report.add("reboots", 1);
            if let Err(error) = self.reboot(index, host) {
                self.report
                    .violation(format!("cannot reboot {}: {error:#}", host.name()));
            }
        }
    }

    fn reboot(&self, index: usize, host: &LabHost) -> Result<()> {
        if host.layout().role == Role::Node {
            return Ok(host.reboot()?);
        }
        host.stop(POLL)?;
        host.boot()?;
        self.start_agent(index);
        Ok(())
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
